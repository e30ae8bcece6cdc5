"""Judges the loss of a region by the promises of docs/operations/regions.md. Pure."""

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
"""A run whose writers achieve less of their rate is void."""


class Limits(NamedTuple):
    """What a run must achieve. These also measure the machine."""

    rate: float = 2000
    lag_p99_ms: float = 500
    promotion_s: float = 30
    gap_ms: float = 2000


class Arrival(NamedTuple):
    """A reader in the second region saw a key change. value: None if it was deleted."""

    value: str | None
    at_ms: float


@dataclass
class Observed:
    """What the operator and the users saw. A device counts as a key whose value is its setting `version`.

    Attributes:
        writes: those that were sent to the first region before it failed.
        later_writes: those that were sent to the second region after its promotion.
        measured_ms: the lag is that of the writes which were acknowledged between these times.
        complete_until_ms: the time that the promotion named.
        promoted: what the second region held after its promotion, before anybody wrote to it.
        returned: what the first region held after the way back.
        differences: between copies that must be equal, by the name of the comparison.
        wrong_devices: syncs after which a device differed from its document.
        failures: steps of the run that did not succeed.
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

    def compare(self, name: str, one: Mapping[str, object], other: Mapping[str, object]) -> int:
        """Notes how two copies differ; returns the number of such keys."""
        keys = sorted(key for key in one.keys() | other.keys() if one.get(key) != other.get(key))
        self.differences[name] = [f"{key} is {one.get(key)} and {other.get(key)}" for key in keys]
        return len(keys)

    def lags_ms(self) -> list[float]:
        """From each measured acknowledgement until the reader saw that write or a later one; ascending."""
        first_ms, last_ms = self.measured_ms
        return sorted(
            max(0.0, _arrived_ms(writes, at, self.arrivals.get(key, ())) - write.acked_ms)
            for key, writes in self.writes.items()
            if key.startswith(MEASURED)
            for at, write in enumerate(writes)
            if first_ms <= write.acked_ms < last_ms
        )

    def lost(self, before_ms: float = math.inf) -> list[str]:
        """The keys whose last write before a time is not in the promoted region."""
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
    """By nearest rank; infinite without samples."""
    return ordered[math.ceil(len(ordered) * percent / 100) - 1] if ordered else math.inf


def judge(seen: Observed, limits: Limits) -> CheckResult:
    """The verdict of a run, with its figures."""
    lags, seconds = seen.lags_ms(), (seen.measured_ms[1] - seen.measured_ms[0]) / 1000
    figures: dict[str, float] = {"writes_per_s": round(len(lags) / seconds) if seconds else 0}
    if lags:
        figures |= {f"lag_p{percent}_ms": _whole(percentile(lags, percent)) for percent in (50, 99)}
        figures["lag_max_ms"] = _whole(lags[-1])
    if seen.promotion_s is not None and seen.complete_until_ms is not None:
        figures["promotion_s"] = round(seen.promotion_s, 1)
        figures["gap_ms"] = round(seen.failed_ms - seen.complete_until_ms)
        figures["keys_lost_after_that_time"] = len(seen.lost())
    missing = []
    if figures["writes_per_s"] < RATE_SHARE_MIN * limits.rate:
        missing.append(
            Finding("too little", f"{figures['writes_per_s']} writes a second, not {limits.rate:g}")
        )
    if not seen.counts["syncs_with_a_point_of_the_other_region"]:
        missing.append(Finding("too little", "no device has changed over"))
    violations = [*_of_times(figures, limits), *_of_data(seen)]
    return conclude("regions", violations=violations, missing=missing, figures=figures | seen.counts)


def _whole(ms: float) -> float:
    return ms if ms == math.inf else round(ms)


def _of_times(figures: Mapping[str, float], limits: Limits) -> Iterator[Finding]:
    for rule, name in (("lag", "lag_p99_ms"), ("slow", "promotion_s"), ("gap", "gap_ms")):
        if abs(figures.get(name, 0)) > (limit := getattr(limits, name)):
            yield Finding(rule, f"{name} is {figures[name]:g}, but the limit is {limit:g}")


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
