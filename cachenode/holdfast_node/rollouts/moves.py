"""Takes back the defaults of the groups that a device has left.

A rollout never gives for another, because only its own job can tell when no such write is under way. But any
may take back for another. So the group that a device joins does both in one write, and the group that it has
left waits for that.
"""

from __future__ import annotations

import copy
from contextlib import suppress

from holdfast._shared.documents import layers, marks
from holdfast._shared.documents.confirmation import Confirmations
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Mark
from holdfast._shared.documents.patches import Json
from holdfast.errors import InvalidError

from holdfast_node.rollouts.change import Change, Draft
from holdfast_node.rollouts.surroundings import Surroundings
from holdfast_node.rollouts.verdicts import Judge


def _left_groups(document: Document, around: Surroundings) -> list[Change]:
    groups = (
        around.active(mark) for mark in document.record.marks[:] if mark.standing and not mark.withdrawn
    )
    return [each for each in groups if each is not None and not each.selects(document)]


def has_left_a_group(document: Document, around: Surroundings) -> bool:
    return bool(_left_groups(document, around))


def leave(document: Document, group: Change, step: int, around: Surroundings) -> bool:
    """Takes back a group's current and replaced defaults. Returns whether there were any."""
    desired, lifted = _lift(document, group, document.values("desired"), around, is_final=True)
    for mark in lifted:
        if mark.id == group.id:
            mark.step = step
    if document.patch("desired", desired, replace=True) and not any(mark.restored for mark in lifted):
        document.record_unsent()
    return bool(lifted)


def draft_of_move(document: Document, joined: Change, around: Surroundings, *, is_dry: bool) -> Draft | None:
    """Withdraws the groups that the device has left, and returns the draft of the one that it joins.

    With `is_dry` it changes nothing. Nor does it if the schema refuses the result, and it then returns None.
    """
    before, desired, draft = copy.deepcopy(document.record.marks[:]), document.values("desired"), None
    try:
        for group in reversed(_left_groups(document, around)):
            desired, _ = _lift(document, group, desired, around, is_final=False)
        with suppress(InvalidError):
            draft = joined.draft(document, desired)
    finally:
        for mark, earlier in zip(
            document.record.marks, before if is_dry or draft is None else (), strict=False
        ):
            mark.CopyFrom(earlier)
    return draft


def _lift(
    document: Document, group: Change, desired: Json, around: Surroundings, *, is_final: bool
) -> tuple[Json, list[Mark]]:
    """Returns the remaining desired values, and the marks that it has withdrawn."""
    replaced, own = around.replaced(document, group), marks.find(document, group.id)
    own = None if own is None or own.withdrawn else own
    if own is not None:
        run = around.bridge_run() if document.record.connection.run else 0
        if (owed_ms := Judge(group.plan, group.values, document, own, run).owed_ms()) is not None:
            own.owed_ms = owed_ms
        unconfirmed = Confirmations(document.record).unconfirmed(own)
        marks.add_unproven(own, {path: group.values[path] for path in unconfirmed})
    leaving = [mark for mark, _ in replaced] + ([] if own is None else [own])
    layers.merge_defaults(document, leaving)
    if own is not None:
        received_ms = own.fetched_ms if own.trial.unasked else own.trial.received_ms
        desired = group.lift(document, own, desired, own.step, is_final=is_final)
        if own.HasField("owed_ms"):  # the undo's trial must know whether the values were pushed
            own.trial.received_ms = received_ms
    for mark, change in reversed(replaced):
        if change is not None:
            with suppress(InvalidError):  # the schema requires the field, so its default stays
                desired = change.lift(document, mark, desired, mark.step, is_final=is_final)
    return desired, [mark for mark in leaving if mark.withdrawn]
