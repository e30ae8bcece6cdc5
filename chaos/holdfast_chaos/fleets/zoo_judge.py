"""Compares the verdicts of a rollout with the values that its simulated devices really run.

A good rollout must not abort, and a rollout to an obedient fleet must succeed. The other rollouts have
deadlines that a fault can outlast, so they may mark a healthy device as `failed` or `kept`. This module does
no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from holdfast_chaos.fleets.zoo_plan import GROWTH, LATE_HARMS, Device, Plan, Value
from holdfast_chaos.verdict import CheckResult, Finding, conclude

COUNT_S_MAX: Final = 6.0
"""The longest that a worker takes from counting the devices to saving a decision, without faults."""
CRASH_DETECTION_S: Final = 3.0
"""The time from receiving a harmful value until a bridge has recorded a crash or two restarts."""
UNSENT: Final = ("waiting", "pending")
BEHIND: Final = ("kept", "reverting")


class Truth(NamedTuple):
    """The value that a device really runs, and when the rollout's value first reached it."""

    runs: Value
    got_at: float | None = None


class RolloutSnapshot(NamedTuple):
    """A snapshot of the rollout after its state or stage changed. Times are monotonic seconds.

    Attributes:
        counts: The counts in the rollout's status.
        unchanged_at: A time at which the rollout still had its previous state and stage.
        began_at: The time at which the outcomes were requested.
        devices: The real state of each device when the outcomes had arrived.
    """

    state: str
    stage: int
    counts: Mapping[str, int]
    unchanged_at: float
    began_at: float
    outcomes: Mapping[str, str]
    devices: Mapping[str, Truth]


@dataclass
class Observed:
    """The observations from the run of one seed.

    Attributes:
        shows_log: Whether the broker reports connections to the bridge.
        looks: The snapshots of the rollout. The last one was taken after all devices had returned.
        faults: For each fault, when it began and when everything was running again.
        versions: The version that a device saw before and after its labels were set.
        reports: For each device, its last accepted report and the value in its document.
        refusals: The rejected requests that AWS would have accepted.
        reason: Why the rollout aborted on its own, if it did.
        overwritten: How often the backend has written a device that had got the value.
    """

    plan: Plan
    shows_log: bool
    looks: list[RolloutSnapshot] = field(default_factory=list)
    faults: list[tuple[float, float]] = field(default_factory=list)
    versions: dict[str, tuple[int, int]] = field(default_factory=dict)
    reports: dict[str, tuple[Value, Value]] = field(default_factory=dict)
    refusals: dict[str, str] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    reason: str = ""
    overwritten: int = 0

    def is_calm(self, since: float, until: float) -> bool:
        return not any(began < until and since < ended for began, ended in self.faults)

    def is_unseen(self, device: Device) -> bool:
        """Returns whether a fault hid the device's crash or reboots, so the cluster saw only silence."""
        got_at = self.looks[-1].devices[device.name].got_at if self.looks else None
        if got_at is None or device.harm not in LATE_HARMS:
            return False
        is_silence_bad = self.plan.heard_again and device.harm == "crashes"
        return not (is_silence_bad or self.is_calm(got_at, got_at + CRASH_DETECTION_S))


def judge(seen: Observed) -> CheckResult:
    """Checks the observations of one seed, reporting each rule at most once per device."""
    unique_findings: dict[tuple[str, str], Finding] = {}
    for finding in _findings(seen):
        unique_findings.setdefault((finding.rule, finding.key), finding)
    stats = {
        "purpose": seen.plan.purpose,
        "log": "shown" if seen.shows_log else "hidden",
        "states": " ".join(dict.fromkeys(snapshot.state for snapshot in seen.looks)),
        "devices": len(seen.plan.devices),
        "reached": len(_reached(seen.looks[-1])) if seen.looks else 0,
        "faults": len(seen.faults),
        "overwritten": seen.overwritten,
        "unseen": len(_passed_unseen(seen)),
    }
    return conclude("zoo", violations=unique_findings.values(), stats=stats)


def _reached(snapshot: RolloutSnapshot) -> list[str]:
    return [name for name, truth in snapshot.devices.items() if truth.got_at is not None]


def _passed_unseen(seen: Observed) -> list[str]:
    unseen = [device.name for device in seen.plan.devices if seen.is_unseen(device)]
    return [
        name for name in unseen if any(snapshot.outcomes.get(name) == "succeeded" for snapshot in seen.looks)
    ]


def _findings(seen: Observed) -> Iterator[Finding]:
    yield from (Finding("run", failure) for failure in seen.failures)
    for number, snapshot in enumerate(seen.looks):
        yield from _of_the_fleet(seen, snapshot)
        has_advanced = snapshot.state == "done" or (
            number > 0 and _has_passed(seen.looks[number - 1], snapshot)
        )
        for device in seen.plan.devices:
            found = _of_a_device(seen, snapshot, device, has_advanced=has_advanced)
            # The other rules assume that nobody else writes.
            for rule, message in (it for it in found if it[0] == "growth" or not seen.plan.has_writes):
                habits = ", ".join(filter(None, (*sorted(device.kinds), device.harm))) or "plain"
                yield Finding(rule, f"{message} ({habits}; the rollout is {snapshot.state})", device.name)
    if seen.reason and seen.plan.purpose == ("obedient" if seen.plan.has_writes else "good"):
        yield Finding("aborted", f"a good rollout has aborted: {seen.reason}")
    if seen.plan.purpose == "obedient" and not seen.failures:
        yield from (_of_the_obedient_group if seen.plan.is_standing else _of_the_obedient)(seen)
    for name, (before, after) in seen.versions.items():
        if before != after:
            yield Finding("version", f"a label has changed its version from {before} to {after}", name)
    for name, (accepted, stored) in seen.reports.items():
        if accepted != stored:
            yield Finding("stored", f"its report of {accepted} was accepted, but {stored} is stored", name)
    yield from (Finding("refused", text, name) for name, text in seen.refusals.items())


def _has_passed(before: RolloutSnapshot, after: RolloutSnapshot) -> bool:
    """Returns whether a stage has passed between two snapshots. A group's change stands after its last."""
    return after.stage > before.stage or after.state == "standing" != before.state


def _of_the_fleet(seen: Observed, snapshot: RolloutSnapshot) -> Iterator[Finding]:
    plan = seen.plan
    must_stop = plan.purpose == "bad" and not any(map(seen.is_unseen, plan.devices))
    # The first stage cannot pass if the value harms every device. A running rollout may have grown since.
    stage = 1 if must_stop else snapshot.stage
    allowed, reached = plan.canary * GROWTH ** (stage - 1), len(_reached(snapshot))
    has_stood = any(each.state == "standing" for each in seen.looks)  # it then counts for all members
    if reached > allowed and (must_stop or (snapshot.state != "running" and not has_stood)):
        yield Finding("stage", f"{reached} devices have got the value, but stage {stage} allows {allowed}")
    if snapshot.state == "done" and snapshot.counts.get("trying"):
        yield Finding("growth", f"it is done while {snapshot.counts['trying']} devices are trying")
    behind = sum(snapshot.devices[each.name].runs != each.earlier for each in plan.devices)
    if must_stop and plan.has_writes and (snapshot.stage > 1 or snapshot.state in {"done", "standing"}):
        yield Finding("stage", f"a bad rollout is {snapshot.state} in stage {snapshot.stage}")
    if (
        snapshot.state == "undone"
        and not plan.has_writes
        and behind > (kept := snapshot.counts.get("kept", 0))
    ):
        yield Finding("undone", f"it is undone with {kept} kept, but {behind} devices have not gone back")


def _of_a_device(
    seen: Observed, snapshot: RolloutSnapshot, device: Device, *, has_advanced: bool
) -> Iterator[tuple[str, str]]:
    outcome, (runs, got_at) = snapshot.outcomes.get(device.name, "waiting"), snapshot.devices[device.name]
    is_harmed = bool(device.harm) and not seen.is_unseen(device)
    if outcome == "succeeded" and (runs != seen.plan.value or is_harmed):
        yield "succeeded", f"it has succeeded, but runs {runs}"
    if runs != device.earlier and (
        outcome == "undone" or (snapshot.state == "undone" and outcome not in BEHIND)
    ):
        yield "undone", f"it is {outcome}, but runs {runs} instead of {device.earlier}"
    if outcome == "overridden":
        yield "overridden", "it is overridden, but nobody has set it"
    if got_at is not None and got_at < snapshot.began_at and outcome in UNSENT:
        yield "unjudged", f"it has got the value, but is {outcome}"
    # Plans allow no failure, so a device that is harmed or not yet judged holds its rollout back.
    is_unjudged = outcome in UNSENT and not seen.plan.has_writes  # a write may have given it the value anew
    if has_advanced and got_at is not None and (is_harmed or is_unjudged):
        counted_at = snapshot.unchanged_at - COUNT_S_MAX
        if got_at < counted_at and seen.is_calm(counted_at, snapshot.began_at):
            yield "growth", f"it has long had the value and is {outcome}, but the rollout has gone on"
    is_hidden = seen.plan.has_writes and is_harmed and got_at is not None and outcome == "overridden"
    if is_hidden and has_advanced and seen.plan.purpose == "partly bad":
        yield "growth", "it hangs but is overridden, and the rollout has gone on"
    if snapshot.state in {"aborted", "undone"} and got_at is None and device.name in _reached(seen.looks[-1]):
        is_known_off = device.is_away and seen.shows_log and seen.is_calm(0, snapshot.began_at)
        if outcome in {*UNSENT, "undone"} or (is_known_off and seen.plan.value is not None):
            yield "late", f"it was {outcome} and without the value, but has got it afterwards"


def _of_the_obedient(seen: Observed) -> Iterator[Finding]:
    for state, outcome in (("done", "succeeded"), ("undone", "undone")):
        snapshot = next((each for each in seen.looks if each.state == state), None)
        if snapshot is None:
            yield Finding("progress", f"it was never {state}", state)
            continue
        for device in seen.plan.devices:
            if (actual := snapshot.outcomes.get(device.name)) != outcome:
                kinds = ", ".join(sorted(device.kinds))
                yield Finding(
                    "progress", f"it is {actual} when the rollout is {state} ({kinds})", device.name
                )


def _of_the_obedient_group(seen: Observed) -> Iterator[Finding]:
    if not (standing := [each for each in seen.looks if each.state == "standing"]):
        yield Finding("progress", f"it was never standing. {seen.reason}", "standing")
        return
    for name, truth in standing[-1].devices.items():
        if truth.runs != seen.plan.value:
            yield Finding("progress", f"it runs {truth.runs} instead of its group's default", name)
