"""Determines a rollout's outcome for each device, and applies steps to their documents."""

from __future__ import annotations

from contextlib import suppress

from holdfast._shared.documents import marks, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import ACTIVE, RANK_MAX, Action, Outcome
from holdfast.errors import HoldfastError, InvalidError, Reason

from holdfast_node.rollouts import layers
from holdfast_node.rollouts.change import Change, Draft
from holdfast_node.rollouts.ranks import rank_of
from holdfast_node.rollouts.surroundings import Surroundings
from holdfast_node.rollouts.verdicts import Judge, Judgment


class Fleet:
    """Judges and writes a rollout's devices during one call.

    Methods raise HoldfastError, and Lacking if they need more of the surroundings.
    """

    def __init__(self, change: Change, state: str, began_ms: int, around: Surroundings) -> None:
        self.change, self.state, self.began_ms, self._around = change, state, began_ms, around
        self._is_active, self._is_undone = state in ACTIVE, state == "undone"

    def _is_outside_group(self, document: Document) -> bool:
        return self._is_active and self.change.plan.standing and not self.change.selects(document)

    def judgment(self, document: Document, *, must_prove: bool = False) -> Judgment | None:
        """Judges a device, or returns None if the rollout has nothing to do with it.

        With `must_prove`, a device that already reports the values is UNCHANGED even before it is written.
        """
        try:
            return self._judgment(document, must_prove=must_prove)
        except InvalidError as error:
            return Judgment(Outcome.REFUSED, error.message)
        except HoldfastError as error:
            if error.reason is not Reason.WRONG_TYPE:
                raise
            return None

    def _judgment(self, document: Document, *, must_prove: bool) -> Judgment | None:
        change = self.change
        mark = marks.find(document, change.id)
        if document.record.marks and self._is_outside_group(document):
            has_it = mark is not None and not mark.withdrawn
            if has_it or self._around.replaced(document, mark):
                return Judgment(Outcome.LEFT, "it has left the group, and is about to get its earlier values")
        if mark is not None and not mark.withdrawn:
            if self._is_undone:
                self._around.before_schema()
                change.restored(document, mark, document.values("desired"))  # raises if the undo is invalid
            return self._judge(document, mark)
        if mark is not None and mark.HasField("given_ms") and not self._is_active:
            return self._judge(document, mark)
        if not change.selects(document):  # it may have left a standing rollout
            judgment = self._judge(document, mark) if mark is not None and mark.restored else None
            return judgment if judgment and judgment.outcome in (Outcome.REVERTING, Outcome.KEPT) else None
        if self._is_active and (must_prove or self._around.has_schema or change.may_refuse(document)):
            judgment = self.prospect(document)
            if must_prove or judgment.outcome is Outcome.OVERRIDDEN:
                return judgment
        return Judgment(Outcome.WAITING)

    def prospect(self, document: Document) -> Judgment:
        """Judges a selected device that does not have the change yet. Raises the same errors as `draft`."""
        if not (draft := self.draft(document)).fields:
            return Judgment(Outcome.OVERRIDDEN, "it has values of its own")
        return Judgment(Outcome.UNCHANGED if draft.is_unchanged else Outcome.WAITING)

    def _judge(self, document: Document, mark: marks.Mark) -> Judgment | None:
        run = self._around.bridge_run() if document.record.connection.run else 0
        try:
            return Judge(self.change.plan, self.change.values, document, mark, run).judgment()
        except DAMAGE:
            return None

    def candidate(self, document: Document, rank_max: int) -> Judgment | None:
        """Returns the device's judgment if it is waiting or refused, and its rank is at most `rank_max`."""
        mark = marks.find(document, self.change.id)
        is_ranked = rank_max <= RANK_MAX
        if (mark and not mark.withdrawn) or (is_ranked and rank_of(document, self.began_ms) > rank_max):
            return None
        judgment = self.judgment(document, must_prove=is_ranked)
        return judgment if judgment and judgment.outcome in (Outcome.WAITING, Outcome.REFUSED) else None

    def draft(self, document: Document) -> Draft:
        """Returns what the change would do to a document.

        Raises INVALID if `Change.draft` does, or if an active rollout has a prior claim to a field.
        """
        for mark in document.record.marks:
            path = self.change.shared_path(marks.paths_of(mark))
            if path and mark.id != self.change.id and self._around.is_active(mark):
                raise overlap_error(mark.name, path, document.device)
        self._around.before_schema()
        draft = self.change.draft(document)
        if self.change.plan.standing and draft.fields:
            paths = [each.path for each in draft.fields]
            if older := self._around.older_group(document, paths):
                raise overlap_error(older.name, older.shared_path(paths) or (), document.device)
        return draft

    def act(self, document: Document, mark: marks.Mark | None, step: int, action: Action) -> bool:
        """Applies a step to a document that has this mark of the rollout. Returns whether it has changed."""
        change, has_it = self.change, mark is not None and not mark.withdrawn
        if action is Action.GIVE:
            if has_it or not change.selects(document) or not (draft := self.draft(document)).fields:
                return False
            change.give(document, draft, step)
            return True
        if action is Action.UNDO and self._is_outside_group(document):
            return self._leave_group(document, mark if has_it else None, step)
        is_unreceived = (
            mark is None or mark in marks.unfetched(document.record) or marks.may_have_missed(mark)
        )
        if action is Action.WITHDRAW and has_it and not is_unreceived:
            return False
        change.take_back(document, step)
        return True

    def _leave_group(self, document: Document, own: marks.Mark | None, step: int) -> bool:
        """Takes back a group's current and replaced defaults from a device that has left the group.

        Returns whether there were any.
        """
        replaced = self._around.replaced(document, own)
        leaving = [mark for mark, _ in replaced] + ([] if own is None else [own])
        layers.merge_defaults(document, leaving)
        desired = document.values("desired")
        if own is not None:
            desired = self.change.lift(document, own, desired, step)
        for mark, change in reversed(replaced):
            if change is not None:
                with suppress(InvalidError):  # the schema requires the field, so its default stays
                    desired = change.lift(document, mark, desired, mark.step)
        if document.patch("desired", desired, replace=True) and not any(mark.restored for mark in leaving):
            document.record_unsent()
        return any(mark.withdrawn for mark in leaving)


def overlap_error(other: str, path: patches.Path, device: str) -> HoldfastError:
    return invalid(
        "overlap",
        f"rollout {other} has not ended, and also sets {patches.where(path)} of device {device!r}:"
        f" wait for it, or run `holdfast rollout abort {other}`",
    )
