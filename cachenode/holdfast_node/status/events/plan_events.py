"""Describes a split, merge or move as an event."""

from __future__ import annotations

from typing import Final

from holdfast._shared.status.overview import word
from holdfast.v1.placement_pb2 import Plan

from holdfast_node.status.events import event_list as kinds
from holdfast_node.status.events.event_list import Event
from holdfast_node.status.events.event_store import NOTICE

_DONE: Final = {"split": "split", "merge": "merged", "move": "moved"}


def plan_event(plan: Plan, now_ms: int) -> tuple[Event, str]:
    """Builds the event for a plan that was cancelled or has changed the map.

    Also returns the text to use if the event is coalesced with others.
    """
    namespace, topic = plan.sources[0].namespace, word(plan, "kind")
    sources = " and ".join(str(source.group) for source in plan.sources)
    place = f"of {namespace}" if namespace else "(the placement group)"
    noun = "shards" if len(plan.sources) > 1 else "shard"
    shards = f"{noun} {sources} {place}"
    if plan.phase == Plan.PHASE_CANCELLED:
        text = f"plan {plan.id} to {topic} {shards} was cancelled: {plan.progress}"
        topic, summary = "cancelled", f"a plan for a shard {place} was cancelled"
    else:
        text = f"plan {plan.id} {_DONE[topic]} {shards} {_result(plan)}: {plan.reason}"
        summary = f"a plan {_DONE[topic]} shards {place}"
    # The times are those of the placement leader, whose clock may be ahead.
    began_ms, ended_ms = min(plan.created_ms or now_ms, now_ms), min(plan.ended_ms or now_ms, now_ms)
    state = kinds.ONGOING if plan.phase == Plan.PHASE_RETIRE else kinds.ENDED
    return Event(
        time_ms=began_ms, last_ms=ended_ms, state=state, kind=kinds.PLAN, topic=topic, severity=NOTICE,
        text=text, namespace=namespace, count=1,
    ), summary  # fmt: skip


def _result(plan: Plan) -> str:
    targets = " and ".join(str(target.group) for target in plan.targets)
    if plan.kind != Plan.KIND_MOVE:
        return f"into {targets}"
    nodes = ", ".join(str(replica.node) for replica in plan.targets[0].replicas)
    return f"to nodes {nodes}, as shard {targets}"
