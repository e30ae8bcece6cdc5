"""Tracks how far each range of a mirror has been copied, and when a source last heard from its mirror.

Invariants:
- The ranges are disjoint and in order. A place that is in none has not been copied.
- The revision and the times of a place never decrease, also through splits and merges.

A MirrorState is immutable, so images and other shards share it. steps.py applies the pages.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Final, NamedTuple

from holdfast._shared.retry import MIRROR
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.types import Level

from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.policy import Mirror, Role
from holdfast_node.limits import AGE_MS_MAX

_START: Final = attrgetter("span.start")
Served = tuple[Level, int | None] | HoldfastError | None
"""The level and age of a read, the error that refuses it, or None if the shard is a primary."""


class Progress(NamedTuple):
    """The progress of mirroring one range.

    Attributes:
        revision: The source's revision. A page with an earlier revision must not change these keys.
        complete_ms: A time on the source's clock. The range has all changes that were made before it.
        asked_ms: A time on this cluster's clock that was no later than `complete_ms`.
    """

    revision: int
    complete_ms: int
    asked_ms: int


class CopiedRange(NamedTuple):
    """A key range of a mirror whose keys have all been copied up to the same point."""

    span: KeyRange
    progress: Progress


@dataclass(frozen=True, slots=True)
class MirrorState:
    """The mirroring state of one shard.

    `promoted_revision` and `has_unstored_removals` are described in holdfast.v1.MirrorRange. They are left
    out of the repr, because digests are computed from it.

    Attributes:
        ranges: On a mirror, the ranges that have been copied.
        renewed_ms: On a source, the time at which its lease on writes was last renewed.
    """

    ranges: tuple[CopiedRange, ...] = ()
    renewed_ms: int = 0
    promoted_revision: int = field(default=0, repr=False)
    has_unstored_removals: bool = field(default=False, repr=False)
    _least: dict[KeyRange, Progress | None] = field(
        default_factory=dict, init=False, compare=False, repr=False
    )

    def _overlapping(self, span: KeyRange) -> slice:
        low = bisect_right(self.ranges, span.start, key=_START)
        if low and span.start in self.ranges[low - 1].span:
            low -= 1
        return slice(low, bisect_left(self.ranges, span.end, key=_START) if span.end else len(self.ranges))

    def parts(self, span: KeyRange) -> list[tuple[KeyRange, Progress | None]]:
        """Splits a non-empty range into ordered parts, each with its progress, or None if not copied."""
        segments: list[tuple[KeyRange, Progress | None]] = []
        at = span.start
        for whole, progress in self.ranges[self._overlapping(span)]:
            part = whole.intersect(span)
            if at < part.start:
                segments.append((KeyRange(at, part.start), None))
            segments.append((part, progress))
            at = part.end
        if not segments or at != span.end:
            segments.append((KeyRange(at, span.end), None))
        return segments

    def least(self, span: KeyRange) -> Progress | None:
        """Returns the least progress within a range, or None if a part of it has not been copied.

        The result is cached, because every read needs it.
        """
        if span not in self._least:
            known = [progress for _, progress in self.parts(span)]
            self._least.clear()
            self._least[span] = None if None in known else Progress(*map(min, zip(*known, strict=True)))
        return self._least[span]

    def advanced(self, span: KeyRange, page: Progress) -> MirrorState:
        """Returns the mirror state after a page of changes for this key range has been applied."""
        at = self._overlapping(span)
        touched = self.ranges[at]
        new = [
            CopiedRange(part, Progress(*map(max, page, before or page, strict=False)))
            for part, before in self.parts(span)
        ]
        if touched and (first := touched[0]).span.start < span.start:
            new.insert(0, first._replace(span=KeyRange(first.span.start, span.start)))
        if touched and not KeyRange(b"", span.end).covers((last := touched[-1]).span):
            new.append(last._replace(span=KeyRange(span.end, last.span.end)))
        return replace(self, ranges=(*self.ranges[: at.start], *_united(new), *self.ranges[at.stop :]))

    def under(self, mirror: Mirror, before: Mirror, stamp_ms: int) -> MirrorState:
        """Returns the state after the namespace's mirror setting has changed from `before` to `mirror`."""
        if mirror.role == Role.LEASED:
            return self if before.role == Role.LEASED else MirrorState(renewed_ms=stamp_ms)
        return self if mirror.consumer_id and mirror.source == before.source else NO_MIRROR_STATE

    def cut(self, span: KeyRange) -> MirrorState:
        """Returns the mirror state for a new shard that takes over this key range."""
        inside = self.ranges[self._overlapping(span)]
        return replace(self, ranges=tuple(each._replace(span=each.span.intersect(span)) for each in inside))

    @staticmethod
    def joined(states: Sequence[MirrorState]) -> MirrorState:
        """Returns the mirror state of a merged shard, given its sources' states in key order."""
        ranges = tuple(each for state in states for each in state.ranges)
        promoted = [state.promoted_revision for state in states]
        return MirrorState(
            ranges,
            min(state.renewed_ms for state in states),
            max(promoted) if all(promoted) else 0,
            any(state.has_unstored_removals for state in states),
        )


NO_MIRROR_STATE: Final = MirrorState()


class MirroredKeyspace(Keyspace):
    """A keyspace with its mirroring state. content.py creates the instances."""

    mirrored: MirrorState
    is_read_only: bool
    """Whether writes are refused at this entry's stamp, because another cluster may be accepting them."""

    def refuses_writes_at(self, stamp_ms: int) -> bool:
        """Returns whether the namespace's mirror role forbids writes at this stamp."""
        mirror = self.policy.mirror
        if mirror.role == Role.LEASED:
            return stamp_ms >= self.mirrored.renewed_ms + mirror.silence_ms
        return mirror.is_copy or mirror.role == Role.SUPERSEDED


def served_as(space: MirroredKeyspace, span: KeyRange, now_ms: int, level: Level, bound_ms: int) -> Served:
    """Returns the level and age with which a read is served, its error, or None on a primary.

    `span` is the shard's range, and `bound_ms` is the read's staleness bound, or 0 if it has none. A source
    that may have a successor can offer only ANY, so shard/reads.py refuses the reads that need more.
    """
    mirror = space.policy.mirror
    if not mirror.is_copy:
        if not space.refuses_writes_at(now_ms):
            return None
        message = f"the namespace may lack any number of changes: read from its successor, {mirror.peer}"
        return _lagging(message) if bound_ms else (Level.ANY, None)
    progress, prefix = space.mirrored.least(span), f"the namespace is a mirror of {mirror.peer}"
    if progress is None:
        advice = "read there, or see `holdfast mirror status`"
        return _lagging(f"{prefix}, and the copy of these keys is not complete: {advice}")
    age_ms = min(max(1, now_ms - progress.asked_ms), AGE_MS_MAX)
    if 0 < bound_ms < age_ms:
        return _lagging(f"{prefix}, and up to {age_ms} ms behind; the bound is {bound_ms} ms")
    return max(level, Level.BOUNDED), age_ms


def _lagging(message: str) -> HoldfastError:
    return error(Reason.LAGGING, message, field=MIRROR)


def _united(ranges: Iterable[CopiedRange]) -> list[CopiedRange]:
    """Merges adjacent ranges that have the same progress."""
    united: list[CopiedRange] = []
    for each in ranges:
        if united and united[-1].progress == each.progress:
            united[-1] = each._replace(span=KeyRange(united[-1].span.start, each.span.end))
        else:
            united.append(each)
    return united
