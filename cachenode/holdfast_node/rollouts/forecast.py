"""Examines all devices of a rollout before it is stored."""

from __future__ import annotations

from collections import Counter
from contextlib import aclosing
from typing import Final

from holdfast._shared.documents.document import Document
from holdfast._shared.documents.walk import SCAN_KEYS, visit_all
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import DeadlineError, InvalidError, Reason, error
from holdfast.keys import KeyRange
from holdfast.v1 import rollouts_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceSearch

from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.claims import overlap_error
from holdfast_node.rollouts.records import Record
from holdfast_node.rollouts.selecting import Selector
from holdfast_node.rollouts.surroundings import LookedUp
from holdfast_node.v1.rollout_search_pb2 import RolloutSearch

NAMED_MAX: Final = 3


async def forecast(
    record: Record, around: LookedUp, rivals: list[Change]
) -> tuple[Counter[str], Counter[int]]:
    """Counts the devices by outcome, and the waiting ones by rank.

    `rivals` are the active rollouts that may collide with this one. Raises INVALID if the rollout cannot
    start.
    """
    plan = record.plan
    for rival in rivals:
        if plan.standing and rival.plan.standing and _contains_or_is_within(plan, rival.plan):
            advice = f"to replace it, run `holdfast rollout abort {rival.name} -n {around.namespace}` first"
            raise invalid(
                "overlap",
                f"standing rollout {rival.name} already sets one of these fields for this group: {advice}",
            )
    selector = Selector(
        record, around, DeviceSearch(), RolloutSearch(is_forecast=True, has_rivals=bool(rivals))
    )
    counts, missing = selector.survey.tally.counts, selector.missing

    async def examine(places: KeyRange) -> None:
        async with aclosing(selector.read(places, lambda: SCAN_KEYS)) as steps:
            async for documents, _ in steps:
                for document in documents:
                    await _count(around.namespace, selector, rivals, document)

    try:
        await visit_all(selector.ranges(), examine)
    except DeadlineError:
        message = f"the deadline passed after {counts.total()} devices were examined: give it more time"
        raise error(Reason.DEADLINE, message) from None
    if missing:
        more = f", nor {len(missing) - NAMED_MAX} more of the list" * (len(missing) > NAMED_MAX)
        raise invalid("devices", f"there is no device {', '.join(map(repr, missing[:NAMED_MAX]))}{more}")
    if not counts and not plan.standing:
        advice = (
            f"check the namespace, and try the selection with `holdfast device list -n {around.namespace}`"
        )
        raise invalid("selection", f"matches no device: {advice}")
    return counts, selector.survey.tally.ranks


async def _count(namespace: str, selector: Selector, rivals: list[Change], document: Document) -> None:
    for rival in rivals:
        if rival.selects(document):
            path = selector.survey.fleet.change.shared_path(rival.values)
            raise overlap_error(namespace, rival.name, path or (), document.device)
    try:
        await selector.count(document)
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
