"""Checks the MQTT bridge by comparing the updates with the values that devices applied.

This module does no I/O.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from holdfast_chaos.verdict import CheckResult, Finding, conclude

QUIET: Final = "none"
"""The fault name for changes made without a fault. Only these count towards the p99."""
FAULTS: Final = ("broker stopped", "broker killed", "bridge killed", "leader killed", "all killed")
UPGRADE: Final = ("node 1 upgraded", "node 2 upgraded", "node 3 upgraded", "finalized")
"""The steps that precede the faults if the run begins with an earlier release."""
P99_MS: Final = 100.0


class Change(NamedTuple):
    """An acknowledged update. Devices start at 0, and each update has a higher value than the ones before it.

    Attributes:
        sent_ms: The time just before the call was made.
        due_ms: The time at which the run stopped waiting for the update. The device gets no other update
            until then.
    """

    device: str
    value: int
    fault: str
    sent_ms: float
    due_ms: float


class AppliedValue(NamedTuple):
    """A value that a device applied, either from a delta or from its whole shadow."""

    value: int
    at_ms: float


@dataclass
class Observed:
    """The observations from one MQTT run.

    Attributes:
        faults: The faults and steps during which the run must have made changes.
        down_ms: For each fault, the times at which the processes were killed and were running again.
        reported: The reported value in each document at the end of the run.
        failures: The steps of the run that failed.
    """

    changes: list[Change] = field(default_factory=list)
    taken: dict[str, list[AppliedValue]] = field(default_factory=lambda: defaultdict(list))
    faults: tuple[str, ...] = field(default=FAULTS, kw_only=True)
    down_ms: dict[str, tuple[float, float]] = field(default_factory=dict)
    reported: dict[str, int] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def delay_ms(self, change: Change) -> float:
        """Returns how long a change took to reach its device, or infinity if it was late or lost."""
        times = [at_ms for value, at_ms in self.taken[change.device] if value == change.value]
        return times[0] - change.sent_ms if times and times[0] <= change.due_ms else math.inf


def judge(seen: Observed, p99_ms: float = P99_MS) -> CheckResult:
    """Checks the observations of an MQTT run, and returns the verdict with its stats."""
    delays: dict[str, list[float]] = defaultdict(list)
    for change in seen.changes:
        delays[change.fault].append(seen.delay_ms(change))
    tried = {change.fault for change in seen.changes if _meets_its_fault(change, seen)}
    missing = [
        Finding("too little", f"no change during: {f}") for f in (QUIET, *seen.faults) if f not in tried
    ]
    late = []
    stats: dict[str, object] = {"devices": len(seen.taken), "changes": len(seen.changes)}
    if quiet := sorted(delays.pop(QUIET, ())):
        p50, p99 = (round(quiet[math.ceil(share * len(quiet)) - 1], 1) for share in (0.5, 0.99))
        stats |= {"timed_changes": len(quiet), "p50_ms": p50, "p99_ms": p99}
        if p99 >= p99_ms:
            late.append(Finding("slow", f"the p99 is {p99} ms, and must be below {p99_ms:g} ms"))
    for fault, own in delays.items():
        stats[fault] = f"{len(own)} changes, the slowest in {max(own) / 1000:.1f} s"
    return conclude("mqtt", violations=_findings(seen), missing=missing, late=late, stats=stats)


def _meets_its_fault(change: Change, seen: Observed) -> bool:
    began_ms, ended_ms = seen.down_ms.get(change.fault, (math.inf, math.inf))
    return change.fault == QUIET or began_ms <= change.sent_ms <= ended_ms


def _findings(seen: Observed) -> Iterator[Finding]:
    yield from (Finding("run", failure) for failure in seen.failures)
    for change in seen.changes:
        if seen.delay_ms(change) == math.inf:
            yield Finding("missed", f"{change.value} has not arrived; fault: {change.fault}", change.device)
    made = {(change.device, change.value) for change in seen.changes}
    for device, applied in seen.taken.items():
        values = [each.value for each in applied]
        if values != sorted(values):
            yield Finding("back", f"it went back to an older value: {values}", device)
        # A run that has failed may have updates without an answer.
        if not seen.failures and any(value and (device, value) not in made for value in values):
            yield Finding("invented", f"it got a value that was not set for it: {values}", device)
        if values and seen.reported.get(device, values[-1]) != values[-1]:
            yield Finding("report", f"it has {values[-1]}, but its document {seen.reported[device]}", device)
