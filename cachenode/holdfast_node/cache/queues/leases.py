"""Tracks which reader may take and confirm each key range of a change queue. All times are stamps.

Invariants:
- Leases are disjoint and in order.
- An expired lease stays until another reader uses its places, so a slow reader without a rival loses nothing.
- A new lease gets a new revision, so a reader that lost its places and got them back cannot confirm an
  earlier page.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from holdfast.keys import KeyRange

LEASES_MAX: Final = 256
"""The number of leases at which a queue stops granting new ones."""


class Lease(NamedTuple):
    """A reader's exclusive right to a range, which it has held since `revision`."""

    span: KeyRange
    reader: str
    revision: int
    until_ms: int

    def overlaps(self, span: KeyRange) -> bool:
        return not self.span.intersect(span).is_empty()


class Leases(tuple[Lease, ...]):
    """The leases of one queue, in key order."""

    __slots__ = ()

    def rival(self, span: KeyRange, reader: str, now_ms: int) -> Lease | None:
        """Returns another reader's unexpired lease on any of these places, if there is one."""
        others = (each for each in self if each.reader != reader and each.until_ms > now_ms)
        return next((each for each in others if each.overlaps(span)), None)

    def holds(self, span: KeyRange, reader: str, revision: int, until_ms: int = 0) -> bool:
        """Returns whether the reader holds the whole range from `revision` until `until_ms`."""
        own = (each for each in self if each.reader == reader and each.revision <= revision)
        return not Leases(each for each in own if each.until_ms >= until_ms)._gaps(span)

    def granted(self, requested: Lease, now_ms: int) -> Leases:
        """Returns the leases after granting the requested range to its reader.

        The parts that the reader already holds are renewed. No other reader may have a live lease on the
        range.
        """
        kept = Leases(
            each._replace(until_ms=max(each.until_ms, requested.until_ms))
            if each.overlaps(requested.span)
            else each
            for each in self.without_others(requested.span, requested.reader)
            if len(self) < LEASES_MAX or each.until_ms > now_ms or each.overlaps(requested.span)
        )
        return Leases(sorted([*kept, *(requested._replace(span=gap) for gap in kept._gaps(requested.span))]))

    def without_others(self, span: KeyRange, reader: str) -> Leases:
        return Leases(each for each in self if each.reader == reader or not each.overlaps(span))

    def released(self, span: KeyRange, reader: str) -> Leases:
        return Leases(each for each in self if each.reader != reader or not each.overlaps(span))

    def cut(self, span: KeyRange) -> Leases:
        return Leases(each._replace(span=each.span.intersect(span)) for each in self if each.overlaps(span))

    def joined(self, following: Leases, shift_ms: int) -> Leases:
        return Leases((*self, *(each._replace(until_ms=each.until_ms + shift_ms) for each in following)))

    def _gaps(self, span: KeyRange) -> list[KeyRange]:
        gaps, start = [], span.start
        for each in self.cut(span):
            if start < each.span.start:
                gaps.append(KeyRange(start, each.span.start))
            if (start := each.span.end) == span.end:
                return gaps
        return [*gaps, KeyRange(start, span.end)]
