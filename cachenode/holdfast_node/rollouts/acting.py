"""Applies the action of a rollout's step to one document. `Fleet` judges the device for it."""

from __future__ import annotations

from holdfast._shared.documents import marks, trials
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Mark
from holdfast._shared.rollouts import Action, Outcome

from holdfast_node.rollouts.fleet import Fleet, is_served
from holdfast_node.rollouts.members import Member


def act(fleet: Fleet, document: Document, step: int, action: Action) -> bool:
    """Returns whether the document has changed. Raises HoldfastError or Lacking."""
    mark = fleet.mark_in(document)
    member = fleet.member(document)
    if member is not None:
        return _act_on_member(fleet, member, step, action)
    if action is Action.GIVE:
        return _give(fleet, document, mark, step)
    if action is Action.REFILL:
        return mark is not None and _refill(fleet, document, mark, step)
    if fleet.change.plan.standing:  # only its rule can take it back
        return False
    if action is Action.WITHDRAW and mark is not None and _keeps_after_abort(fleet, document, mark):
        return False
    fleet.change.take_back(document, step, fleet.around.conditions)
    return True


def _give(fleet: Fleet, document: Document, mark: Mark | None, step: int) -> bool:
    change = fleet.change
    if not change.selects(document) or (mark is not None and is_served(mark)):
        return False
    draft = fleet.draft(document)
    if not draft.fields:
        return False
    group = ""
    if change.plan.standing:
        group = document.groups.by_change[change.id].name
    change.give(document, draft, step, group)
    return True


def _refill(fleet: Fleet, document: Document, mark: Mark, step: int) -> bool:
    if not fleet.vacancy(document):
        return False
    mark.step = step
    mark.ClearField("given_ms")
    return True


def _keeps_after_abort(fleet: Fleet, document: Document, mark: Mark) -> bool:
    if mark.withdrawn or marks.is_new(mark):
        return False
    if not marks.may_have_missed(mark):
        return True
    judgment = fleet.trial(document, mark)
    return judgment is not None and judgment.outcome is Outcome.FAILED


def _act_on_member(fleet: Fleet, member: Member, step: int, action: Action) -> bool:
    """The rule alone decides its settings, so a step only stores what its next write or sync would."""
    has_changed = _rewrite(member)
    if action is not Action.WITHDRAW:
        return has_changed
    if member.mark is None:
        fleet.change.block(member.document, step, fleet.around.conditions, member.group)
    else:
        member.mark.step = step
    return True


def _rewrite(member: Member) -> bool:
    """Stores the composed settings. Returns whether they, their sources or the trial record have changed."""
    document = member.document
    settings = member.settings
    mark = member.mark
    composition = member.composition()
    if composition is None:
        return False
    document.must_be_stored = False  # a document of 0.7.0 is not written only to convert it
    if mark is not None and marks.may_have_missed(mark) and member.loses_trial():  # `store` does the others
        trials.withdraw(document, mark, settings.before, composition.desired)
    return settings.store(composition) or document.must_be_stored
