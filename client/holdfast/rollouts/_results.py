"""What the calls for rollouts return."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from holdfast._shared.rollouts import DELETED, ENDS, Outcome, verdicts_of
from holdfast.v1 import rollouts_pb2 as pb


@dataclass(frozen=True)
class Rollout:
    """A rollout, as its worker has last saved it.

    Attributes:
        state: running, paused, standing, done, aborting, aborted, undoing, undone, or planned (dry run).
        reason: why it has aborted by itself. None: it has not.
        problem: why it makes no progress: no worker runs it, or too few devices answer. None: it does.
        total: the devices that matched at its start.
        stage: the canary is stage 1.
        limit: how many devices may have the change in this stage.
        counts: the devices of `verdicts` in more detail, by the outcomes of rollouts.proto.
        desired: the patch. In a list, it is empty if it has more than 1 KiB.
        plan: its selection and its other settings, with the names of RolloutPlan in rollouts.proto.
        waits_for: what must happen before it continues. None: it has ended, or is planned.
        verdicts: how many devices are good, bad, unknown, waiting and overridden.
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

    @property
    def is_settled(self) -> bool:
        """Whether it is done, aborted, undone or standing."""
        return self.state in ENDS or self.state == "standing"


class _DeviceTuple(NamedTuple):
    device: str
    outcome: str
    detail: str


class RolloutDevice(_DeviceTuple):
    """A device, its outcome, and in `detail` why it is not good.

    Attributes:
        verdict: good, bad, unknown, waiting or overridden. It is not an item, as programs unpack three.
    """

    verdict: str = ""


def rollout_of(found: pb.Rollout) -> Rollout:
    plan, chosen = found.plan, found.plan.selection
    names = ("growth", "rate", "soak_ms", "deadline_ms", "max_failures_percent", "heard_again", "standing")
    settings = {name: getattr(plan, name) for name in (plan.WhichOneof("canary"), *names) if name}
    settings["selection"] = {
        "prefix": chosen.prefix, "labels": dict(chosen.labels), "where": list(chosen.where),
        "differs": chosen.differs, "silent_ms": chosen.silent_ms,
    }  # fmt: skip
    counts = {outcome.value: 0 for outcome in Outcome} | {DELETED: 0} | dict(found.counts)
    return Rollout(
        found.namespace, found.name, found.state, found.reason or None, found.problem or None, found.total,
        found.stage, found.limit, counts, json.loads(plan.desired or "{}"), settings, found.created_ms,
        found.waits_for or None, verdicts_of(counts, found.state) | dict(found.verdicts),
    )  # fmt: skip
