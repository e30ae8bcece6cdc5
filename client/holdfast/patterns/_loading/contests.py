"""Keeps calls that have the same key but different shapes from replacing each other's value without end.

A call replaces a value of another shape, which is usually that of an earlier release. If it soon finds one
there again, others still use the key. It then leaves their value alone, and keeps its own in a side key.

Invariant: a side key contains the revision of the value beside which it lies. Whoever deletes or replaces
that value thereby invalidates the side key too, without knowing of it.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, NamedTuple

from holdfast._shared.cached_values import shortened
from holdfast._shared.system import elapsed_ms
from holdfast.patterns._loading.entries import Lookup, entry_of
from holdfast.types import Reading

CONTEST_MS: Final = 60_000  # how long a replacement is remembered, and a value in a side key stays fresh
REMEMBERED_MAX: Final = 10_000


class _Replaced(NamedTuple):
    revision: int
    until_ms: float


class Contests:
    """Remembers where the calls of one cache have replaced a value of another shape."""

    def __init__(self) -> None:
        self._replaced: OrderedDict[tuple[bytes, str], _Replaced] = OrderedDict()

    def side_lookup(self, wanted: Lookup, reading: Reading | None) -> Lookup | None:
        """Returns where a call that has missed keeps its value, or None if it should use its own key."""
        entry = entry_of(reading)
        if reading is None or entry is None or entry.shape == wanted.shape:
            return None
        call, now_ms = (wanted.key, wanted.shape), elapsed_ms()
        replaced = self._replaced.get(call)
        if replaced is None or replaced.until_ms < now_ms:
            self._replaced[call] = _Replaced(reading.revision, now_ms + CONTEST_MS)
            if len(self._replaced) > REMEMBERED_MAX:
                self._replaced.popitem(last=False)
            return None
        if replaced.revision == reading.revision:  # another caller is just replacing it
            return None
        key = shortened(b"%b\0%d %b" % (wanted.key, reading.revision, wanted.shape.encode()))
        return wanted._replace(key=key, fresh_max_ms=CONTEST_MS)
