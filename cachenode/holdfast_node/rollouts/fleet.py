"""Determines a rollout's outcome for each device, and applies steps to their documents."""

from __future__ import annotations

from contextlib import suppress

from holdfast._shared.documents import layers, marks
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Mark
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.rollouts import ACTIVE, RANK_MAX, Action, Outcome, Vacancy
from holdfast.errors import HoldfastError, InvalidError, Reason

from holdfast_node.rollouts import moves
from holdfast_node.rollouts.change import Change, Draft
from holdfast_node.rollouts.claims import Claims
from holdfast_node.rollouts.ranks import rank_of
from holdfast_node.rollouts.surroundings import Surroundings
from holdfast_node.rollouts.verdicts import Judge, Judgment, has_lost


class Fleet:
    """Judges and writes a rollout's devices during one call.

    Methods raise HoldfastError, and Lacking if they need more of the surroundings.
    """

    def __init__(self, change: Change, state: str, began_ms: int, around: Surroundings) -> None:
        """`state` is the rollout's `Record.phase`."""
        self.change, self.state, self.began_ms, self._around = change, state, began_ms, around
        self._is_active, self._claims = state in ACTIVE, Claims(change, around)

    def _is_outside_group(self, document: Document) -> bool:
        return self._is_active and self.change.plan.standing and not self.change.selects(document)

    # ---- judging ----

    def judgment(self, document: Document, *, must_prove: bool = False) -> Judgment | None:
        """Judges a device, or returns None if the rollout has nothing to do with it.

        With `must_prove`, a device that already reports the values is UNCHANGED even before it is written.
        """
        try:
            judgment = self._judgment(document, must_prove=must_prove)
        except InvalidError as error:
            judgment = Judgment(Outcome.REFUSED, error.message)
        except HoldfastError as error:
            if error.reason is not Reason.WRONG_TYPE:
                raise
            return None
        is_unserved = judgment and judgment.outcome is Outcome.REFUSED and self._is_active
        return self._trial_or(document, judgment) if is_unserved else judgment

    def judgment_after_step(self, document: Document) -> Judgment | None:
        judgment = self.judgment(document)
        is_unserved = judgment and judgment.outcome in (Outcome.LEFT, Outcome.WAITING)
        return self._trial_or(document, judgment) if is_unserved else judgment

    def _trial_or(self, document: Document, judgment: Judgment | None) -> Judgment | None:
        """A device that cannot be served is still on trial, if it was before."""
        trial = self._judge(document, mark) if (mark := marks.find(document, self.change.id)) else None
        return trial if trial and trial.outcome in (Outcome.TRYING, Outcome.FAILED) else judgment

    def _judgment(self, document: Document, *, must_prove: bool) -> Judgment | None:
        change = self.change
        mark = marks.find(document, change.id)
        if document.record.marks and self._is_outside_group(document):
            has_it = mark is not None and not mark.withdrawn
            if has_it or self._around.replaced(document, change):
                return self._of_leaver(document, mark if has_it else None)
        if mark is not None and not mark.withdrawn:
            return self._of_holder(document, mark)
        if mark is not None and mark.HasField("given_ms") and not self._is_active:
            return self._judge(document, mark)
        if not change.selects(document):
            return None if mark is None else self._of_former_member(document, mark)
        if self._is_active and (must_prove or self._around.has_schema or change.may_refuse(document)):
            judgment = self.prospect(document)
            if must_prove or judgment.outcome is Outcome.OVERRIDDEN:
                return judgment
        return Judgment(Outcome.WAITING)

    def _of_leaver(self, document: Document, mark: Mark | None) -> Judgment:
        try:
            if mark is not None and self._around.has_schema:
                self._around.before_schema()
                self.change.restored(document, mark, document.values("desired"))
        except InvalidError as error:
            return Judgment(
                Outcome.LEFT, f"it has left the group, but cannot lose its defaults: {error.message}"
            )
        return Judgment(Outcome.LEFT, "it has left the group, and is about to get its earlier values")

    def _of_former_member(self, document: Document, mark: Mark) -> Judgment | None:
        """Judges a device that has left a group, as long as it has yet to answer."""
        is_open = mark.restored or mark.HasField("owed_ms") or mark.has_refused
        judgment = self._judge(document, mark) if is_open else None
        return judgment if judgment and judgment.outcome not in (Outcome.UNDONE, Outcome.OVERRIDDEN) else None

    def _of_holder(self, document: Document, mark: Mark) -> Judgment | None:
        """Judges a device whose mark is not withdrawn."""
        if self.state == "undone":
            self._around.before_schema()
            self.change.restored(document, mark, document.values("desired"))  # raises if the undo is invalid
        if self.state == "aborting" and _has_unsent(document, mark):
            return Judgment(Outcome.PENDING, "it has not received all of the change")
        has_turn = self.state == "standing" or (self.state == "running" and mark.HasField("given_ms"))
        if has_turn and (paths := self._lacking(document, mark)):
            self._around.before_schema()
            with suppress(InvalidError):
                self.change.completed(document, mark, paths)
                return Judgment(Outcome.WAITING)
        return self._judge(document, mark)

    def prospect(self, document: Document) -> Judgment:
        """Judges a selected device that does not have the change yet. Raises the same errors as `draft`.

        Once the stages are over, a device with values of its own is written too, so that it has the defaults
        when it needs them.
        """
        if (draft := self.draft(document)).fields:
            is_partial = len(draft.fields) < len(self.change.values)
            return Judgment(
                Outcome.UNCHANGED if draft.is_unchanged else Outcome.WAITING, is_partial=is_partial
            )
        if self._only_covers(document, draft):
            return Judgment(Outcome.WAITING)
        return Judgment(Outcome.OVERRIDDEN, "it has values of its own")

    def _judge(self, document: Document, mark: Mark) -> Judgment | None:
        run = self._around.bridge_run() if document.record.connection.run else 0
        try:
            return Judge(self.change.plan, self.change.values, document, mark, run).judgment(self.state)
        except DAMAGE:
            return None

    def candidate(self, document: Document, rank_max: int) -> Judgment | None:
        """Returns the device's judgment if it is waiting or refused, and its rank is at most `rank_max`."""
        mark = marks.find(document, self.change.id)
        is_ranked = rank_max <= RANK_MAX
        has_place = mark is not None and (not mark.withdrawn or self._keeps_place(mark))
        if has_place or (is_ranked and rank_of(document, self.began_ms) > rank_max):
            return None
        judgment = self.judgment(document, must_prove=is_ranked)
        if judgment is None or (
            is_ranked and rank_of(document, self.began_ms, judgment.is_partial) > rank_max
        ):
            return None
        return judgment if judgment.outcome in (Outcome.WAITING, Outcome.REFUSED) else None

    def _keeps_place(self, mark: Mark) -> bool:
        """Returns whether a device that returns to the group needs no new place in a stage."""
        return self.state == "running" and mark.standing and mark.HasField("given_ms")

    def vacancy(self, document: Document) -> Vacancy | None:
        """Returns why a device holds a place in a stage but not the change, if it does."""
        if (mark := marks.find(document, self.change.id)) is None or not mark.HasField("given_ms"):
            return None
        if _has_missed(mark):
            return Vacancy.VACANT
        if not self._keeps_place(mark):
            return None
        outcome = judgment.outcome if (judgment := self.judgment(document, must_prove=True)) else None
        is_back = mark.withdrawn and self.change.selects(document) and outcome is not Outcome.REFUSED
        if is_back or outcome is Outcome.WAITING:
            return Vacancy.VACANT
        is_unharmed = has_lost(mark) and not (mark.unproven or mark.trial.grave or mark.trial.signs_ms)
        is_judged = outcome in (None, Outcome.OVERRIDDEN, Outcome.KEPT, Outcome.REFUSED)
        return Vacancy.SPENT if is_unharmed and is_judged and not mark.HasField("owed_ms") else None

    # ---- other rollouts ----

    def draft(self, document: Document) -> Draft:
        """Returns what the change would do to a document.

        Raises INVALID if `Change.draft` does, or if an active rollout has a prior claim to a field.
        """
        self._claims.check_marks(document)
        self._around.before_schema()
        try:
            draft = self.change.draft(document)
        except InvalidError:  # the schema may only refuse the defaults of both groups together
            if not (moved := self._draft_of_move(document, is_dry=True)):
                raise
            draft = moved
        if self.change.plan.standing and draft.fields:
            self._claims.check_older_groups(document, [each.path for each in draft.fields])
        return draft

    def _is_moving(self, document: Document) -> bool:
        return self.change.plan.standing and moves.has_left_a_group(document, self._around)

    def _draft_of_move(self, document: Document, *, is_dry: bool) -> Draft | None:
        if not self._is_moving(document):
            return None
        return moves.draft_of_move(document, self.change, self._around, is_dry=is_dry)

    def _only_covers(self, document: Document, draft: Draft) -> bool:
        """Returns whether a device that takes no default gets them all the same, for a later reset."""
        has_room = self.state == "standing" and layers.has_room(document, self.change.mark_bytes)
        return has_room and bool(self._covered(document, draft))

    def _covered(self, document: Document, draft: Draft) -> list[Path]:
        given = [each.path for each in draft.fields]
        is_group = self.change.plan.standing
        return self._claims.unclaimed(
            document, [path for path in self.change.values if is_group and path not in given]
        )

    def _lacking(self, document: Document, mark: Mark) -> list[Path]:
        return self._claims.unclaimed(document, self.change.lacking(mark))

    def _awaits_other_group(self, document: Document) -> bool:
        """Returns whether another group is about to serve the device, and so to complete its move."""
        for change, phase in self._around.groups_of(document):
            mark = marks.find(document, change.id)
            if phase == "standing" and change.id != self.change.id and (mark is None or mark.withdrawn):
                judgment = Fleet(change, phase, 0, self._around).judgment(document)
                if judgment and judgment.outcome is Outcome.WAITING:
                    return True
        return False

    # ---- writing ----

    def act(self, document: Document, mark: Mark | None, step: int, action: Action) -> bool:
        """Applies a step to a document that has this mark of the rollout. Returns whether it has changed."""
        change, has_it = self.change, mark is not None and not mark.withdrawn
        if action is Action.REFILL:
            return mark is not None and self._refill(document, mark, step)
        if action is Action.GIVE:
            return self._give(document, mark, step)
        if action is Action.UNDO and self._is_outside_group(document):
            if self._awaits_other_group(document):
                return False
            return moves.leave(document, change, step, self._around)
        if action is Action.WITHDRAW and mark is not None and has_it and not marks.is_new(mark):
            return self._withdraw_fetched(document, mark, step)
        change.take_back(document, step)
        return True

    def _withdraw_fetched(self, document: Document, mark: Mark, step: int) -> bool:
        """Takes back what a device may not have received although it has fetched something."""
        outcome = judgment.outcome if (judgment := self._judge(document, mark)) else None
        if marks.may_have_missed(mark) and outcome is not Outcome.FAILED:
            self.change.take_back(document, step)
            return True
        is_suspect = mark.knows_unsets and outcome in (Outcome.TRYING, Outcome.FAILED)
        if has_changed := _has_unsent(document, mark) or is_suspect > mark.is_suspect:
            self.change.withdraw_unsent(document, mark, step)
            mark.is_suspect |= is_suspect
        return has_changed

    def _refill(self, document: Document, mark: Mark, step: int) -> bool:
        if not (vacancy := self.vacancy(document)):
            return False
        if vacancy == Vacancy.VACANT and not _has_missed(mark):
            return self._give(document, mark, step, has_place=True)
        if mark.standing and not mark.withdrawn and (marks.is_new(mark) or not marks.paths_of(mark)):
            self.change.take_back(document, step)  # it may get the defaults again, in another turn
        mark.step, mark.covered = step, ""
        mark.ClearField("given_ms")
        return True

    def _give(self, document: Document, mark: Mark | None, step: int, *, has_place: bool = False) -> bool:
        change = self.change
        if not change.selects(document):
            return False
        if mark is not None and not mark.withdrawn:
            if paths := self._lacking(document, mark):
                change.completed(document, mark, paths).store(document)
                mark.step, mark.knows_unsets = step, True
            return bool(paths)
        draft = self.draft(document)
        if not (draft.fields or has_place or self._only_covers(document, draft)):
            return False
        if draft.is_move or (self._is_moving(document) and not self._awaits_other_group(document)):
            draft = self._draft_of_move(document, is_dry=False) or draft
        change.give(document, draft, step, self._covered(document, draft))
        if has_place and draft.fields and draft.is_unchanged:  # its report must not spare it the soak time
            given = document.record.marks[-1]
            given.unchanged, given.fetched_ms, given.answered = False, given.given_ms, True
        return True


def _has_missed(mark: Mark) -> bool:
    """Returns whether a device has lost the change, or a default, before it has fetched any."""
    was_sent = mark.unchanged or mark.restored_ms or mark.HasField("fetched_ms") or mark.HasField("owed_ms")
    return not was_sent and (has_lost(mark) or not marks.paths_of(mark))


def _has_unsent(document: Document, mark: Mark) -> bool:
    return bool(mark.covered or marks.awaited_paths(document.record, mark))
