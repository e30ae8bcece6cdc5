"""Compares the verdicts of a rollout with the values that its simulated devices really run.

A harmless rollout must finish, a rollout to an obedient fleet must succeed, and a value that harms every
device must not pass its canary. The other rollouts have deadlines that a fault can outlast, so they may mark
a healthy device as `failed` or `kept`. This module does no I/O.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from holdfast_chaos.fleets.zoo_device import Truth
from holdfast_chaos.fleets.zoo_listing import Audit, Standing, tally
from holdfast_chaos.fleets.zoo_plan import GROWTH, HARMLESS, SOAKS_S, Device, Plan, Value
from holdfast_chaos.verdict import CheckResult, Finding, conclude

COUNT_S_MAX: Final = 6.0
"""The longest that a worker takes from counting the devices to saving a decision, without faults."""
CRASH_DETECTION_S: Final = 3.0
"""The time from receiving a harmful value until a bridge has recorded two restarts."""
TRANSIT_S: Final = 1.0
"""How much longer a request may take to reach the cluster than the report before it."""
UNSENT: Final = ("waiting", "pending")
BEHIND: Final = ("kept", "reverting")


class RolloutSnapshot(NamedTuple):
    """A snapshot of the rollout after its state or stage changed. Times are monotonic seconds.

    Attributes:
        counts: The counts in the rollout's status.
        unchanged_at: A time at which the rollout still had its previous state and stage.
        began_at: The time at which the outcomes were requested.
        devices: The real state of each device when the outcomes had arrived.
        details: The cluster's reason for each outcome. It is only quoted.
    """

    state: str
    stage: int
    counts: Mapping[str, int]
    unchanged_at: float
    began_at: float
    outcomes: Mapping[str, str]
    devices: Mapping[str, Truth]
    details: Mapping[str, str] = MappingProxyType({})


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
        audits: What `--differs` has listed whenever the fleet was quiet.
        late_audits: The occasions after which the listing has agreed with the devices only late.
        refused_when_full: The changes that a full namespace has refused, although they enlarge nothing.
        returned_at: When the devices came back for good.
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
    audits: list[Audit] = field(default_factory=list)
    late_audits: list[str] = field(default_factory=list)
    refused_when_full: dict[str, str] = field(default_factory=dict)
    returned_at: float = math.inf

    def is_calm(self, since: float, until: float) -> bool:
        return not any(began < until and since < ended for began, ended in self.faults)

    def is_unseen(self, device: Device) -> bool:
        """Returns whether a fault hid the device's reboots, so the cluster saw only its requests."""
        got_at = self.looks[-1].devices[device.name].got_at if self.looks else None
        if got_at is None or device.harm != "reboots":
            return False
        return not self.is_calm(got_at, got_at + CRASH_DETECTION_S)

    def is_proven(self, truth: Truth) -> bool:
        """Returns whether a device has got the value, and has given the sign of life that its plan needs."""
        if truth.got_at is None:
            return False
        alive_at = max(truth.spoke_at, truth.pinged_at if self.shows_log else 0)
        return self.plan.mute_firmware or alive_at >= truth.got_at + self.plan.soak_s - TRANSIT_S

    @property
    def is_outlasted(self) -> bool:
        """Whether it has aborted, and a fault kept an hourly device from reporting within the deadline."""
        aborted = next((each for each in self.looks if each.state == "aborted"), None)
        if aborted is None:
            return False
        return any(truth.longest_visit_s >= self.plan.deadline_s for truth in aborted.devices.values())


def judge(seen: Observed) -> CheckResult:
    """Checks the observations of one seed, reporting each rule at most once per device."""
    unique_findings: dict[tuple[str, str], Finding] = {}
    for finding in _findings(seen):
        unique_findings.setdefault((finding.rule, finding.key), finding)
    stats = {
        "purpose": seen.plan.purpose + " with its option" * seen.plan.mute_firmware,
        "ending": _ending(seen),
        "log": "shown" if seen.shows_log else "hidden",
        "states": " ".join(dict.fromkeys(snapshot.state for snapshot in seen.looks)),
        "devices": len(seen.plan.devices),
        "grpc": sum("grpc" in device.kinds for device in seen.plan.devices),
        "reached": len(_reached(seen.looks[-1])) if seen.looks else 0,
        "faults": len(seen.faults),
        "overwritten": seen.overwritten,
        "unseen": len(_passed_unseen(seen)),
        **tally(seen.audits),
    }
    late = [Finding("slow", f"the fleet agreed with its listing late ({each})") for each in seen.late_audits]
    return conclude("zoo", violations=unique_findings.values(), late=late, stats=stats)


def summary(figures: Sequence[Mapping[str, Any]]) -> str:
    """Returns how the rollouts of each purpose have ended, and what the audits have found."""
    endings: dict[str, Counter[str]] = {}
    for each in figures:
        endings.setdefault(each["purpose"], Counter())[each["ending"]] += 1
    lines = []
    for purpose, counts in sorted(endings.items()):
        lines.append(f"{purpose}: " + ", ".join(f"{n} {ending}" for ending, n in counts.most_common()))

    def total(name: str) -> int:
        return sum(each[name] for each in figures)

    lines.append(f"devices: {total('devices')} in all, {total('grpc')} grpc, {total('unseen')} unseen")
    lines.append("audited: " + ", ".join(f"{total(standing)} {standing}" for standing in Standing))
    return "\n".join(lines)


def _before_undo(seen: Observed) -> list[RolloutSnapshot]:
    """Returns the snapshots from before the operator aborted or undid the rollout."""
    left_out = {"undoing", "undone"} if seen.reason else {"aborting", "aborted", "undoing", "undone"}
    return [each for each in seen.looks if each.state not in left_out]


def _ending(seen: Observed) -> str:
    """Returns how far the rollout got before its undo."""
    looks = _before_undo(seen)
    if not looks:
        return "not started"
    if seen.is_outlasted:
        return "outlasted by a fault"
    last = looks[-1]
    if last.state in {"done", "standing"}:
        has_waited = all(each.state == "running" for each in looks if each.began_at < seen.returned_at)
        return "waited and finished" if has_waited else "finished"
    how = "aborted" if seen.reason else "stopped"
    return f"{how} at the canary" if last.stage == 1 else f"{how} later"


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
                context = f"{device.habits}; the rollout is {snapshot.state}"
                yield Finding(rule, f"{message} ({context})", device.name)
    yield from _of_the_harmless(seen)
    for audit in seen.audits:
        yield from audit.findings()
    yield from (Finding("full", text, name) for name, text in seen.refused_when_full.items())
    if seen.plan.purpose == "obedient" and not seen.failures:
        yield from (_of_the_obedient_group if seen.plan.is_standing else _of_the_obedient)(seen)
    for name, (before, after) in seen.versions.items():
        if before != after:
            yield Finding("version", f"a label has changed its version from {before} to {after}", name)
    for name, (accepted, stored) in seen.reports.items():
        if accepted != stored:
            yield Finding("stored", f"its report of {accepted} was accepted, but {stored} is stored", name)
    yield from (Finding("refused", text, name) for name, text in seen.refusals.items())


def _of_the_harmless(seen: Observed) -> Iterator[Finding]:
    plan = seen.plan
    is_harmless = plan.purpose == "obedient" if plan.has_writes else plan.purpose in HARMLESS
    if not is_harmless or seen.is_outlasted:
        return
    if seen.reason:
        yield Finding("aborted", f"a harmless rollout has aborted: {seen.reason}. {_obstacles(seen)}")
    elif plan.must_finish and not seen.failures and all(each.state != "done" for each in seen.looks):
        yield Finding("progress", f"a harmless rollout has not finished. {_obstacles(seen)}", "done")


def _obstacles(seen: Observed) -> str:
    """Quotes the cluster on the devices that were not good when the rollout was last seen before its undo."""
    texts = []
    for snapshot in _before_undo(seen)[-1:]:
        for device in seen.plan.devices:
            outcome, detail = snapshot.outcomes.get(device.name), snapshot.details.get(device.name)
            if outcome not in {"succeeded", "waiting"}:
                texts.append(f"{device.name} ({device.habits}) is {outcome}: {detail}")
    return "; ".join(texts)


def _has_passed(before: RolloutSnapshot, after: RolloutSnapshot) -> bool:
    """Returns whether a stage has passed between two snapshots. A group's change stands after its last."""
    return after.stage > before.stage or after.state == "standing" != before.state


def _of_the_fleet(seen: Observed, snapshot: RolloutSnapshot) -> Iterator[Finding]:
    plan = seen.plan
    must_stop = plan.purpose in {"bad", "deadly"} and not any(map(seen.is_unseen, plan.devices))
    # The first stage cannot pass if the value harms every device. A running rollout may have grown since.
    stage = 1 if must_stop else snapshot.stage
    allowed, reached = plan.canary * GROWTH ** (stage - 1), len(_reached(snapshot))
    allowed += sum(truth.turned_at is not None for truth in snapshot.devices.values())  # others replace them
    has_stood = any(each.state == "standing" for each in seen.looks)  # it then counts for all members
    if reached > allowed and (must_stop or (snapshot.state != "running" and not has_stood)):
        yield Finding("stage", f"{reached} devices have got the value, but stage {stage} allows {allowed}")
    if snapshot.state == "done" and snapshot.counts.get("trying"):
        yield Finding("growth", f"it is done while {snapshot.counts['trying']} devices are trying")
    behind = sum(snapshot.devices[each.name].runs != each.earlier for each in plan.devices)
    if snapshot.stage > 1 or snapshot.state in {"done", "standing"}:
        where = f"{snapshot.state} in stage {snapshot.stage}"
        if must_stop:
            yield Finding("canary", f"the value harms every device, but its rollout is {where}")
        elif plan.purpose in SOAKS_S and not any(map(seen.is_proven, snapshot.devices.values())):
            yield Finding("canary", f"no device has spoken after the soak time, but the rollout is {where}")
    if (
        snapshot.state == "undone"
        and not plan.has_writes
        and behind > (kept := snapshot.counts.get("kept", 0))
    ):
        yield Finding("undone", f"it is undone with {kept} kept, but {behind} devices have not gone back")


def _of_a_device(
    seen: Observed, snapshot: RolloutSnapshot, device: Device, *, has_advanced: bool
) -> Iterator[tuple[str, str]]:
    outcome, truth = snapshot.outcomes.get(device.name, "waiting"), snapshot.devices[device.name]
    runs, got_at = truth.runs, truth.got_at
    is_harmed = bool(device.harm) and not seen.is_unseen(device)
    is_silent = not seen.is_proven(truth)
    if outcome == "succeeded":
        yield from _of_a_success(seen, truth, is_harmed=is_harmed)
    yield from _of_a_dial(seen.plan, snapshot, outcome, truth)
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
    if has_advanced and got_at is not None and (is_harmed or is_unjudged or is_silent):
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


def _of_a_success(seen: Observed, truth: Truth, *, is_harmed: bool) -> Iterator[tuple[str, str]]:
    if is_harmed or (truth.runs != seen.plan.value and not truth.is_dialled):
        yield "succeeded", f"it has succeeded, but runs {truth.runs}"
    elif not seen.is_proven(truth):
        yield "unheard", "it has succeeded, but has not spoken after the soak time"


def _of_a_dial(
    plan: Plan, snapshot: RolloutSnapshot, outcome: str, truth: Truth
) -> Iterator[tuple[str, str]]:
    if outcome == "diverged" and truth.turned_at is None:
        yield "diverged", "it has diverged, but nobody has turned its dial"
    if outcome == "succeeded" and truth.got_at is not None and truth.turn_told_at is not None:
        soaked_at = truth.got_at + plan.soak_s
        if truth.turn_told_at < min(soaked_at, snapshot.began_at):
            yield "diverged", "it has succeeded, but reported its dial within the soak time"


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
        yield Finding("progress", f"it was never standing. {seen.reason} {_obstacles(seen)}", "standing")
        return
    for name, truth in standing[-1].devices.items():
        if truth.runs != seen.plan.value:
            yield Finding("progress", f"it runs {truth.runs} instead of its group's default", name)
