"""The entries of a near cache, and the check that an entry is fresh enough to be served.

`hit` may be called in any thread; everything else belongs to the event loop. Times come from `elapsed_ms`.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from holdfast._shared.system import elapsed_ms
from holdfast.types import Level, Reading, ServedFromMemory
from holdfast.watch import WatchPart

ENTRY_BYTES: Final = 512  # the objects around a key and its value
UNWATCHED_MS: Final = 250  # the maximum age at which a value is served if no watch covers it
SPARED_MAX: Final = 64  # how many recently used entries one insertion may skip when it evicts
_BOUNDED: Final = Level.BOUNDED
_new: Final = tuple.__new__


class Form:
    """Bit flags for the kinds of read that an entry can serve. A whole document includes the settings."""

    VALUE: Final = 0b001
    DESIRED: Final = 0b010
    DOCUMENT: Final = 0b110


class Entry:
    """The cached result of a linearizable read that was sent at `read_ms`.

    `part` is the watch part that already covered the key at that time, if there was one.
    """

    __slots__ = ("form", "is_used", "part", "read_ms", "reading", "size")

    def __init__(
        self, key: bytes, reading: Reading, read_ms: float, part: WatchPart | None, form: int = Form.VALUE
    ) -> None:
        self.form = form
        self.reading = reading
        self.read_ms = read_ms
        self.part = part
        self.size = ENTRY_BYTES + len(key) + len(reading.value or b"")
        self.is_used = False


class Entries:
    """The entries of a near cache, limited by their total size.

    Attributes:
        tightest_ms: The smallest staleness bound requested since the session last reset this value.
        served: The keys that have had a hit since the session last collected them.
    """

    def __init__(self, max_bytes: int) -> None:
        self.by_key: OrderedDict[bytes, Entry] = OrderedDict()
        self.bytes = 0
        self.tightest_ms = float("inf")
        self.served: set[bytes] = set()
        self._max_bytes = max_bytes

    def hit(self, key: bytes, bound_ms: int, form: int = Form.VALUE) -> Reading | None:
        """Returns the cached value if its age is proven to be within the bound, and None otherwise."""
        entry = self.by_key.get(key)
        if entry is None or entry.form & form != form:
            return None
        now, part = elapsed_ms(), entry.part
        held_ms = int(now - entry.read_ms) + 1
        if part is None:
            age_ms, bound_ms = held_ms, min(bound_ms, UNWATCHED_MS)
        else:
            age_ms = max(0, int(now - max(entry.read_ms, part.proven_ms))) + 1
            self.tightest_ms = min(self.tightest_ms, bound_ms)
        value, revision, ttl_ms, served = entry.reading
        # Look the key up again, because the loop's thread may have handled a change and a later proof
        # meanwhile.
        if age_ms > bound_ms or 0 < ttl_ms <= held_ms or self.by_key.get(key) is not entry:
            return None
        entry.is_used = True
        self.served.add(key)
        served = _new(ServedFromMemory, (_BOUNDED, served[1], served[2], age_ms))
        return _new(Reading, (value, revision, ttl_ms and ttl_ms - held_ms, served))

    def add(self, key: bytes, entry: Entry) -> None:
        """Adds an entry, evicting the oldest ones if necessary. Recently used entries get a second chance."""
        self.remove(key)
        if entry.size > self._max_bytes // 2:
            return
        spared = 0
        while self.bytes + entry.size > self._max_bytes:
            oldest, candidate = next(iter(self.by_key.items()))
            if candidate.is_used and spared < SPARED_MAX:
                candidate.is_used, spared = False, spared + 1
                self.by_key.move_to_end(oldest)
            else:
                self.remove(oldest)
        self.by_key[key] = entry
        self.bytes += entry.size

    def remove(self, key: bytes) -> None:
        entry = self.by_key.pop(key, None)
        if entry is not None:
            self.bytes -= entry.size
            self.served.discard(key)

    def clear(self) -> None:
        self.by_key, self.bytes, self.served = OrderedDict(), 0, set()
