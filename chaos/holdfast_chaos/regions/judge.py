"""Checks the loss of a region against the promises in docs/operations/regions.md, without I/O."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from holdfast_chaos.history.key_writes import Write, last_acknowledged, source_of
from holdfast_chaos.verdict import CheckResult, Finding, conclude

MEASURED: Final = "order/"
"""The prefix of the keys that the reader watches."""
RATE_SHARE_MIN: Final = 0.95
"""The share of the target rate that the writers must achieve, or the run is slow."""


class Limits(NamedTuple):
    """The rate and the times that a run must achieve. Meeting them also depends on the machine."""

    rate: float = 2000
    lag_p99_ms: float = 500
    promotion_s: float = 30
    gap_ms: float = 2000


class Arrival(NamedTuple):
    """A change that the reader saw in the second region. `value` is None for a deletion."""

    value: str | None
    at_ms: float


@dataclass
class Observed:
    """The observations of the operator and the users during one run.

    A device counts as a key whose value is its `version` setting.

    Attributes:
        writes: The writes sent to the first region before it failed.
        later_writes: The writes sent to the second region after its promotion.
        measured_ms: The start and end of the period whose acknowledged writes count towards the lag.
        complete_until_ms: The time up to which the promotion declared the mirror complete.
        promoted: The content of the second region after its promotion, before anybody wrote to it.
        returned: The content of the first region after the failback.
        differences: The differences between copies that must be equal, by the name of the comparison.
        wrong_devices: The syncs after which a device differed from its document.
        failures: The steps of the run that failed.
        late_commands: The commands that succeeded only at a second attempt, with a longer timeout.
    """

    writes: dict[str, list[Write]] = field(default_factory=lambda: defaultdict(list))
    later_writes: dict[str, list[Write]] = field(default_factory=lambda: defaultdict(list))
    arrivals: dict[str, list[Arrival]] = field(default_factory=lambda: defaultdict(list))
    measured_ms: tuple[float, float] = (0, 0)
    failed_ms: float = math.inf
    promotion_s: float | None = None
    complete_until_ms: float | None = None
    promoted: dict[str, str] | None = None
    returned: dict[str, str] | None = None
    differences: dict[str, list[str]] = field(default_factory=dict)
    wrong_devices: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)
    late_commands: list[str] = field(default_factory=list)

    def compare(self, name: str, one: Mapping[str, object], other: Mapping[str, object]) -> int:
        """Records how two copies of the data differ, and returns the number of differing keys."""
        keys = sorted(key for key in one.keys() | other.keys() if one.get(key) != other.get(key))
        self.differences[name] = [f"{key} is {one.get(key)} and {other.get(key)}" for key in keys]
        return len(keys)

    def lags_ms(self) -> list[float]:
        """Returns the replication lag of each measured write, in ascending order.

        The lag runs from the acknowledgement until the reader saw that write or a later one.
        """
        first_ms, last_ms = self.measured_ms
        return sorted(
            max(0.0, _arrived_ms(writes, at, self.arrivals.get(key, ())) - write.acked_ms)
            for key, writes in self.writes.items()
            if key.startswith(MEASURED)
            for at, write in enumerate(writes)
            if first_ms <= write.acked_ms < last_ms
        )

    def lost(self, before_ms: float = math.inf) -> list[str]:
        """Returns the keys whose last write acknowledged before `before_ms` was lost in the failover."""
        if (promoted := self.promoted) is None:
            return []
        return [
            key
            for key, writes in self.writes.items()
            if source_of(writes, promoted.get(key), last_acknowledged(writes, before_ms)) is None
        ]


def _arrived_ms(writes: Sequence[Write], position: int, arrivals: Sequence[Arrival]) -> float:
    for value, at_ms in arrivals:
        if source_of(writes, value, position, at_ms) is not None:
            return at_ms
    return math.inf


def percentile(ordered: Sequence[float], percent: float) -> float:
    """Returns the nearest-rank percentile of sorted samples, or infinity if there are none."""
    return ordered[math.ceil(len(ordered) * percent / 100) - 1] if ordered else math.inf


def judge(seen: Observed, limits: Limits) -> CheckResult:
    """Checks the observations of a failover run, and returns the verdict with its stats."""
    lags, seconds = seen.lags_ms(), (seen.measured_ms[1] - seen.measured_ms[0]) / 1000
    stats: dict[str, float] = {"writes_per_s": round(len(lags) / seconds) if seconds else 0}
    if lags:
        stats |= {f"lag_p{percent}_ms": _whole(percentile(lags, percent)) for percent in (50, 99)}
        stats["lag_max_ms"] = _whole(lags[-1])
    if seen.promotion_s is not None and seen.complete_until_ms is not None:
        stats["promotion_s"] = round(seen.promotion_s, 1)
        stats["gap_ms"] = round(seen.failed_ms - seen.complete_until_ms)
        stats["keys_lost_after_that_time"] = len(seen.lost())
    missing = [] if lags else [Finding("too little", "no write was measured")]
    if not seen.counts["syncs_with_a_point_of_the_other_region"]:
        missing.append(Finding("too little", "no device has changed over"))
    violations = list(_of_data(seen))
    if lags and lags[0] == math.inf:
        violations.append(Finding("stuck", f"none of {len(lags)} writes has reached the second region"))
    if stats.get("gap_ms", 0) < -limits.gap_ms:
        message = f"the mirror is said to be complete until {-stats['gap_ms']:g} ms after the failure"
        violations.append(Finding("gap", message))
    late = list(_of_times(stats, limits))
    late += [Finding("slow", f"`holdfast {text}` needed a second attempt") for text in seen.late_commands]
    return conclude("regions", violations=violations, missing=missing, late=late, stats=stats | seen.counts)


def _whole(ms: float) -> float:
    return ms if ms == math.inf else round(ms)


def _of_times(stats: Mapping[str, float], limits: Limits) -> Iterator[Finding]:
    if stats["writes_per_s"] < RATE_SHARE_MIN * limits.rate:
        yield Finding("rate", f"{stats['writes_per_s']} writes a second, not {limits.rate:g}")
    for rule, name in (("lag", "lag_p99_ms"), ("slow", "promotion_s"), ("gap", "gap_ms")):
        if stats.get(name, 0) > (limit := getattr(limits, name)):
            yield Finding(rule, f"{name} is {stats[name]:g}, but the limit is {limit:g}")


def _of_data(seen: Observed) -> Iterator[Finding]:
    yield from (Finding("run", failure) for failure in seen.failures)
    if seen.promoted is not None and seen.complete_until_ms is not None:
        for key in seen.lost(seen.complete_until_ms):
            message = f"it is {seen.promoted.get(key)}, which lacks a write from before the named time"
            yield Finding("missing", message, key)
        for key in sorted(seen.promoted.keys() - seen.writes.keys()):
            yield Finding("invented", "it was never written", key)
    if seen.promoted is not None and seen.returned is not None:
        for key in sorted(seen.promoted.keys() | seen.later_writes.keys() | seen.returned.keys()):
            writes = [Write(seen.promoted.get(key), 0, 0), *seen.later_writes.get(key, ())]
            if source_of(writes, seen.returned.get(key), last_acknowledged(writes)) is None:
                message = f"it is {seen.returned.get(key)} after the way back, not {writes[-1].value}"
                yield Finding("back", message, key)
    for name, differences in seen.differences.items():
        if differences:
            yield Finding("copy", f"{name}: {len(differences)} keys differ; {differences[0]}")
    yield from (Finding("device", message) for message in seen.wrong_devices)
