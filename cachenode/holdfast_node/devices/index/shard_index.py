"""The index of one replica: the places that may have each term, and exact counts.

Invariant: it has exactly the documents that are now at places below `unbuilt`. The keyspace tells it of every
change, in the same call.
"""

from __future__ import annotations

import heapq
import logging
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import groupby
from typing import Final

from holdfast._shared.documents.patches import Path
from holdfast.keys import KeyRange, prefix_end
from holdfast.units import HASH_BYTES, Units

from holdfast_node.cache.state import State
from holdfast_node.devices.index.counters import Counters
from holdfast_node.devices.index.postings import Postings
from holdfast_node.devices.index.terms import TERM_BYTES, Facts, Reader, terms_of, terms_of_marks
from holdfast_node.limits import PLACE_BYTES_MAX

HASHED_STEM_BYTES: Final = 4
BUILD_KEYS: Final = 32
"""The number of keys in one step of building."""

log = logging.getLogger(__name__)


class ShardIndex:
    """Follows a state until it is closed.

    A *posting* is a term and the *stem* of a place. Where each key has a hash of its own, the stem is the
    start of that hash. Elsewhere it is the whole place.

    Attributes:
        counters: The counts of all documents.
        deleted_counters: The counts of those whose row is deleted.
        unbuilt: The first place that is not indexed yet, or None once all are.
        is_open: Whether it still follows the state. Otherwise it must not be used.
        resized: Is told by how many bytes each change has enlarged the index, and may close it.
    """

    is_open = True
    resized: Callable[[int], None] | None = None

    def __init__(self, state: State, units: Units | None, paths: Sequence[Path]) -> None:
        self.state = state
        self.paths = paths
        self.counters = Counters(paths)
        self.deleted_counters = Counters(paths)
        self.unbuilt: bytes | None = b""
        self._reader = Reader(paths)
        self._postings = Postings()
        is_hashed = units is not None and units.hashed
        self._key_offset = HASH_BYTES if is_hashed else 0
        self._stem_bytes = HASHED_STEM_BYTES if units and is_hashed and not units.parts else None
        state.observe(self._observe)

    def close(self) -> None:
        self.is_open = False
        self.state.observe(None)

    @property
    def size_bytes(self) -> int:
        return self._postings.size_bytes + self.counters.size_bytes + self.deleted_counters.size_bytes

    def build_step(self) -> None:
        assert self.is_open, "a closed index must not be used"
        assert self.unbuilt is not None, "it is being built"
        items = self.state.pages.items(self.unbuilt)
        self.unbuilt = None
        for number, (place, record) in enumerate(items):
            if number == BUILD_KEYS or not self.is_open:
                self.unbuilt = place
                return
            self._change(place, record, None)

    def _observe(self, place: bytes, record: bytes | None, previous: bytes | None) -> None:
        if self.unbuilt is None or place < self.unbuilt:
            self._change(place, record, previous)

    def _change(self, place: bytes, record: bytes | None, previous: bytes | None) -> None:
        try:
            self._replace(place, self._reader.facts(previous), self._reader.facts(record))
        except Exception:  # no document may stop the replica or the node, which need no index
            log.exception("devices.index_failed: please report it. The index is built again")
            self.close()

    def _replace(self, place: bytes, before: Facts | None, after: Facts | None) -> None:
        if before == after or not self._is_name(place):
            return
        bytes_before = self.size_bytes if self.resized else 0
        stem = place[: self._stem_bytes]
        if before is None or after is None or not before.has_fields_of(after):
            self._replace_postings(stem, self._count(before, -1), self._count(after, 1))
        self._replace_postings(stem, terms_of_marks(before), terms_of_marks(after))
        if self.resized:
            self.resized(self.size_bytes - bytes_before)

    def _replace_postings(self, stem: bytes, old: set[bytes], new: set[bytes]) -> None:
        """If a mark and a field have the same term, each has a posting of its own."""
        for term in old - new:
            self._postings.remove(term + stem)
        for term in new - old:
            self._postings.add(term + stem)

    def _count(self, facts: Facts | None, by: int) -> set[bytes]:
        """Adds a document to the counters with 1, or removes it with -1. Returns the terms of its fields."""
        if facts is None:
            return set()
        fields = self._reader.fields(facts)
        self.counters.change(fields, by)
        if facts.is_deleted:
            self.deleted_counters.change(fields, by)
        return terms_of(facts, fields)

    def _is_name(self, place: bytes) -> bool:
        try:
            place[self._key_offset :].decode()
        except UnicodeError:
            return False
        return True

    def weight(self, terms: Collection[bytes]) -> int:
        """Returns a rough measure of how many documents have one of these terms."""
        return sum([self._postings.chunks_between(term, term + b"\xff" * 5) for term in terms])

    def candidates(self, terms: Collection[bytes], span: KeyRange) -> Iterator[KeyRange]:
        """Yields ascending parts of `span` that hold all its documents with one of the terms."""
        if self.unbuilt is None:
            built = span
        else:
            built = KeyRange(span.start, min(self.unbuilt, span.end or self.unbuilt))
        if self.unbuilt is None or built.start < built.end:
            for stem, _ in groupby(heapq.merge(*(self._stems(term, built.start) for term in terms))):
                if built.end and stem >= built.end:
                    break
                yield self._places_of(stem).intersect(built)
        if self.unbuilt is not None and (not span.end or self.unbuilt < span.end):
            yield KeyRange(max(span.start, self.unbuilt), span.end)

    def _stems(self, term: bytes, start: bytes) -> Iterator[bytes]:
        for posting in self._postings.starting_at(term + start[: self._stem_bytes]):
            if posting[:TERM_BYTES].ljust(TERM_BYTES, b"\0") != term:
                return
            yield posting[TERM_BYTES:]

    def _places_of(self, stem: bytes) -> KeyRange:
        """Returns the places with a stem, whose trailing zeros the postings have lost."""
        if self._stem_bytes:
            return KeyRange(stem, prefix_end(stem.ljust(self._stem_bytes, b"\0")))
        return KeyRange(stem, stem.ljust(PLACE_BYTES_MAX, b"\0") + b"\0")
