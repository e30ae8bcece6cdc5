"""The latency of operations during a fault, without the time of elections.

The latency of an operation is the time between invoke and reply, minus the *election gaps* of its group in
that time. Failed operations and those of unknown outcome count too, until their reply. An operation belongs
to the fault during which it began.

An election gap is found in two steps. A note `leader` marks that a group has a leader in a new term. The
harness polls for leaders, so the note may be late but never early. Answers that need a leader (to writes and
LINEARIZABLE reads, also if a condition did not hold) show the exact time: the gap is the longest time without
such an answer that touches the last `NOTED_LATE_MS` before the note. So a pause without a new leader is no
gap, and an election that did not delay any answer excuses nothing. A gap excuses at most `GAP_MS_MAX`. Reads
at ANY need no leader and are never excused.

Notes `shard`, `{"start": s, "end": e}` with a `group`, map keys to groups in runs whose shards do not change.
Without them, or for a key outside of all shards, an election in any group counts for every key.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from holdfast_chaos.history.operation import Ending, Operation
from holdfast_chaos.history.record import Event

NOTED_LATE_MS: Final = 1000.0
"""The longest delay before the harness records a new leader.

It polls five times a second, and a poll takes at most half a second.
"""
GAP_MS_MAX: Final = 5000.0
OPERATIONS_MIN: Final = 100
"""The minimum sample size for a p99, below which it would just be the slowest operation."""
_SINCE_NS: Final = int(NOTED_LATE_MS * 1e6)
_LONGEST_NS: Final = int(GAP_MS_MAX * 1e6)


class Gap(NamedTuple):
    """A time in which a group had no leader."""

    begin_ns: int
    end_ns: int


class Latency(NamedTuple):
    """The latency of the operations that began during a fault.

    `p99_ms` excludes election gaps, and `p99_all_ms` includes them. Both are None if there were no
    operations.
    """

    operations: int
    p99_ms: float | None
    p99_all_ms: float | None


class _Shard(NamedTuple):
    start: str
    end: str
    group: int


def is_answered(operation: Operation) -> bool:
    """Returns whether the operation either succeeded or was told that its condition failed."""
    return operation.ending in (Ending.OK, Ending.CONDITION_NOT_MET)


def is_answered_by_leader(operation: Operation) -> bool:
    """Returns whether the operation's answer proves that a leader with a quorum existed."""
    return is_answered(operation) and (operation.is_write or operation.level == "LINEARIZABLE")


def _percentile_ms(times_ns: Iterable[int]) -> float | None:
    sorted_ns = sorted(times_ns)
    return sorted_ns[-(-99 * len(sorted_ns) // 100) - 1] / 1e6 if sorted_ns else None


class Elections:
    """The periods of a run in which each Raft group gave no answers because of an election."""

    def __init__(self, operations: Sequence[Operation], notes: Iterable[Event]) -> None:
        self._shards: list[_Shard] = []
        noted: dict[int, list[int]] = {}
        for note in notes:
            if note.f == "shard" and note.group is not None:
                self._shards.append(_Shard(note.value["start"], note.value["end"], note.group))
            elif note.f == "leader" and note.group is not None and not note.value.get("placement"):
                noted.setdefault(note.group, []).append(note.time_ns)
        answered: dict[int | None, list[int]] = {}
        for operation in operations:
            if is_answered_by_leader(operation):
                answered.setdefault(self._group_of(operation), []).append(operation.end_ns)
        self.gaps = self._gaps(noted, {group: sorted(times) for group, times in answered.items()})

    def _group_of(self, operation: Operation) -> int | None:
        key = operation.key or ""
        return next((s.group for s in self._shards if s.start <= key and (not s.end or key < s.end)), None)

    def _gaps(
        self, noted: Mapping[int, Sequence[int]], answered: Mapping[int | None, Sequence[int]]
    ) -> dict[int | None, list[Gap]]:
        gaps_by_group: dict[int | None, list[Gap]] = {}
        for group, times in answered.items():
            notes = [at for own in noted.values() for at in own] if group is None else noted.get(group, ())
            gaps = {_gap_at(times, at) for at in sorted(notes)}
            gaps_by_group[group] = sorted(gap for gap in gaps if gap is not None)
        return gaps_by_group

    def outside_ns(self, operation: Operation) -> int:
        """Returns the latency of a completed operation, minus the election gaps of its group."""
        assert operation.reply is not None
        begin, end = operation.start_ns, operation.reply.time_ns
        took = end - begin
        if not operation.is_write and operation.invoke.level == "ANY":
            return took
        gaps = self.gaps.get(self._group_of(operation), ())
        return took - sum(max(0, min(end, gap.end_ns) - max(begin, gap.begin_ns)) for gap in gaps)

    def inside(self, operations: Sequence[Operation], begin_ns: int, end_ns: int) -> Latency:
        """Measures the latency of the operations that began in [begin_ns, end_ns).

        `operations` must be sorted by start time.
        """
        first = bisect_left(operations, begin_ns, key=lambda o: o.start_ns)
        last = bisect_left(operations, end_ns, key=lambda o: o.start_ns)
        closed = [(o, o.reply) for o in operations[first:last] if o.reply is not None]
        return Latency(
            len(closed),
            _percentile_ms(self.outside_ns(operation) for operation, _ in closed),
            _percentile_ms(reply.time_ns - operation.start_ns for operation, reply in closed),
        )


def _gap_at(times: Sequence[int], noted_ns: int) -> Gap | None:
    """Returns the longest period without an answer just before a new leader was noted, if any."""
    first = max(0, bisect_left(times, noted_ns - _SINCE_NS) - 1)
    near = times[first : bisect_right(times, noted_ns) + 1]
    begin, end = max(pairwise(near), key=lambda pair: pair[1] - pair[0], default=(0, 0))
    return Gap(begin, min(end, begin + _LONGEST_NS)) if end > begin else None
