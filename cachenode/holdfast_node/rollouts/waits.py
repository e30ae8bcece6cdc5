"""Says in words what a rollout is waiting for."""

from __future__ import annotations

from collections import Counter
from typing import Final

from holdfast._shared.text import count_text, printable, span_text, time_text
from holdfast.v1 import rollouts_pb2 as pb

NAME_CHARS_MAX: Final = 80
_WRITTEN: Final = ("pending", "trying", "silent", "succeeded", "failed", "kept", "overridden")


def awaited(rollout: pb.Rollout) -> str:
    """Returns Rollout.waits_for, which is "" if the rollout has ended or was not started."""
    if rollout.state == "running" and rollout.stands:
        devices = count_text(rollout.counts.get("waiting", 0), "device")
        return f"the worker to rewrite {devices}. Every sync already gets the values"
    if rollout.state == "running":
        return _awaited_in_stage(rollout) + since_and_for_whom(rollout)
    reverting = rollout.counts.get("reverting", 0)
    if rollout.state == "undoing" and reverting:
        limit = span_text(rollout.plan.deadline_ms)
        devices = count_text(reverting, "device")
        return f"{devices} to report the earlier values within {limit}, and keep them"
    return {
        "paused": f"`holdfast rollout resume {rollout.name} -n {rollout.namespace}`",
        "aborting": "the worker to take the change back from the devices that have not fetched it",
        "undoing": "the worker to restore the earlier values",
    }.get(rollout.state, "")


def since_and_for_whom(rollout: pb.Rollout) -> str:
    """Returns a sentence to append that names the devices which hold up the stage, or "" if none do."""
    if not rollout.waits_since_ms:
        return ""
    text = f". Stage {rollout.stage} has waited since {time_text(rollout.waits_since_ms)}"
    if not rollout.awaited:
        return text
    names = ", ".join(printable(name[:NAME_CHARS_MAX]) for name in rollout.awaited)
    return f"{text} for devices such as {names}"


def _awaited_in_stage(rollout: pb.Rollout) -> str:
    counts = Counter(dict(rollout.counts))
    plan = rollout.plan
    written = sum(counts[each] for each in _WRITTEN)
    unwritten = min(counts["waiting"], rollout.limit - written)
    parts = []
    if unwritten > 0 and not rollout.waits_since_ms:
        parts.append(f"the worker to write {count_text(unwritten, 'device')}")
    if counts["pending"]:
        parts.append(f"{count_text(counts['pending'], 'device')} to come online and fetch the change")
    if counts["trying"]:
        parts.append(f"{count_text(counts['trying'], 'device')} to {_trial_text(plan)}")
    if counts["silent"]:
        parts.append(f"{count_text(counts['silent'], 'device')} to be heard after the soak time")
    return "; ".join(parts) or "the worker's next count"


def _trial_text(plan: pb.RolloutPlan) -> str:
    text = f"report it within {span_text(plan.deadline_ms)}"
    if plan.soak_ms:
        text += f" and keep it for {span_text(plan.soak_ms)}"
    if plan.heard_again:
        text += ", and then to be heard again"
    return text
