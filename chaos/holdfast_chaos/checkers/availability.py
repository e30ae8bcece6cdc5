"""Availability: the cluster recovers after each fault, and the run shows enough to count.

A run is INVALID if it is *stuck*: for `STUCK_S` after a fault is healed, with no other fault, no write or no
LINEARIZABLE read succeeds. It is UNKNOWN if none has succeeded when the record ends before that.

A run is SLOW if it misses one of these:
- *recovery*: after a fault is healed, a write and a LINEARIZABLE read succeed within the bound. This is not
  checked if the next fault begins earlier;
- *minority*: during a fault that leaves a majority up, the longest time without a success stays within its
  bound, if one is set;
- *latency*: during such a fault, if it is alone, the p99 of all operations stays within its bound outside of
  elections (`latency.py`), if a bound is set and at least a hundred operations were sent;
- *rate*: enough operations are answered per second during the faults.

A run is VOID if it does not show enough: answered operations in total, a share of successes before, during
and after the faults, and a proof that each fault had an effect. If two faults
overlap, one may take away the node that the other needs. The second is then counted as `overtaken`, and it is
enough if its nemesis had an effect at another time.

Terms: an operation is *answered* if the cluster definitely reported its outcome: it succeeded, or its
condition did not hold, which takes the same path through the log. The time of *faults* runs from the start of
the first to the healing of the last. An *outage* is a time of at least `OUTAGE_MS` in it without any answer
that needs a quorum. The demanded rate counts the whole time, because during a fault of all nodes no answer is
possible; the rate outside of outages is reported beside it.

What it cannot see: an outage of one shard while others answer.

In the record: notes `fault` with `{"name": n, "phase": "begin" | "healed", "minority": bool}` and a common
`id`, and between them notes of phase `proof`.
Source: docs/internals/chaos.md#what-is-judged; the minimal request rate of etcd's robustness tests.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any, Final, NamedTuple

from holdfast_chaos.checkers.latency import (
    OPERATIONS_MIN,
    Elections,
    Latency,
    is_answered,
    is_answered_by_leader,
)
from holdfast_chaos.history.operation import Operation
from holdfast_chaos.history.record import Event, RecordError
from holdfast_chaos.verdict import STUCK_S, CheckResult, Finding, Verdict, conclude

RECOVERY_MS_MAX: Final = 2000.0
"""The default limit on the time from healing a fault to the first successful operation."""
OUTAGE_MS: Final = 500.0


class Fault(NamedTuple):
    """A fault that was injected.

    Attributes:
        proofs: How often the nemesis observed that the fault had an effect.
        is_minority: Whether a majority of every group stayed up and connected.
        evidence: The text of the first proof.
    """

    name: str
    begin_ns: int
    healed_ns: int
    proofs: int
    is_minority: bool
    evidence: str = ""


class Demands(NamedTuple):
    """The availability thresholds that a run must meet.

    Attributes:
        recovery_ms: The maximum time from healing to the first success.
        minority_gap_ms: The maximum time without a success during a minority fault, or None for no limit.
        p99_ms: The maximum p99 during a minority fault, excluding elections, or None for no limit.
        operations_min: The minimum total of answered operations.
        rate_min: The minimum number of answered operations per second during the faults, or during the whole
            run if it has no faults.
        ok_share_min: The minimum share of answered operations in each phase: before, during and after the
            faults.
        nemeses: The nemeses that must have had an effect.
    """

    recovery_ms: float = RECOVERY_MS_MAX
    minority_gap_ms: float | None = None
    p99_ms: float | None = None
    operations_min: int = 100
    rate_min: float = 0.0
    ok_share_min: float = 0.1
    nemeses: tuple[str, ...] = ()


def faults_of(notes: Iterable[Event], end_ns: int) -> tuple[Fault, ...]:
    """Returns the faults in the notes, ordered by their start.

    A fault that was never healed lasts until `end_ns`.
    """
    begun: dict[Any, Event] = {}
    proofs: dict[Any, list[str]] = {}
    faults: list[Fault] = []
    for note in notes:
        if note.f != "fault":
            continue
        name, phase = note.value["id"], note.value["phase"]
        if phase == "begin":
            begun[name] = note
        elif name not in begun:
            raise RecordError(note.line, f"fault {name} has no note of its beginning")
        elif phase == "proof":
            proofs.setdefault(name, []).append(note.value.get("text", ""))
        elif phase == "healed":
            faults.append(_fault(begun.pop(name), note.time_ns, proofs.get(name, [])))
    faults += [_fault(note, end_ns, proofs.get(name, [])) for name, note in begun.items()]
    return tuple(sorted(faults, key=lambda fault: fault.begin_ns))


def _fault(begin: Event, healed_ns: int, proofs: Sequence[str]) -> Fault:
    value, evidence = begin.value, proofs[0] if proofs else ""
    return Fault(value["name"], begin.time_ns, healed_ns, len(proofs), bool(value.get("minority")), evidence)


def check(
    operations: Iterable[Operation], notes: Iterable[Event] = (), demands: Demands | None = None
) -> CheckResult:
    """Checks that a run meets the thresholds for recovery, latency and throughput."""
    wanted = demands or Demands()
    every, noted = tuple(operations), tuple(notes)
    end_ns = max((o.reply.time_ns for o in every if o.reply is not None), default=0)
    faults = faults_of(noted, end_ns)
    good = [o for o in every if o.is_ok]
    writes = sorted(o.end_ns for o in good if o.is_write)
    reads = sorted(o.end_ns for o in good if not o.is_write and o.level == "LINEARIZABLE")
    elections = Elections(every, noted)
    latencies = [elections.inside(every, fault.begin_ns, fault.healed_ns) for fault in faults]
    rate = rate_of(every, faults)
    stats: dict[str, Any] = {"ok": len(good), "operations": len(every), "faults": len(faults)}
    stats |= rate._asdict()
    stats["overtaken"] = sum(_is_overtaken(faults, i) for i in range(len(faults)))
    stats["by_fault"] = [
        {**_stats(fault, i, faults, writes, end_ns), **latencies[i]._asdict()}
        for i, fault in enumerate(faults)
    ]
    delays = [
        finding
        for i, fault in enumerate(faults)
        for kind, times in (("write", writes), ("linearizable read", reads))
        if times
        for finding in _delays(fault, kind, times, _until(faults, i, end_ns), wanted)
    ]
    late = [finding for finding in delays if finding.verdict is Verdict.SLOW]
    for i, fault in enumerate(faults):
        late += _late(fault, latencies[i], wanted) if _is_alone(faults, i) else ()
    if rate.answered_per_s < wanted.rate_min:
        answered = f"{rate.answered_per_s} were answered per second, but --rate-min is {wanted.rate_min:g}"
        late.append(Finding("rate", f"{answered}; outages took {rate.outage_s} s"))
    return conclude(
        "availability",
        violations=[finding for finding in delays if finding.verdict is Verdict.INVALID],
        undecided=[finding for finding in delays if finding.verdict is Verdict.UNKNOWN],
        missing=[*_insufficient_load(every, faults, rate, wanted), *_unproved(faults, wanted)],
        late=late,
        stats=stats,
    )


class Rate(NamedTuple):
    """The throughput of a run.

    Attributes:
        answered: The number of operations answered in the whole run.
        answered_per_s: The rate of answers during the faults.
        outage_s: The total length of the outages during the faults.
        answered_per_s_outside_outages: The rate of answers during the faults, excluding the outages.
    """

    answered: int
    answered_per_s: float
    outage_s: float
    answered_per_s_outside_outages: float


def rate_of(operations: Sequence[Operation], faults: Sequence[Fault]) -> Rate:
    """Measures throughput during the faults, or over the whole run if there were none."""
    answered = [o for o in operations if is_answered(o)]
    times = sorted(o.end_ns for o in answered)
    begin = faults[0].begin_ns if faults else min((o.start_ns for o in operations), default=0)
    end = max((fault.healed_ns for fault in faults), default=times[-1] if times else 0)
    by_quorum = sorted(o.end_ns for o in answered if is_answered_by_leader(o))
    edges = [begin, *by_quorum[bisect_left(by_quorum, begin) : bisect_right(by_quorum, end)], end]
    outages = [(a, b) for a, b in pairwise(edges) if b - a >= OUTAGE_MS * 1e6]
    out_ns = sum(b - a for a, b in outages)
    # The answer that ends an outage is not part of it.
    out = sum(bisect_left(times, b) - bisect_right(times, a) for a, b in outages)
    count = bisect_right(times, end) - bisect_left(times, begin)
    return Rate(
        len(answered),
        round(count * 1e9 / max(end - begin, 1), 1),
        round(out_ns / 1e9, 1),
        round((count - out) * 1e9 / max(end - begin - out_ns, 1), 1),
    )


def _is_alone(faults: Sequence[Fault], i: int) -> bool:
    """Returns whether fault `i` overlaps no other fault."""
    mine = faults[i]
    others = (fault for j, fault in enumerate(faults) if j != i)
    return not any(o.begin_ns < mine.healed_ns and o.healed_ns > mine.begin_ns for o in others)


def _until(faults: Sequence[Fault], i: int, end_ns: int) -> int:
    """Returns the time at which the quiet period after fault `i` ends."""
    healed_ns = faults[i].healed_ns
    others = [f for j, f in enumerate(faults) if j != i]
    if any(f.begin_ns <= healed_ns < f.healed_ns for f in others):
        return healed_ns  # another fault is active, so there is no quiet time
    return min((f.begin_ns for f in others if f.begin_ns > healed_ns), default=end_ns)


def gap_ns(times: Sequence[int], begin_ns: int, end_ns: int) -> int:
    """Returns the longest time within [begin_ns, end_ns] without a success.

    `times` holds the times of the successes, in ascending order.
    """
    inside = times[bisect_left(times, begin_ns) : bisect_right(times, end_ns)]
    edges = [begin_ns, *inside, end_ns]
    return max((after - before for before, after in pairwise(edges)), default=0)


def recovery_ns(times: Sequence[int], healed_ns: int) -> int | None:
    """Returns the time from healing to the first success, or None if nothing succeeded."""
    at = bisect_left(times, healed_ns)
    return times[at] - healed_ns if at < len(times) else None


def _stats(
    fault: Fault, i: int, faults: Sequence[Fault], writes: Sequence[int], end_ns: int
) -> dict[str, Any]:
    recovered = recovery_ns(writes, fault.healed_ns)
    quiet = _until(faults, i, end_ns) - fault.healed_ns
    return {
        "name": fault.name,
        "began_ms": fault.begin_ns / 1e6,
        "lasted_ms": (fault.healed_ns - fault.begin_ns) / 1e6,
        "without_write_ms": gap_ns(writes, fault.begin_ns, fault.healed_ns) / 1e6,
        "recovery_ms": None if recovered is None else recovered / 1e6,
        "quiet_ms": quiet / 1e6,
        "proofs": fault.proofs,
        "evidence": fault.evidence,
    }


def _delays(
    fault: Fault, kind: str, times: Sequence[int], until_ns: int, wanted: Demands
) -> Iterator[Finding]:
    """Yields what is wrong with the successes of one kind during and after a fault, each with its verdict."""
    recovered = recovery_ns(times, fault.healed_ns)
    quiet_ns = until_ns - fault.healed_ns
    waited_ms = (quiet_ns if recovered is None else min(recovered, quiet_ns)) / 1e6
    when = f"{fault.name}, healed at {fault.healed_ns / 1e6:.0f} ms"
    if waited_ms > max(wanted.recovery_ms, 1000 * STUCK_S):
        yield Finding("stuck", f"{when}: no {kind} succeeded in {waited_ms / 1000:.0f} s without a fault")
    elif waited_ms > wanted.recovery_ms:
        demand = f"{when}: a {kind} must succeed within {wanted.recovery_ms:g} ms"
        if recovered is None:
            message = f"{demand}, but none succeeded before the record ended"
            yield Finding("recovery", message, verdict=Verdict.UNKNOWN)
        else:
            message = f"{demand}, but the first succeeded after {recovered / 1e6:.0f} ms"
            yield Finding("recovery", message, verdict=Verdict.SLOW)
    if fault.is_minority and wanted.minority_gap_ms is not None:
        longest_ms = gap_ns(times, fault.begin_ns, fault.healed_ns) / 1e6
        if longest_ms > wanted.minority_gap_ms:
            message = (
                f"{fault.name}, at {fault.begin_ns / 1e6:.0f} ms: no {kind} for {longest_ms:.0f} ms,"
                f" allowed are {wanted.minority_gap_ms:g} ms"
            )
            yield Finding("minority", message, verdict=Verdict.SLOW)


def _late(fault: Fault, latency: Latency, wanted: Demands) -> Iterator[Finding]:
    p99, bound = latency.p99_ms, wanted.p99_ms
    if not fault.is_minority or p99 is None or bound is None or latency.operations < OPERATIONS_MIN:
        return
    if p99 > bound:
        message = (
            f"{fault.name}, at {fault.begin_ns / 1e6:.0f} ms: the p99 of {latency.operations} operations"
            f" was {p99:.0f} ms outside of elections, allowed are {bound:g} ms"
        )
        yield Finding("latency", message)


def _insufficient_load(
    every: Sequence[Operation], faults: Sequence[Fault], rate: Rate, wanted: Demands
) -> Iterator[Finding]:
    if rate.answered < wanted.operations_min:
        needed = f"at least {wanted.operations_min} are needed (--operations-min)"
        yield Finding("operations", f"{rate.answered} were answered, but {needed}")
    if not faults:
        return
    first, last = faults[0].begin_ns, max(fault.healed_ns for fault in faults)
    phases: dict[str, list[bool]] = {"before": [], "during": [], "after": []}
    for operation in every:
        at = operation.start_ns
        phase = "before" if at < first else "after" if at > last else "during"
        phases[phase].append(is_answered(operation))
    for phase, oks in phases.items():
        if not oks or sum(oks) < wanted.ok_share_min * len(oks):
            yield Finding(
                "share", f"only {sum(oks)} of {len(oks)} operations were answered {phase} the faults"
            )


def _is_overtaken(faults: Sequence[Fault], i: int) -> bool:
    """Returns whether fault `i` had no effect and overlapped another fault."""
    return not faults[i].proofs and not _is_alone(faults, i)


def _unproved(faults: Sequence[Fault], wanted: Demands) -> Iterator[Finding]:
    fired = {fault.name for fault in faults if fault.proofs}
    for i, fault in enumerate(faults):
        if not fault.proofs and not (fault.name in fired and _is_overtaken(faults, i)):
            yield Finding("not fired", f"{fault.name} at {fault.begin_ns / 1e6:.0f} ms had no proven effect")
    for name in wanted.nemeses:
        if all(fault.name != name for fault in faults):
            yield Finding("not fired", f"{name} never began")
