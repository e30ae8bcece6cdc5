"""Judges and rewrites the members of a group whose change is no longer being tried.

The rule alone decides their settings then, so a step only stores what their next write or sync would. Most
members have no trial record. They are judged by their present report, and no stage depends on that.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from holdfast._shared.documents import marks, patches, trials
from holdfast._shared.documents.confirmation import SHOWN_CHARS_MAX, Confirmations
from holdfast._shared.documents.document import HEARD_EVERY_MS, Document
from holdfast._shared.documents.fitting import SMALL_CHARS
from holdfast._shared.documents.groups import GroupRule, State
from holdfast._shared.documents.marks import Mark
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.settings import Composition, Settings
from holdfast._shared.rollouts import Action, Outcome

from holdfast_node.rollouts.candidates import check_fit
from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.surroundings import Surroundings
from holdfast_node.rollouts.verdicts import OVERRIDDEN, Judgment

_NOT_REWRITTEN: Final = Judgment(
    Outcome.WAITING, "it is not rewritten yet, but its next sync obeys the group"
)


class Member:
    """One device of a rollout whose change stands, is aborted or is undone. Methods raise Lacking."""

    def __init__(
        self, change: Change, state: State, document: Document, around: Surroundings,
        judge: Callable[[Document, Mark], Judgment | None],
    ) -> None:  # fmt: skip
        """`judge` gives the outcome of a trial."""
        self._change, self._state, self._document, self._around = change, state, document, around
        self._judge, self._settings = judge, Settings(document, around.conditions)
        self._rule = document.groups.by_change.get(change.id)
        self._group = self._rule.name if self._rule else change.plan.group
        self._mark = marks.find(document, change.id)

    # ---- writing ----

    def act(self, step: int, action: Action) -> bool:
        """Stores the composed settings. Returns whether the document has changed."""
        has_changed = self._store(self._composition())
        if action is not Action.WITHDRAW:
            return has_changed
        if self._mark is None:
            self._change.block(self._document, step, self._around.conditions, self._group)
        else:
            self._mark.step = step
        return True

    def _composition(self) -> Composition | None:
        """Returns the composed settings, or None if they are sure to be the stored ones."""
        settings = self._settings
        if self._loses_trial():
            candidates = trials.candidates(self._document)
            candidates.pop(self._change.id, None)
            return settings.compose(settings.own, candidates=candidates)
        return None if settings.are_current else settings.compose(settings.own)

    def _loses_trial(self) -> bool:
        """An abort also takes back what a bridge has pushed, if nothing shows that it has arrived."""
        mark = self._mark
        if mark is None or mark.withdrawn or self._rule is None or self._state is State.STANDING:
            return False
        if self._state is State.UNDONE or marks.is_new(mark):
            return True
        trial = self._judge(self._document, mark) if marks.may_have_missed(mark) else None
        return trial is not None and trial.outcome is not Outcome.FAILED

    def _store(self, composition: Composition | None) -> bool:
        """Returns whether that has changed the settings, their sources or the trial record."""
        document, settings, mark = self._document, self._settings, self._mark
        if composition is None:
            return False
        document.must_be_stored = False  # a document of 0.7.0 is not written only to convert it
        if (
            mark is not None and marks.may_have_missed(mark) and self._loses_trial()
        ):  # `store` does the others
            trials.withdraw(document, mark, settings.before, composition.desired)
        return settings.store(composition) or document.must_be_stored

    # ---- judging ----

    def prospect(self) -> Judgment:
        """Judges a member before the change is stored. Raises INVALID if it does not fit."""
        settings, rule = self._settings, self._rule
        size = len(self._document.record.desired.json) + (rule.size if rule else 0)
        if rule is not None and (self._around.has_schema or size > SMALL_CHARS):
            check_fit(self._change, rule, settings, settings.compose(settings.own), self._around.conditions)
        return _NOT_REWRITTEN

    def judgment(self, began_ms: int, *, has_stood: bool) -> Judgment | None:
        """Returns None if the rollout has nothing to do with the device."""
        composition = self._composition()
        if composition is not None and (self._loses_trial() or not self._is_stored(composition)):
            return _NOT_REWRITTEN
        withheld = composition.withheld(self._group) if composition else ""
        mark = self._mark if self._mark is not None and self._mark.HasField("given_ms") else None
        is_selected = self._change.selects(self._document)
        if self._state is State.STANDING:
            trial = self._of_trial(mark) if mark else None
            return trial or (self._of_change(withheld) if is_selected else None)
        if mark is not None and (marks.restored_of(mark) or not (has_stood and is_selected)):
            return self._judge(self._document, mark)
        if not is_selected:
            return None
        if self._state is State.ABORTED or not has_stood:
            return Judgment(Outcome.WAITING)
        return Judgment(Outcome.REFUSED, withheld) if withheld else self._of_undo(began_ms)

    def _is_stored(self, composition: Composition) -> bool:
        if patches.difference(self._settings.before, composition.desired):
            return False
        notes, sources = self._settings.notes, composition.composed.sources
        is_noted = composition.problems.get(self._group, "") == self._settings.noted_problem(self._group)
        return is_noted and notes.inherited == {path: group for path, (group, _) in sources.items()}

    def _decided(self) -> list[Path]:
        """Returns the fields in which the device has the change."""
        return [path for path, value in self._change.values.items() if self._has_value(path, value)]

    def _has_value(self, path: Path, value: Any) -> bool:
        inherited = self._settings.notes.inherited
        if value is not None:
            present = patches.at(self._settings.before, path)
            return inherited.get(path) == self._group and patches.is_identical(present, value)
        is_back = any(group == self._group and marks.overlap(path, at) for at, group in inherited.items())
        return not (is_back or self._is_own(path))

    def _is_own(self, path: Path) -> bool:
        if patches.at(self._settings.before, path) is None:
            return False
        return not any(marks.overlap(path, each) for each in self._settings.notes.inherited)

    def _of_trial(self, mark: Mark) -> Judgment | None:
        """Returns the outcome of the device's trial, unless another value has outdated it."""
        held = set(marks.paths_of(mark))
        trial = self._judge(self._document, mark) if held <= set(self._decided()) else None
        if trial is None or mark.withdrawn:
            return None
        return trial if held or trial.outcome in (Outcome.TRYING, Outcome.FAILED) else None

    def _of_change(self, withheld: str) -> Judgment:
        decided, values = self._decided(), self._change.values
        if withheld and len(decided) < len(values):
            return Judgment(Outcome.REFUSED, withheld)
        if values and not decided:
            return OVERRIDDEN
        confirmations = Confirmations(self._document.record)
        objections = (confirmations.objection(at, patches.at(confirmations.desired, at)) for at in decided)
        objection = next(filter(None, objections), "") or self._left_over(decided)
        return Judgment(Outcome.PENDING, objection) if objection else Judgment(Outcome.SUCCEEDED)

    def _left_over(self, paths: list[Path]) -> str:
        """Names a default that the device has lost, if it has not reported that field since."""
        settings, document = self._settings, self._document
        for path in paths:
            is_lost = patches.at(settings.before, path) is None and not settings.trusts_report(path)
            if is_lost and patches.at(document.values("reported"), path) is not None:
                reported_ms = Confirmations(document.record).reported_ms([path])
                if reported_ms <= self._changed_ms(path):
                    return f"it has not reported {patches.where(path)} since that default was removed"
        return ""

    def _of_undo(self, began_ms: int) -> Judgment:
        values, document = self._change.values, self._document
        paths = [path for path in values if not self._is_own(path)]
        if values and not paths:
            return OVERRIDDEN
        objections = {path: self._objection_to_undo(path) for path in paths}
        if (path := next((at for at, it in objections.items() if it), None)) is None:
            return Judgment(Outcome.UNDONE)
        heard_ms, changed_ms = document.heard_ms, document.record.created_ms + self._changed_ms(path)
        is_due = document.now_ms >= changed_ms + self._change.plan.deadline_ms
        if (
            not is_due and heard_ms and heard_ms + HEARD_EVERY_MS > began_ms
        ):  # nobody waits for one that is off
            return Judgment(Outcome.REVERTING, objections[path])
        return Judgment(Outcome.KEPT, objections[path], is_bad=heard_ms > changed_ms)

    def _objection_to_undo(self, path: Path) -> str:
        present, value = patches.at(self._settings.before, path), self._change.values[path]
        if present is not None:
            is_same = patches.is_identical(present, value)
            return "" if is_same else Confirmations(self._document.record).objection(path, present)
        if value is None or not patches.agrees(value, patches.at(self._document.values("reported"), path)):
            return ""
        said = patches.printable(patches.dumps(value)[:SHOWN_CHARS_MAX])
        return f"it reports {said} for {patches.where(path)}, which was deleted: set a value"

    def _changed_ms(self, path: Path) -> int:
        """Returns when a setting was last set or deleted, counted from the creation of the document."""
        return self._document.section("desired").changed_ms(path)


def state_in(rule: GroupRule | None, change: Change, job_state: str) -> State:
    """Returns the state of a group's change. If the rule has forgotten it, the rollout's state tells."""
    if rule is not None and (found := rule.find(change.id)) is not None:
        return found.state
    if job_state in ("undoing", "undone"):
        return State.UNDONE
    return State.ABORTED if job_state in ("aborting", "aborted") else State.STANDING
