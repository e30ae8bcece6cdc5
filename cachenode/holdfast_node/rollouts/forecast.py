"""Examines all devices of a rollout before it is stored."""

from __future__ import annotations

from collections import Counter
from typing import Final

from holdfast._shared.documents.document import Document
from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import Outcome
from holdfast.errors import DeadlineError, InvalidError, Reason, error
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.fleet import Fleet, documents, overlap_error
from holdfast_node.rollouts.ranks import rank_of

NAMED_MAX: Final = 3


async def forecast(store: Store, fleet: Fleet, rivals: list[Change]) -> tuple[Counter[str], Counter[int]]:
    """Counts the devices by outcome, and the waiting ones by rank.

    `rivals` are the active rollouts that share a field with this one. Raises INVALID if the rollout cannot
    start.
    """
    plan, counts, by_rank, missing = fleet.change.plan, Counter[str](), Counter[int](), []
    for rival in rivals:
        if plan.standing and rival.plan.standing and _contains_or_is_within(plan, rival.plan):
            advice = f"to replace it, run `holdfast rollout abort {rival.name}` first"
            raise invalid(
                "overlap",
                f"standing rollout {rival.name} already sets one of these fields for this group: {advice}",
            )
    try:
        async for place, document in documents(store, plan):
            if document is None and plan.devices:
                missing.append(plan.devices[int.from_bytes(place)])
            elif document is not None and fleet.change.selects(document):
                counts[outcome := await _outcome(fleet, rivals, document)] += 1
                if outcome is Outcome.WAITING:
                    by_rank[rank_of(document, fleet.began_ms)] += 1
    except DeadlineError:
        message = f"the deadline passed after {counts.total()} devices were examined: give it more time"
        raise error(Reason.DEADLINE, message) from None
    if missing:
        more = f", nor {len(missing) - NAMED_MAX} more of the list" * (len(missing) > NAMED_MAX)
        raise invalid("devices", f"there is no device {', '.join(map(repr, missing[:NAMED_MAX]))}{more}")
    if not counts and not plan.standing:
        advice = "check the namespace, and try the selection with `holdfast device list`"
        raise invalid("selection", f"matches no device: {advice}")
    return counts, by_rank


async def _outcome(fleet: Fleet, rivals: list[Change], document: Document) -> Outcome:
    for rival in rivals:
        if rival.selects(document):
            raise overlap_error(rival.name, fleet.change.shared_path(rival.values) or (), document.device)
    try:
        return (await fleet.prospect(document)).outcome
    except InvalidError as exc:
        if exc.field == "overlap":
            raise
        message = f"{exc.message} (for device {document.device!r}, and perhaps others)"
        raise error(Reason.INVALID, message, field=exc.field) from None


def _contains_or_is_within(one: pb.RolloutPlan, other: pb.RolloutPlan) -> bool:
    """Returns whether all future members of either group are also in the other group."""
    return any(
        inner.prefix.startswith(outer.prefix) and dict(outer.labels).items() <= dict(inner.labels).items()
        for inner, outer in ((one.selection, other.selection), (other.selection, one.selection))
    )
