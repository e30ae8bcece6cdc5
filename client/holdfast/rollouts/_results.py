"""The result types of `client.rollouts`."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from holdfast._shared.rollouts import DELETED, ENDS, Outcome, verdicts_of
from holdfast.v1 import rollouts_pb2 as pb


@dataclass(frozen=True)
class Rollout:
    """The state of a rollout, as last saved by its worker.

    Attributes:
        namespace: The namespace of its devices.
        name: The rollout's name.
        state: One of "running", "paused", "standing", "done", "aborting", "aborted", "undoing" and "undone",
            or "planned" for a dry run. A rollout that changes a group ends as "standing" instead of "done".
        reason: Why the rollout aborted itself, or None if it did not.
        problem: Why the rollout is stuck (no worker runs it, or too few devices respond), or None if it is
            not.
        total: The number of devices that matched at the start, or of present members if `recounted` is set.
        stage: The current stage. The canary is stage 1.
        limit: How many devices may have the change in this stage.
        counts: The number of devices with each outcome in `rollouts.proto`, which breaks down `verdicts`.
        desired: The patch. `Rollouts.list` leaves it empty if it exceeds 1 KiB.
        plan: The selection and other settings, named as in `RolloutPlan` in `rollouts.proto`.
        created_ms: When the rollout was created, as a Unix time in milliseconds.
        waits_for: What must happen before the rollout continues, or None if it has ended or is only planned.
        verdicts: How many devices are good, bad, unknown, waiting and overridden.
        stands: Whether it changes a group, and already counts for every sync of every member. Other reads
            follow as a worker rewrites the members. In a dry run: whether it would count at once.
        recounted: Whether `counts` and `verdicts` are those of the present members. `Rollouts.get` counts up
            to 5,000 in the state "standing". Otherwise they stay as they were at the rollout's end.
        waits_since_ms: Since when the stage has waited for devices that are silent or do not answer, or None.
        awaited: Up to five of those devices.
    """

    namespace: str
    name: str
    state: str
    reason: str | None
    problem: str | None
    total: int
    stage: int
    limit: int
    counts: dict[str, int]
    desired: dict[str, Any]
    plan: dict[str, Any]
    created_ms: int
    waits_for: str | None = None
    verdicts: dict[str, int] = field(default_factory=dict)
    stands: bool = False
    recounted: bool = False
    waits_since_ms: int | None = None
    awaited: list[str] = field(default_factory=list)

    @property
    def is_settled(self) -> bool:
        """Whether the rollout is done, aborted, undone or standing."""
        return self.state in ENDS or self.state == "standing"


class _DeviceTuple(NamedTuple):
    device: str
    outcome: str
    detail: str


class RolloutDevice(_DeviceTuple):
    """The result of a rollout for one device. It unpacks as `(device, outcome, detail)`.

    Attributes:
        device (str): The device's name.
        outcome (str): One of the outcomes in `rollouts.proto`.
        detail (str): Why the device is not good, if it is not.
        verdict: One of "good", "bad", "unknown", "waiting" and "overridden". It is not part of the tuple.
    """

    verdict: str = ""


def device_of(message: pb.RolloutDevice) -> RolloutDevice:
    device = RolloutDevice(message.device, message.outcome, message.detail)
    device.verdict = message.verdict
    return device


def rollout_of(message: pb.Rollout) -> Rollout:
    plan = message.plan
    chosen = message.plan.selection
    names = ("growth", "rate", "soak_ms", "deadline_ms", "max_failures_percent", "heard_again", "standing")
    settings = {name: getattr(plan, name) for name in (plan.WhichOneof("canary"), *names) if name}
    settings["mute_firmware"] = plan.mute_firmware
    settings["group"] = plan.group or None
    settings["priority"] = plan.priority if plan.HasField("priority") else None
    settings["selection"] = {
        "prefix": chosen.prefix, "labels": dict(chosen.labels), "where": list(chosen.where),
        "differs": chosen.differs, "silent_ms": chosen.silent_ms, "default_problems": chosen.default_problems,
    }  # fmt: skip
    counts = {outcome.value: 0 for outcome in Outcome} | {DELETED: 0} | dict(message.counts)
    return Rollout(
        message.namespace,
        message.name,
        message.state,
        message.reason or None,
        message.problem or None,
        message.total,
        message.stage,
        message.limit,
        counts,
        json.loads(plan.desired or "{}"),
        settings,
        message.created_ms,
        message.waits_for or None,
        verdicts_of(counts, message.state) | dict(message.verdicts),
        message.stands,
        message.recounted,
        message.waits_since_ms or None,
        list(message.awaited),
    )
