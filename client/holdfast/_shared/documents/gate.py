"""Refuses the writes that need groups, until a namespace's standing rollouts of 0.7.0 have become rules.

Those are the writes that would change a device's groups, or who decides a field for which it has a default.

Invariant: every other write leaves a document that 0.7.0 understands, so that the nodes can be rolled back.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from holdfast._shared.documents import old_marks, patches, rows
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.groups import GroupRule, Groups
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.retry import UPGRADE
from holdfast.errors import HoldfastError, Reason, error

FIELD: Final = UPGRADE
RETRY_AFTER_MS: Final = 500


def not_finalized(namespace: str, what: str = "this call needs groups") -> HoldfastError:
    """Returns the error for a call that must wait for the rules of its namespace."""
    message = (
        f"{what}, and the standing rollouts of namespace {namespace} are not groups yet: upgrade all"
        " nodes, run `holdfast cluster upgrade --finalize`, and try again"
    )
    return error(Reason.BUSY, message, field=FIELD, retry_after_ms=RETRY_AFTER_MS)


def guarded[T](document: Document, inputs: Inputs, apply: Callable[[], T], *, is_step: bool) -> T:
    """Applies a write of settings or labels in a namespace without rules, or raises BUSY.

    An undo may uncover a default, so `is_step` lets a device gain one.
    """
    namespace = inputs.store.namespace
    before = _membership(document)
    loan = _loan_of(document, inputs)
    result = apply()
    if loan is not None:
        defaults = loan.defaults()
        is_same = loan.lent.items() <= defaults.items() if is_step else loan.lent == defaults
        if not (is_same and loan.give_back()):
            raise not_finalized(namespace, "the write would replace or uncover a default")
    after = _membership(document)
    if after != before:
        groups = inputs.store.old_groups()
        if _groups_of(document, groups, before) != _groups_of(document, groups, after):
            raise not_finalized(namespace, "the device would join or leave a group")
    return result


def _loan_of(document: Document, inputs: Inputs) -> old_marks.Loan | None:
    if not old_marks.has_any(document.record):
        return None
    try:
        return old_marks.Loan(document, has_bridge=inputs.rules.keeps_versions)
    except DAMAGE:
        raise document.foreign() from None


def _membership(document: Document) -> str | None:
    """Returns the labels by which groups select a device, or None if it is in no group whatever they are."""
    record = document.record
    is_member = (record.desired.json or record.labels.json) and not rows.is_deleted(record)
    if not is_member:
        return None
    return record.labels.json or "{}"


def _groups_of(document: Document, groups: Groups, labels: str | None) -> list[GroupRule]:
    if labels and groups.rules:
        return groups.of_device(document.device, patches.loads(labels))
    return []
