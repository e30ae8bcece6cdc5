"""Checks a recovery against the promises in docs/operations/backup.md, without any I/O.

Times are wall-clock milliseconds, as in a recovery plan. A client records the start time before a call and
the end time after it, so a slow harness can miss a lost write but cannot invent one.
"""

from __future__ import annotations

import itertools
import math
import statistics
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from holdfast_chaos.verdict import Verdict

SERVES_WITHIN_S: Final = 60.0
GAP_MS_MAX: Final = 2000
WRITES_MIN: Final = 20
"""The number of writes that must be acknowledged before the failure, or the run is void."""
TIMING_RULES: Final = frozenset({"slow", "gap"})
"""The rules that a slow machine can break."""
SHOWN_MAX: Final = 3
"""The maximum number of findings per rule in a result line."""


class Write(NamedTuple):
    """The only write to a key. `acked_ms` is infinite if the write was not acknowledged."""

    value: str
    began_ms: float
    acked_ms: float = math.inf
    is_refused: bool = False


class Miss(NamedTuple):
    """A session read that did not find the client's own write.

    `warned_ms` is the last time that the client was told of a new session, or 0 if it never was.
    """

    client: str
    key: str
    warned_ms: float


class Token(NamedTuple):
    """A lock's fencing token, with the time at which it was granted or used."""

    lock: str
    token: int
    at_ms: float


@dataclass
class Observed:
    """The observations of the operator and the clients during one recovery.

    Attributes:
        killed_ms: The time of the failure.
        ranges: The ranges of the plan that was shown and then applied, as `recover plan` prints them.
        lagging: The survivor that was cut off or paused, or 0 if there was none.
        serves_s: The time from the failure until every range had served a write and a read.
        grants: The lock grants in order, each recorded once its holder had received it.
        passes: The fences that passed, each with the start time of its call.
        held: The leases that their holders still consider valid at the end.
        stored: The written keys that the cluster has at the end.
        copies: For each named copy, the client's final data and the cluster's corresponding data.
        earlier_fields: For each device, the settings that it had received before the failure.
        ended: The error with which each watch ended, by name.
        failures: The steps of the run that failed.
    """

    killed_ms: float = math.inf
    ranges: Sequence[Mapping[str, Any]] = ()
    lagging: int = 0
    serves_s: float | None = None
    writes: dict[str, Write] = field(default_factory=dict)
    misses: list[Miss] = field(default_factory=list)
    grants: list[Token] = field(default_factory=list)
    passes: list[Token] = field(default_factory=list)
    held: set[Token] = field(default_factory=set)
    stored: dict[str, str] | None = None
    copies: dict[str, tuple[Mapping[str, Any], Mapping[str, Any]]] = field(default_factory=dict)
    earlier_fields: dict[str, set[str]] = field(default_factory=dict)
    ended: dict[str, str] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def complete_until_ms(self, key: str) -> float:
        """Returns the time up to which the plan promises to keep a key's writes.

        The time is infinite if the key's shard still has a majority.
        """
        for each in self.ranges:
            if (each["start"] or "") <= key and (not each["end"] or key < each["end"]):
                return math.inf if each["has_majority"] else each["complete_until_ms"] or 0
        return math.inf

    def is_revoked(self, grant: Token) -> bool:
        """Returns whether the recovery has revoked this lease."""
        return grant.at_ms < self.killed_ms and self.complete_until_ms(grant.lock) < math.inf

    def gaps_ms(self) -> list[int]:
        """Returns the window of possible data loss for each range rebuilt from an up-to-date replica."""
        return [
            round(self.killed_ms - (each["complete_until_ms"] or 0))
            for each in self.ranges
            if each["on_node"] not in (None, self.lagging) and not each["has_majority"]
        ]

    def acknowledged(self) -> dict[str, float]:
        """Maps the key of each acknowledged write to the time of the acknowledgement."""
        return {key: write.acked_ms for key, write in self.writes.items() if write.acked_ms < math.inf}

    def lost(self) -> list[str]:
        """Returns the keys of acknowledged writes that are missing from the cluster."""
        return [] if self.stored is None else [key for key in self.acknowledged() if key not in self.stored]


def findings(seen: Observed) -> Iterator[tuple[str, str]]:
    """Yields the rule and a message for each violation."""
    yield from (("run", failure) for failure in seen.failures)
    if seen.serves_s is not None and seen.serves_s > SERVES_WITHIN_S:
        yield "slow", f"all ranges served only {seen.serves_s:.1f} s after the failure"
    for gap in seen.gaps_ms():
        if gap > GAP_MS_MAX:
            yield "gap", f"a current replica is complete only up to {gap} ms before the failure"
    yield from _of_writes(seen)
    for client, key, warned_ms in seen.misses:
        if warned_ms < seen.writes[key].began_ms:
            yield "session", f"the {client} did not find its own write of {key}, and was not told"
    yield from _of_locks(seen)
    for name, (own, true) in seen.copies.items():
        keys, earlier = own.keys() | true.keys(), seen.earlier_fields.get(name, set())
        if earlier.isdisjoint(true):  # A device keeps its settings if the cluster has lost all of them.
            keys -= earlier
        wrong = sorted(key for key in keys if own.get(key) != true.get(key))
        if wrong and name not in seen.ended:
            key = wrong[0]
            yield "copy", f"{name}: {len(wrong)} differ, such as {key}: {own.get(key)}, not {true.get(key)}"


def _of_writes(seen: Observed) -> Iterator[tuple[str, str]]:
    for key in seen.lost():
        write, until_ms = seen.writes[key], seen.complete_until_ms(key)
        if write.acked_ms < until_ms or write.began_ms > seen.killed_ms:
            acked, until = write.acked_ms - seen.killed_ms, until_ms - seen.killed_ms
            yield "missing", f"{key} was acknowledged at {acked:+.0f} ms; the plan says {until:+.0f} ms"
    for key, value in (seen.stored or {}).items():
        recorded_write = seen.writes.get(key)
        if recorded_write is None or recorded_write.is_refused or recorded_write.value != value:
            yield "invented", f"{key} is {value!r}, which was refused or never written"


def _of_locks(seen: Observed) -> Iterator[tuple[str, str]]:
    for lock in sorted({grant.lock for grant in seen.grants}):
        grants = [grant for grant in seen.grants if grant.lock == lock]
        for earlier, later in itertools.pairwise(grants):
            if later.token <= earlier.token:
                yield "token", f"{lock} has the token {later.token} after {earlier.token}"
        for passed in (each for each in seen.passes if each.lock == lock):
            last = [grant for grant in grants if grant.at_ms <= passed.at_ms][-1]
            if last.token != passed.token or (passed.at_ms > seen.killed_ms and seen.is_revoked(last)):
                yield "fence", f"the fence {passed.token} of {lock} passed after its lease was lost"
    for grant in filter(seen.is_revoked, sorted(seen.held)):
        yield "lease", f"the holder of {grant.lock} has not learned that its lease is lost"


def result(seen: Observed, *, is_patient: bool = False) -> dict[str, Any]:
    """Returns the verdict and stats for a result line. `is_patient` skips the timing rules."""
    broken: dict[str, list[str]] = {}
    for rule, message in findings(seen):
        if not (is_patient and rule in TIMING_RULES):
            broken.setdefault(rule, []).append(message)
    acked = seen.acknowledged().values()
    is_void = seen.serves_s is None or sum(at < seen.killed_ms for at in acked) < WRITES_MIN
    empty = sum(each["on_node"] is None for each in seen.ranges)
    if broken.keys() - TIMING_RULES:
        verdict = Verdict.INVALID
    elif is_void:
        verdict = Verdict.VOID
    else:
        verdict = Verdict.SLOW if broken else Verdict.VALID
    return {
        "verdict": verdict.value,
        "broken": {rule: messages[:SHOWN_MAX] for rule, messages in broken.items()},
        "serves_s": seen.serves_s,
        "gaps_ms": seen.gaps_ms(),
        "rebuilt": len(seen.ranges) - empty,
        "empty": empty,
        "acknowledged": len(acked),
        "lost_writes": len(seen.lost()),
        "lost_in_empty": sum(seen.complete_until_ms(key) == 0 for key in seen.lost()),
        "watches_ended": sorted(seen.ended),
    }


def summary(lines: Sequence[Mapping[str, Any]]) -> str:
    """Summarises the results of many seeds in a few lines of text."""

    def total(name: str) -> int:
        return sum(line.get(name, 0) for line in lines)

    def counted(name: str) -> str:
        counts = Counter(line[name] for line in lines if line.get(name))
        return ", ".join(f"{value} {count}" for value, count in sorted(counts.items())) or "never"

    serves = [line["serves_s"] for line in lines if line["serves_s"] is not None]
    text = [
        f"{len(lines)} seeds: {counted('verdict')}",
        f"majority lost of: {counted('majority_of')}; a plan was open at the failure in {total('plan_open')}",
        f"a survivor lagged: {counted('lag')}; was restarted before the plan in {total('restart')}",
        f"a survivor was killed during apply in {total('interrupt')}; apply failed in {total('repeated')}",
        f"from the failure until every range serves: {_spread(serves, 's')}",
        f"from the plan's time to the failure: {_spread([g for x in lines for g in x['gaps_ms']], 'ms')}",
        f"ranges: {total('rebuilt')} rebuilt, {total('kept')} kept, {total('empty')} empty",
        f"writes: {total('acknowledged')} acknowledged, {total('lost_writes')} of them lost",
        f"lost in empty ranges: {total('lost_in_empty')}",
    ]
    text += [
        f"seed {line['seed']} at {line['commit']}: {line['verdict']}: {', '.join(line['broken'])}"
        for line in lines
        if line["verdict"] != Verdict.VALID.value
    ]
    return "\n".join(text)


def _spread(values: Sequence[float], unit: str) -> str:
    return (
        f"median {statistics.median(values):g} {unit}, maximum {max(values):g} {unit}" if values else "none"
    )
