"""Which reader may take and confirm which places of a queue. Times are stamps.

Invariants:
- Leases are disjoint and in order.
- An expired lease stays until somebody else uses its places. So a slow reader without a rival loses nothing.
- A new lease takes a revision. So a reader that lost its places and got them back confirms no earlier page.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from holdfast.keys import KeyRange

LEASES_MAX: Final = 256
"""Beyond it, a queue grants no new ones."""


class Lease(NamedTuple):
    """revision: the reader has had the places since then."""

    span: KeyRange
    reader: str
    revision: int
    until_ms: int

    def overlaps(self, span: KeyRange) -> bool:
        return not self.span.intersect(span).is_empty()


class Leases(tuple[Lease, ...]):
    """Those of one queue."""

    __slots__ = ()

    def rival(self, span: KeyRange, reader: str, now_ms: int) -> Lease | None:
        """A lease that keeps the reader from these places."""
        others = (each for each in self if each.reader != reader and each.until_ms > now_ms)
        return next((each for each in others if each.overlaps(span)), None)

    def holds(self, span: KeyRange, reader: str, revision: int, until_ms: int = 0) -> bool:
        """Whether the reader has had all these places since the revision, and keeps them until that time."""
        own = (each for each in self if each.reader == reader and each.revision <= revision)
        return not Leases(each for each in own if each.until_ms >= until_ms)._gaps(span)

    def granted(self, asked: Lease, now_ms: int) -> Leases:
        """Renews what the reader has of the places, and adds the rest. There must be no rival."""
        kept = Leases(
            each._replace(until_ms=max(each.until_ms, asked.until_ms)) if each.overlaps(asked.span) else each
            for each in self.without_others(asked.span, asked.reader)
            if len(self) < LEASES_MAX or each.until_ms > now_ms or each.overlaps(asked.span)
        )
        return Leases(sorted([*kept, *(asked._replace(span=gap) for gap in kept._gaps(asked.span))]))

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
