"""Judges a bad and a good rollout by the values that each document and each device had. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from holdfast_chaos.verdict import CheckResult, Finding, conclude

BAD: Final = -1
GOOD: Final = 0
"""The values of the two rollouts. The earlier ones are positive, or None for a missing field."""
CANARY_PERCENT: Final = 1
NEEDED: Final = ("had_the_bad_value", "set_by_hand", "worker_kills", "node_kills")
"""A run in which one of these figures is 0 is void."""

Value = int | None


@dataclass
class Seen:
    """One rollout.

    Attributes:
        desired: for each selected device, the field before the rollout and after each write of `desired`.
        others: the same for devices that it does not select.
        by_hand: what an operator has set while it was under way.
        applied: the value that a device has in the end, if it has synced.
        states: those in which the rollout has come to rest, in their order.
        counts: of its last status.
        offline: how many devices were away until it had ended.
        gaps: how often the watch of the documents has fallen behind a shard's history.
    """

    desired: dict[str, list[Value]] = field(default_factory=dict)
    others: dict[str, list[Value]] = field(default_factory=dict)
    by_hand: dict[str, int] = field(default_factory=dict)
    applied: dict[str, Value] = field(default_factory=dict)
    states: list[str] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    offline: int = 0
    gaps: int = 0


@dataclass
class Observed:
    """counts: kills and seconds, by name. failures: steps of the run that did not succeed."""

    bad: Seen = field(default_factory=Seen)
    good: Seen = field(default_factory=Seen)
    counts: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)


def judge(seen: Observed) -> CheckResult:
    """The verdict of a run, with its figures."""
    figures = {
        "devices_of_the_bad_rollout": len(seen.bad.desired),
        "had_the_bad_value": len(_reached(seen.bad, BAD)),
        "set_by_hand": len(seen.bad.by_hand),
        "devices_of_the_good_rollout": len(seen.good.desired),
        "got_the_good_value": len(_reached(seen.good, GOOD)),
        **seen.counts,
    }
    gaps = seen.bad.gaps + seen.good.gaps
    return conclude(
        "rollout",
        violations=_findings(seen),
        undecided=[Finding("gap", f"the watch fell behind {gaps} times, and missed writes")] if gaps else [],
        missing=[Finding("too little", name.replace("_", " ")) for name in NEEDED if not figures.get(name)],
        figures=figures,
    )


def _reached(seen: Seen, value: int) -> list[str]:
    return [name for name, values in seen.desired.items() if value in values]


def _findings(seen: Observed) -> Iterator[Finding]:
    yield from (Finding("run", failure) for failure in seen.failures)
    yield from _of_the_bad(seen.bad)
    yield from _of_the_good(seen.good)
    for each in (seen.bad, seen.good):
        for name, values in each.others.items():
            if values[1:]:
                yield Finding("stray", f"it is not selected, but was written: {values}", name)
        for name, value in each.applied.items():
            if value != (desired := each.desired[name][-1]):
                yield Finding("device", f"it ends with {value}, but its document has {desired}", name)


def _of_the_bad(seen: Seen) -> Iterator[Finding]:
    canary = max(1, len(seen.desired) * CANARY_PERCENT // 100)
    if (reached := len(_reached(seen, BAD))) > canary:
        yield Finding("canary", f"{reached} devices had the bad value, but the canary is {canary}")
    if seen.states != ["aborted", "undone"][: len(seen.states)]:
        yield Finding("abort", f"the bad rollout was {' and then '.join(seen.states)}")
    if "undone" in seen.states:
        for name, values in seen.desired.items():
            if name in seen.by_hand and values[-1] != seen.by_hand[name]:
                yield Finding("hand", f"{seen.by_hand[name]} was set by hand, but is lost: {values}", name)
            elif name not in seen.by_hand and values[-1] != values[0]:
                yield Finding("undo", f"it does not end with its earlier value: {values}", name)


def _of_the_good(seen: Seen) -> Iterator[Finding]:
    for name, (earlier, *later) in seen.desired.items():
        if later[1:]:
            yield Finding("twice", f"it was written more than once: {[earlier, *later]}", name)
        elif seen.states and later != [GOOD]:
            yield Finding("missed", f"it has not got the value: {[earlier, *later]}", name)
    counts, size = Counter(seen.counts), len(seen.desired)
    is_complete = counts.total() == counts["succeeded"] + counts["trying"] + counts["pending"] == size
    if seen.states and not (seen.states == ["done"] and is_complete and counts["pending"] >= seen.offline):
        said = f"{seen.states[-1]} with {dict(+counts)}"
        yield Finding("status", f"the good rollout of {size} devices, {seen.offline} offline, is {said}")
