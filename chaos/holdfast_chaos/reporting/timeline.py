"""A run over time, as numbers for a drawing: throughput, latency, faults and leaders.

Latency is that of successful operations, by the time at which they ended. A time without successes has no
latency, which is not the same as zero. Notes `leader` show who leads: from one note to the next one of the
group.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from holdfast_chaos.checkers.availability import Fault, faults_of
from holdfast_chaos.checkers.latency import is_answered
from holdfast_chaos.history.operation import Operation
from holdfast_chaos.history.record import LOAD_END, Event

BINS_MAX: Final = 300
BIN_S_MIN: Final = 0.25


class Bin(NamedTuple):
    """The throughput and latency of one time interval.

    Rates are in operations per second, and an operation counts as answered if it succeeded or its condition
    was not met. `p50` and `p99` are in milliseconds, or None if nothing succeeded.
    """

    begin_s: float
    answered: float
    failed_or_unknown: float
    p50: float | None
    p99: float | None


class LeaderTerm(NamedTuple):
    """The period in which a node led a group in one term."""

    group: int
    node: int
    term: int
    begin_s: float
    end_s: float


class Timeline(NamedTuple):
    """The data behind the report's time chart."""

    seconds: float
    bin_s: float
    bins: tuple[Bin, ...]
    faults: tuple[Fault, ...]
    leader_terms: tuple[LeaderTerm, ...]


def timeline_of(operations: Sequence[Operation], notes: Sequence[Event]) -> Timeline:
    """Builds the timeline of a record. It leaves out the checks after the last operation."""
    times = [operation.start_ns for operation in operations]
    times += [operation.reply.time_ns for operation in operations if operation.reply is not None]
    load_end_ns = next((note.time_ns for note in notes if note.f == LOAD_END), math.inf)
    notes = [note for note in notes if note.time_ns <= load_end_ns]
    times += [note.time_ns for note in notes]
    seconds = max(times, default=0) / 1e9
    bin_s = max(BIN_S_MIN, seconds / BINS_MAX)
    faults = faults_of(notes, max(times, default=0))
    return Timeline(
        seconds, bin_s, tuple(_bins(operations, seconds, bin_s)), faults, _leader_terms(notes, seconds)
    )


def _bins(operations: Iterable[Operation], seconds: float, bin_s: float) -> Iterable[Bin]:
    count = int(seconds / bin_s) + 1
    ended: list[list[Operation]] = [[] for _ in range(count)]
    for operation in operations:
        if operation.reply is not None:
            ended[int(operation.reply.time_ns / 1e9 / bin_s)].append(operation)
    for at, own in enumerate(ended):
        answered = sum(is_answered(o) for o in own)
        others = len(own) - answered
        took = sorted((o.end_ns - o.start_ns) / 1e6 for o in own if o.is_ok)
        yield Bin(at * bin_s, answered / bin_s, others / bin_s, quantile(took, 0.5), quantile(took, 0.99))


def quantile(ordered: Sequence[float], share: float) -> float | None:
    """Returns the given quantile of sorted values, or None if there are no values."""
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else None


def _leader_terms(notes: Iterable[Event], seconds: float) -> tuple[LeaderTerm, ...]:
    begun: dict[int, LeaderTerm] = {}
    terms: list[LeaderTerm] = []
    for note in notes:
        if note.f != "leader":
            continue
        group, at, term = note.group or 0, note.time_ns / 1e9, note.value["term"]
        last = begun.get(group)
        if last is not None and term < last.term:
            continue  # a former leader, noted late
        if last is not None:
            terms.append(last._replace(end_s=at))
        begun[group] = LeaderTerm(group, note.node or 0, term, at, seconds)
    return tuple(sorted([*terms, *begun.values()]))
