"""Judges the MQTT bridge by the changes that were made and the values that devices took. Pure."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from holdfast_chaos.verdict import CheckResult, Finding, conclude

QUIET: Final = "none"
"""The fault of the changes whose time is measured."""
FAULTS: Final = ("broker stopped", "broker killed", "bridge killed", "leader killed", "all killed")
P99_MS: Final = 100.0


class Change(NamedTuple):
    """An acknowledged update. Each has a higher value than those before it; devices start with 0.

    Attributes:
        sent_ms: before the call.
        due_ms: when the run stopped waiting for it. The device has no other change until then.
    """

    device: str
    value: int
    fault: str
    sent_ms: float
    due_ms: float


class Taken(NamedTuple):
    """A device has applied a value, from a delta or from its whole shadow."""

    value: int
    at_ms: float


@dataclass
class Observed:
    """One run.

    Attributes:
        down_ms: for each fault, from the kill until the processes were started again.
        reported: the value in each document at the end.
        failures: steps of the run that did not succeed.
    """

    changes: list[Change] = field(default_factory=list)
    taken: dict[str, list[Taken]] = field(default_factory=lambda: defaultdict(list))
    down_ms: dict[str, tuple[float, float]] = field(default_factory=dict)
    reported: dict[str, int] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def delay_ms(self, change: Change) -> float:
        """Until its device had it; infinite if that was not in time."""
        times = [at_ms for value, at_ms in self.taken[change.device] if value == change.value]
        return times[0] - change.sent_ms if times and times[0] <= change.due_ms else math.inf


def judge(seen: Observed, p99_ms: float = P99_MS) -> CheckResult:
    """The verdict of a run, with its figures."""
    delays: dict[str, list[float]] = defaultdict(list)
    for change in seen.changes:
        delays[change.fault].append(seen.delay_ms(change))
    tried = {change.fault for change in seen.changes if _meets_its_fault(change, seen)}
    missing = [Finding("too little", f"no change during: {f}") for f in (QUIET, *FAULTS) if f not in tried]
    violations = list(_findings(seen))
    figures: dict[str, object] = {"devices": len(seen.taken), "changes": len(seen.changes)}
    if quiet := sorted(delays.pop(QUIET, ())):
        p50, p99 = (round(quiet[math.ceil(share * len(quiet)) - 1], 1) for share in (0.5, 0.99))
        figures |= {"timed_changes": len(quiet), "p50_ms": p50, "p99_ms": p99}
        if p99 >= p99_ms:
            violations.append(Finding("slow", f"the p99 is {p99} ms, and must be below {p99_ms:g} ms"))
    for fault, own in delays.items():
        figures[fault] = f"{len(own)} changes, the slowest in {max(own) / 1000:.1f} s"
    return conclude("mqtt", violations=violations, missing=missing, figures=figures)


def _meets_its_fault(change: Change, seen: Observed) -> bool:
    began_ms, ended_ms = seen.down_ms.get(change.fault, (math.inf, math.inf))
    return change.fault == QUIET or began_ms <= change.sent_ms <= ended_ms


def _findings(seen: Observed) -> Iterator[Finding]:
    yield from (Finding("run", failure) for failure in seen.failures)
    for change in seen.changes:
        if seen.delay_ms(change) == math.inf:
            yield Finding("missed", f"{change.value} has not arrived; fault: {change.fault}", change.device)
    made = {(change.device, change.value) for change in seen.changes}
    for device, taken in seen.taken.items():
        values = [each.value for each in taken]
        if values != sorted(values):
            yield Finding("back", f"it went back to an older value: {values}", device)
        # A run that has failed may have updates without an answer.
        if not seen.failures and any(value and (device, value) not in made for value in values):
            yield Finding("invented", f"it got a value that was not set for it: {values}", device)
        if values and seen.reported.get(device, values[-1]) != values[-1]:
            yield Finding("report", f"it has {values[-1]}, but its document {seen.reported[device]}", device)
