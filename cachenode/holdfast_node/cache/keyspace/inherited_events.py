"""Events that a shard has inherited from its source in a split, before those of other keys are removed.

Filtering a full history takes tens of milliseconds. Clients would wait for that between the Seal and the
first write to the new shard. So it is done in pieces, one with each entry (history.py).

Invariant: readers only ever see events of the shard's own keys.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE

# An event in the history: the fields of history.Event, then its size as counted against history_bytes. It is
# a plain tuple because the garbage collector stops tracking those. It tracks named tuples for ever, and there
# may be a million. The size is stored because computing it again from the three objects takes three times as
# long as everything else. If the author is kept, it follows with the entry's stamp.
Change = tuple[int, bytes, int, bytes | None, bytes | None, int, *tuple[tuple[str, int], ...]]


class Piece(NamedTuple):
    """Some events of a line. Only those of `keys` count."""

    events: list[Change]
    keys: KeyRange = EVERYWHERE


class Inherited:
    """Oldest first: `kept` was filtered and counts for `kept_bytes`; `rest` is not filtered yet."""

    __slots__ = ("_keys", "kept", "kept_bytes", "rest")

    def __init__(self, events: deque[Change], keys: KeyRange) -> None:
        """events: owned by this object from now on. keys: the range of the new shard."""
        self._keys = keys
        self.rest = events
        self.kept: list[Change] = []
        self.kept_bytes = 0

    def sift(self, count: int) -> int:
        """Filters up to `count` events. Returns the part of `count` that is left over."""
        look = min(count, len(self.rest))
        events = [self.rest.popleft() for _ in range(look)]
        found = [event for event in events if event[1] in self._keys]
        self.kept += found
        self.kept_bytes += sum([event[5] for event in found])
        return count - look

    def __reversed__(self) -> Iterator[Change]:
        yield from (event for event in reversed(self.rest) if event[1] in self._keys)
        yield from reversed(self.kept)

    def pieces(self) -> list[Piece]:
        """The events at this moment."""
        return [Piece(self.kept.copy()), Piece(list(self.rest), self._keys)]

    def __repr__(self) -> str:
        return f"<Inherited {len(self.kept)} kept, {len(self.rest)} to sift>"
