"""Determines a rollout's outcome for each device. It stores nothing: acting.py does."""

from __future__ import annotations

from typing import Final

from holdfast._shared.documents import marks, old_marks, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.groups import State
from holdfast._shared.documents.marks import Mark
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.rollouts import ACTIVE, RANK_MAX, Outcome, Vacancy
from holdfast.errors import HoldfastError, InvalidError, Reason

from holdfast_node.rollouts.candidates import draft_of_trial
from holdfast_node.rollouts.change import Change, Draft
from holdfast_node.rollouts.claims import check_claims
from holdfast_node.rollouts.members import Member, state_in
from holdfast_node.rollouts.ranks import rank_of
from holdfast_node.rollouts.surroundings import Surroundings
from holdfast_node.rollouts.verdicts import OVERRIDDEN, Judge, Judgment

_EXCUSABLE: Final = (
    Outcome.PENDING,
    Outcome.TRYING,
    Outcome.SILENT,
    Outcome.DIVERGED,
    Outcome.FAILED,
    Outcome.KEPT,
)
_TAKING_BACK: Final = ("aborting", "aborted", "undoing", "undone")
_UNDOING: Final = ("undoing", "undone")


class Fleet:
    """Judges a rollout's devices during one call, each under its `Document.groups`.

    A group's change is treated like any other while it is being tried. After that, `Member` takes over.
    Methods raise HoldfastError, and Lacking if they need more of the surroundings.
    """

    def __init__(
        self, change: Change, state: str, began_ms: int, around: Surroundings, *, has_stood: bool = False
    ) -> None:
        """`state` is the rollout's state, and `has_stood` the result of `has_passed`."""
        self.change = change
        self.state = state
        self.began_ms = began_ms
        self.around = around
        self._is_active = state in ACTIVE
        self._has_stood = has_stood

    def mark_in(self, document: Document) -> Mark | None:
        """Returns the rollout's mark. It first converts a document of 0.7.0, which may replace marks."""
        if document.record.marks and old_marks.is_due(document):
            old_marks.convert(document)
        return marks.find(document, self.change.id)

    def member(self, document: Document) -> Member | None:
        """Returns None for an ordinary rollout, and while a group's change is being tried."""
        if not self.change.plan.standing:
            return None
        state = state_in(document.groups.by_change.get(self.change.id), self.change, self.state)
        if state is State.TRYING:
            return None
        return Member(self.change, state, document, self.around, self.trial)

    def judgment(self, document: Document, *, must_prove: bool = False) -> Judgment | None:
        """Judges a device, or returns None if the rollout has nothing to do with it.

        With `must_prove`, a device that already reports the values is UNCHANGED even before it is written.
        """
        try:
            member = self.member(document)
            if member is None:
                judgment = self._judgment(document, must_prove=must_prove)
            else:
                judgment = member.judgment(self.began_ms, has_stood=self._has_stood)
        except InvalidError as error:
            return Judgment(Outcome.REFUSED, error.message)
        except HoldfastError as error:
            if error.reason is not Reason.WRONG_TYPE:
                raise
            return None
        return judgment and self._in_this_state(judgment, document)

    def _in_this_state(self, judgment: Judgment, document: Document) -> Judgment:
        """Returns what a judgment means for the rollout as it is now, and for its worker."""
        outcome = judgment.outcome
        mark = marks.find(document, self.change.id)
        if mark is not None and mark.excused and outcome in _EXCUSABLE and self.state not in _TAKING_BACK:
            return Judgment(Outcome.EXCUSED, f"it is excused, although {judgment.detail}")
        if outcome not in (Outcome.SILENT, Outcome.DIVERGED):
            return judgment
        is_undone = self.state in _UNDOING and (mark is None or mark.withdrawn)
        if self.state in _UNDOING and not is_undone:  # all that matters is that it still has the change
            return judgment._replace(outcome=Outcome.TRYING)
        if document.groups.is_adopted:
            return judgment
        # Until the upgrade is finalized, the worker may not know these outcomes, so it is made to wait.
        if is_undone:
            return judgment._replace(outcome=Outcome.KEPT)
        return judgment._replace(outcome=Outcome.TRYING)

    def _judgment(self, document: Document, *, must_prove: bool) -> Judgment | None:
        change = self.change
        mark = self.mark_in(document)
        if mark is not None and is_served(mark):
            if self.state == "undone":
                change.restored(document, mark, self.around.conditions)  # raises if the undo is invalid
            return self.trial(document, mark)
        if mark is not None and mark.HasField("given_ms") and not self._is_active:
            return self.trial(document, mark)
        if not change.selects(document):
            return None
        if self._is_active and (must_prove or self._may_refuse(document)):
            judgment = self.prospect(document)
            if must_prove or judgment.outcome is Outcome.OVERRIDDEN:
                return judgment
        return Judgment(Outcome.WAITING)

    def _may_refuse(self, document: Document) -> bool:
        return self.change.plan.standing or self.around.has_schema or self.change.may_refuse(document)

    def prospect(self, document: Document) -> Judgment:
        """Judges a selected device that does not have the change yet.

        Raises INVALID if the change does not fit, or if an active rollout has a prior claim to a field.
        """
        member = self.member(document)
        if member:
            return member.prospect()
        if not self._may_refuse(document) and self.change.is_unreported(document):
            return Judgment(Outcome.WAITING)
        draft = self.draft(document)
        if not draft.fields:
            return OVERRIDDEN
        is_partial = len(draft.fields) < len(self.change.values)
        outcome = Outcome.UNCHANGED if draft.is_unchanged else Outcome.WAITING
        return Judgment(outcome, is_partial=is_partial)

    def trial(self, document: Document, mark: Mark) -> Judgment | None:
        """Judges a device by its mark alone. Returns None if the document is damaged."""
        run = self.around.bridge_run() if document.record.connection.run else 0
        values = self.change.values
        try:
            is_trying_group = mark.group and not mark.withdrawn
            if is_trying_group and None in values.values():  # a removal may uncover a lower default
                desired = document.values("desired")
                values = {at: patches.at(desired, at) if it is None else it for at, it in values.items()}
            return Judge(self.change.plan, self.state, values, document, mark, run).judgment()
        except DAMAGE:
            return None

    def candidate(self, document: Document, rank_max: int) -> Judgment | None:
        """Returns the device's judgment if it is waiting or refused, and its rank is at most `rank_max`."""
        mark = self.mark_in(document)
        is_ranked = rank_max <= RANK_MAX
        has_change = mark is not None and is_served(mark)
        if has_change or (is_ranked and rank_of(document, self.began_ms) > rank_max):
            return None
        judgment = self.judgment(document, must_prove=is_ranked)
        if judgment is None:
            return None
        if is_ranked and rank_of(document, self.began_ms, judgment.is_partial) > rank_max:
            return None
        if judgment.outcome in (Outcome.WAITING, Outcome.REFUSED):
            return judgment
        return None

    def vacancy(self, document: Document) -> Vacancy | None:
        """Returns why a device holds a slot in a stage but not the change, if it does."""
        mark = self.mark_in(document)
        if mark is None or not mark.HasField("given_ms"):
            return None
        was_sent = mark.unchanged or mark.restored_ms or mark.HasField("fetched_ms")
        if not (was_sent or marks.paths_of(mark)):
            return Vacancy.VACANT
        is_unharmed = (mark.has_run or mark.unchanged) and not (mark.trial.grave or mark.trial.signs_ms)
        if not (mark.group and is_unharmed):
            return None
        judgment = self.trial(document, mark)
        if judgment and judgment.outcome is Outcome.OVERRIDDEN:
            return Vacancy.SPENT
        return None

    def draft(self, document: Document) -> Draft:
        """Returns what the change would do to a device. Raises INVALID as `prospect` does."""
        if self.change.plan.standing:
            rule = document.groups.by_change[self.change.id]
            return draft_of_trial(self.change, rule, document, self.around.conditions)
        check_claims(self.change, document, self.around)
        return self.change.draft(document, self.around.conditions)


def is_served(mark: Mark) -> bool:
    """A member that has lost a candidate and its slot may try it later, as no own value is at stake."""
    if mark.withdrawn:
        return False
    return not mark.group or mark.HasField("given_ms") or bool(marks.paths_of(mark))
