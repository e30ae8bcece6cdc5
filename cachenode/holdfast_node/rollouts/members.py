"""Judges the members of a group whose change is no longer being tried.

Most of them have no trial record. They are judged by their present report and their last contact, which may
be recorded late. No stage depends on that.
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
from holdfast._shared.rollouts import Outcome
from holdfast._shared.text import printable

from holdfast_node.rollouts.candidates import check_fit
from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.surroundings import Surroundings
from holdfast_node.rollouts.verdicts import OVERRIDDEN, Judgment, silent_since, undo_soak_ms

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
        self._change = change
        self._state = state
        self.document = document
        self._around = around
        self._judge = judge
        self.settings = Settings(document, around.conditions)
        self._rule = document.groups.by_change.get(change.id)
        self.group = self._rule.name if self._rule else change.plan.group
        self.mark = marks.find(document, change.id)

    def composition(self) -> Composition | None:
        """Returns the composed settings, or None if they are sure to be the stored ones."""
        settings = self.settings
        if self.loses_trial():
            candidates = trials.candidates(self.document)
            candidates.pop(self._change.id, None)
            return settings.compose(settings.own, candidates=candidates)
        if settings.are_current:
            return None
        return settings.compose(settings.own)

    def loses_trial(self) -> bool:
        """An abort also takes back what a bridge has pushed, if nothing shows that it has arrived."""
        mark = self.mark
        if mark is None or mark.withdrawn or self._rule is None or self._state is State.STANDING:
            return False
        if self._state is State.UNDONE or marks.is_new(mark):
            return True
        if not marks.may_have_missed(mark):
            return False
        trial = self._judge(self.document, mark)
        return trial is not None and trial.outcome is not Outcome.FAILED

    def prospect(self) -> Judgment:
        """Judges a member before the change is stored. Raises INVALID if it does not fit."""
        settings = self.settings
        rule = self._rule
        size = len(self.document.record.desired.json)
        if rule is not None:
            size += rule.size
        if rule is not None and (self._around.has_schema or size > SMALL_CHARS):
            check_fit(self._change, rule, settings, settings.compose(settings.own), self._around.conditions)
        return _NOT_REWRITTEN

    def judgment(self, began_ms: int, *, has_stood: bool) -> Judgment | None:
        """Returns None if the rollout has nothing to do with the device."""
        composition = self.composition()
        if composition is not None and (self.loses_trial() or not self._is_stored(composition)):
            return _NOT_REWRITTEN
        withheld = composition.withheld(self.group) if composition else ""
        mark = self._given_mark()
        is_selected = self._change.selects(self.document)
        if self._state is State.STANDING:
            return self._of_standing(mark, withheld, is_selected=is_selected)
        if mark is not None and (marks.restored_of(mark) or not (has_stood and is_selected)):
            return self._judge(self.document, mark)
        if not is_selected:
            return None
        return self._of_taken_back(withheld, began_ms, has_stood=has_stood)

    def _given_mark(self) -> Mark | None:
        """Returns the mark if the device has a slot in a stage."""
        if self.mark is not None and self.mark.HasField("given_ms"):
            return self.mark
        return None

    def _of_standing(self, mark: Mark | None, withheld: str, *, is_selected: bool) -> Judgment | None:
        if mark is not None:
            trial = self._of_trial(mark)
            if trial is not None:
                return trial
        if not is_selected:
            return None
        return self._of_change(withheld)

    def _of_taken_back(self, withheld: str, began_ms: int, *, has_stood: bool) -> Judgment:
        if self._state is State.ABORTED or not has_stood:
            return Judgment(Outcome.WAITING)
        if withheld:
            return Judgment(Outcome.REFUSED, withheld)
        return self._of_undo(began_ms)

    def _is_stored(self, composition: Composition) -> bool:
        if patches.difference(self.settings.before, composition.desired):
            return False
        notes = self.settings.notes
        sources = composition.composed.sources
        is_noted = composition.problems.get(self.group, "") == self.settings.noted_problem(self.group)
        return is_noted and notes.inherited == {path: group for path, (group, _) in sources.items()}

    def _decided(self) -> list[Path]:
        """Returns the fields in which the device has the change."""
        return [path for path, value in self._change.values.items() if self._has_value(path, value)]

    def _has_value(self, path: Path, value: Any) -> bool:
        inherited = self.settings.notes.inherited
        if value is not None:
            present = patches.at(self.settings.before, path)
            return inherited.get(path) == self.group and patches.is_identical(present, value)
        is_back = any(group == self.group and marks.overlap(path, at) for at, group in inherited.items())
        return not (is_back or self._is_own(path))

    def _is_own(self, path: Path) -> bool:
        if patches.at(self.settings.before, path) is None:
            return False
        return not any(marks.overlap(path, each) for each in self.settings.notes.inherited)

    def _of_trial(self, mark: Mark) -> Judgment | None:
        """Returns the outcome of the device's trial, unless another value has outdated it."""
        held = set(marks.paths_of(mark))
        if not held <= set(self._decided()):
            return None
        trial = self._judge(self.document, mark)
        if trial is None or mark.withdrawn:
            return None
        if held or trial.outcome in (Outcome.TRYING, Outcome.FAILED):
            return trial
        return None

    def _of_change(self, withheld: str) -> Judgment:
        decided = self._decided()
        values = self._change.values
        if withheld and len(decided) < len(values):
            return Judgment(Outcome.REFUSED, withheld)
        if values and not decided:
            return OVERRIDDEN
        confirmations = Confirmations(self.document.record)
        objections = (confirmations.objection(at, patches.at(confirmations.desired, at)) for at in decided)
        objection = next(filter(None, objections), "") or self._left_over(decided)
        if objection:
            return Judgment(Outcome.PENDING, objection)
        unproven = self._unproven(confirmations.reported_ms(decided), self._change.plan.soak_ms)
        return unproven or Judgment(Outcome.SUCCEEDED)

    def _unproven(self, since_ms: int, soak_ms: int) -> Judgment | None:
        """Judges a device whose soak began at this time. Returns None if it was heard after its end."""
        record = self.document.record
        soaked_ms = since_ms + soak_ms
        if not soak_ms or (record.HasField("heard_ms") and record.heard_ms > soaked_ms):
            return None
        if self.document.age_ms < soaked_ms:
            return Judgment(Outcome.TRYING, "its soak time is running")
        if self._change.plan.mute_firmware:
            return None
        return silent_since(self.document.age_ms - soaked_ms)

    def _left_over(self, paths: list[Path]) -> str:
        """Names a default that the device has lost, if it has not reported that field since."""
        settings = self.settings
        document = self.document
        for path in paths:
            is_lost = patches.at(settings.before, path) is None and not settings.trusts_report(path)
            if is_lost and patches.at(document.values("reported"), path) is not None:
                reported_ms = Confirmations(document.record).reported_ms([path])
                if reported_ms <= self._changed_ms(path):
                    return f"it has not reported {patches.where(path)} since that default was removed"
        return ""

    def _of_undo(self, began_ms: int) -> Judgment:
        values = self._change.values
        document = self.document
        paths = [path for path in values if not self._is_own(path)]
        if values and not paths:
            return OVERRIDDEN
        objections = {path: self._objection_to_undo(path) for path in paths}
        path = next((at for at, it in objections.items() if it), None)
        if path is None:
            return self._of_confirmed_undo(paths, began_ms)
        changed_ms = self._changed_ms(path)
        if self._is_awaited(changed_ms + self._change.plan.deadline_ms, began_ms):
            return Judgment(Outcome.REVERTING, objections[path])
        was_heard = document.heard_ms > document.record.created_ms + changed_ms
        return Judgment(Outcome.KEPT, objections[path], is_bad=was_heard)

    def _of_confirmed_undo(self, paths: list[Path], began_ms: int) -> Judgment:
        """A device that hangs on the change never reported it, so its report agrees with the undo too."""
        plan = self._change.plan
        changed_ms = max(map(self._changed_ms, paths), default=0)
        since_ms = max(changed_ms, Confirmations(self.document.record).reported_ms(paths))
        judgment = self._unproven(since_ms, undo_soak_ms(plan))
        if judgment is None:
            return Judgment(Outcome.UNDONE)
        recorded_ms = since_ms + undo_soak_ms(plan) + HEARD_EVERY_MS
        is_awaited = self._is_awaited(max(changed_ms + plan.deadline_ms, recorded_ms), began_ms)
        if is_awaited or judgment.outcome is Outcome.TRYING:
            return judgment._replace(outcome=Outcome.REVERTING)
        return judgment

    def _is_awaited(self, until_ms: int, began_ms: int) -> bool:
        """Returns whether an undo still waits for the device. It does not for one that was off all along."""
        heard_ms = self.document.heard_ms
        was_on = bool(heard_ms) and heard_ms + HEARD_EVERY_MS > began_ms
        return was_on and self.document.age_ms < until_ms

    def _objection_to_undo(self, path: Path) -> str:
        present = patches.at(self.settings.before, path)
        value = self._change.values[path]
        if present is not None:
            if patches.is_identical(present, value):
                return ""
            return Confirmations(self.document.record).objection(path, present)
        if value is None or not patches.agrees(value, patches.at(self.document.values("reported"), path)):
            return ""
        said = printable(patches.dumps(value)[:SHOWN_CHARS_MAX])
        return f"it reports {said} for {patches.where(path)}, which was deleted: set a value"

    def _changed_ms(self, path: Path) -> int:
        """Returns when a setting was last set or deleted, counted from the creation of the document."""
        return self.document.section("desired").changed_ms(path)


def state_in(rule: GroupRule | None, change: Change, job_state: str) -> State:
    """Returns the state of a group's change. If the rule has forgotten it, the rollout's state tells."""
    if rule is not None:
        found = rule.find(change.id)
        if found is not None:
            return found.state
    if job_state in ("undoing", "undone"):
        return State.UNDONE
    if job_state in ("aborting", "aborted"):
        return State.ABORTED
    return State.STANDING
