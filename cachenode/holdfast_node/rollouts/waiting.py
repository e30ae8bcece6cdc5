"""Says what a rollout waits for."""

from __future__ import annotations

from collections import Counter

from holdfast._shared.text import count_text, span_text
from holdfast.v1 import rollouts_pb2 as pb


def awaited(found: pb.Rollout) -> str:
    """What must happen before the rollout goes on. Empty: it has ended, or was not started."""
    if found.state == "running":
        return _awaited_in_stage(found)
    return {
        "paused": f"`holdfast rollout resume {found.name} -n {found.namespace}`",
        "standing": "devices that join or leave the group",
        "aborting": "the worker to take the change back from the devices that have not fetched it",
        "undoing": "the worker to restore the earlier values",
    }.get(found.state, "")


def _awaited_in_stage(found: pb.Rollout) -> str:
    counts, plan = Counter(dict(found.counts)), found.plan
    written = sum(counts[each] for each in ("pending", "trying", "succeeded", "failed", "overridden"))
    parts = []
    if unwritten := max(0, min(counts["waiting"], found.limit - written)):
        parts.append(f"the worker to write {count_text(unwritten, 'device')}")
    if counts["pending"]:
        parts.append(f"{count_text(counts['pending'], 'device')} to come online and fetch the change")
    if counts["trying"]:
        parts.append(
            f"{count_text(counts['trying'], 'device')} to report it within {span_text(plan.deadline_ms)}"
            + (f" and keep it for {span_text(plan.soak_ms)}" if plan.soak_ms else "")
            + (", and then to be heard again" if plan.heard_again else "")
        )
    return "; ".join(parts) or "the worker's next count"
