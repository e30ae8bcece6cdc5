"""Determines one device's outcome in a rollout or its undo.

Both use the same rule, which docs/guide/rollouts.md states.
"""

from __future__ import annotations

from functools import cached_property
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import copied_reports, crash_signals, evidence, layers, marks, patches
from holdfast._shared.documents.confirmation import SHOWN_CHARS_MAX, Confirmations
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Field, Holder, Mark
from holdfast._shared.documents.patches import Path
from holdfast._shared.rollouts import Outcome, Vacancy
from holdfast._shared.text import age_text
from holdfast.v1 import rollouts_pb2 as pb

NEXT_CONTACT_MS: Final = 5000
"""How long after its soak time a device is not called silent yet, so that a talkative fleet ends all good."""


class Judgment(NamedTuple):
    """A device's outcome in a rollout, as RolloutDevice reports it.

    Attributes:
        is_bad: Whether a KEPT device counts as bad rather than unknown.
        is_partial: Whether a WAITING device would take only some of a group's defaults.
    """

    outcome: Outcome | Vacancy
    detail: str = ""
    is_bad: bool = False
    is_partial: bool = False


OVERRIDDEN: Final = Judgment(
    Outcome.OVERRIDDEN, "its own values, another group or a later change decide the fields"
)
_DIVERGED: Final = Judgment(Outcome.DIVERGED, "it has reported the values, but others before it was good")
_SOAKED: Final = Judgment(Outcome.TRYING, "its soak time has just ended, and it has yet to be heard")
_COPIED: Final = Judgment(Outcome.SILENT, "it has not reported since its document was restored or copied")
_UNFETCHED: Final = Judgment(Outcome.PENDING, "it has not received the change")
_LOST_BY: Final[dict[int, str]] = {
    Holder.HAND: "set by hand",
    Holder.DEVICE: "set by the device",
    Holder.LATER_ROLLOUT: "set by a later rollout",
    Holder.OWN: "decided by its own values or its groups",
}


class Judge:
    """Determines the outcome for a device that was given a rollout's change.

    Times count from the creation of its document.
    """

    def __init__(
        self,
        plan: pb.RolloutPlan,
        state: str,
        values: dict[Path, Any],
        document: Document,
        mark: Mark,
        run: int,
    ) -> None:
        """Prepares to judge one document.

        `state` is the rollout's, and `values` are the plan's. `run` identifies the run of the MQTT bridge
        whose connection records are valid, or is 0 if there is none.
        """
        self._plan = plan
        self._values = values
        self._document = document
        self._mark = mark
        self._run = run
        self._state = state
        self._record = document.record
        self._now_ms = document.now_ms - document.record.created_ms
        self._received_ms = max(marks.sent_ms(mark), mark.trial.received_ms)

    @cached_property
    def _confirmations(self) -> Confirmations:
        return Confirmations(self._record)

    @property
    def _is_due(self) -> bool:
        return self._has_come(self._received_ms + self._plan.deadline_ms)

    @property
    def _explains_abort(self) -> bool:
        """Whether a device that seems bad in a copy stays so, since the rollout has aborted before that."""
        return self._state in ("aborting", "aborted")

    def _has_come(self, time_ms: int) -> bool:
        return self._now_ms >= time_ms

    def judgment(self) -> Judgment:
        """A device proves nothing if it has lost a part of the change."""
        mark = self._mark
        refused = marks.paths_of(mark, Holder.DEVICE)
        if self._state == "running" and mark.has_refused and not refused:
            return Judgment(Outcome.FAILED, "it has answered the change with a value of its own")
        if not mark.withdrawn and refused:
            return Judgment(Outcome.FAILED, f"it has set {patches.where(refused[0])} to a value of its own")
        held = layers.held_paths(self._document, mark)
        is_on_trial = mark.HasField("fetched_ms") and not marks.paths_of(mark)  # although it is overwritten
        if not (held or is_on_trial):
            return self._of_undo() or _without_fields(mark)
        judgment = self._of_change(held)
        if judgment.outcome not in (Outcome.SUCCEEDED, Outcome.UNCHANGED):
            return judgment
        if not held or _lost_fields(mark):
            return _without_fields(mark)
        return judgment

    def _of_change(self, sent: list[Path]) -> Judgment:
        mark = self._mark
        if marks.awaited_paths(mark):
            return _UNFETCHED
        confirmations = self._confirmations
        objections = {
            path: confirmations.objection(path, self._values[path])
            for path in sent
            if not confirmations.has_moved_on(mark, path)
        }
        of_value = next((it for path, it in objections.items() if it and self._values[path] is not None), "")
        objection = of_value or next(filter(None, objections.values()), "")
        if not mark.HasField("fetched_ms"):
            if of_value:
                return Judgment(Outcome.PENDING, objection)
            return self._kept(self._of_unchanged(), objection)
        of_value = of_value or self._objection_to_lost(sent)
        objection = of_value or objection
        if not mark.answered and (objection or confirmations.reported_ms(sent) < mark.fetched_ms):
            return self._unreceived() or self._of_unanswered()
        return self._of_answered(sent, objection, is_of_deletion=not of_value)

    def _of_answered(self, sent: list[Path], objection: str, *, is_of_deletion: bool) -> Judgment:
        mark = self._mark
        judgment = self._by_rule(objection, self._plan.soak_ms)
        if judgment.outcome is Outcome.FAILED and objection and is_of_deletion and not marks.is_down(mark):
            # No delta tells a device of a deletion.
            return self._kept(self._by_rule("", self._plan.soak_ms), objection)
        values = {path: self._values[path] for path in sent}
        if judgment.outcome is Outcome.FAILED and objection and self._has_only_doubts(values):
            return Judgment(Outcome.PENDING, objection)
        if judgment.outcome is Outcome.SUCCEEDED and mark.trial.diverged:
            return _DIVERGED
        return judgment

    def _has_only_doubts(self, sent: dict[Path, Any]) -> bool:
        """Returns whether the device has reported the values since they were sent, but has to repeat that."""
        confirmations = self._confirmations
        mark = self._mark
        reported_ms = confirmations.reported_ms(sent)
        if not mark.trial.grave:  # a repeated value keeps its time, but moves `calm_ms` as it lifts a doubt
            reported_ms = max(reported_ms, mark.trial.calm_ms)
        if not sent or marks.is_down(mark) or reported_ms < marks.sent_ms(mark):
            return False
        agrees = all(confirmations.reports(path, value) for path, value in sent.items())
        return agrees and any(marks.overlap(path, it) for path in sent for it in marks.doubted(self._record))

    def _of_unanswered(self) -> Judgment:
        """Judges a device that has not spoken since it fetched the change.

        A mere deletion has no delta, so it asks for no answer.
        """
        plan = self._plan
        silence = "it has been silent since it fetched the change"
        if self._must_speak or any(value is not None for value in self._values.values()):
            return self._by_rule(silence, plan.soak_ms)
        if not (plan.soak_ms or plan.mute_firmware):
            return Judgment(Outcome.SILENT, silence)
        return self._kept(self._by_rule("", plan.soak_ms), silence)

    @staticmethod
    def _kept(judgment: Judgment, objection: str) -> Judgment:
        """Makes a good device KEPT if there is an objection, which says that it reports a deleted value."""
        is_good = judgment.outcome in (Outcome.SUCCEEDED, Outcome.UNCHANGED)
        if is_good and objection:
            return Judgment(Outcome.KEPT, objection)
        return judgment

    def _of_unchanged(self) -> Judgment:
        """Judges a device that had the values before. It may have died of them, or just be offline."""
        soaked_ms = evidence.soak_start(self._record, self._mark) + self._plan.soak_ms
        if self._mark.trial.diverged:
            return _DIVERGED
        if self._is_alive_after(soaked_ms):
            return Judgment(Outcome.UNCHANGED)
        return Judgment(
            Outcome.PENDING, "it already reported the values, but was not heard a soak time later"
        )

    def _is_alive_after(self, soaked_ms: int) -> bool:
        """Returns whether the device was heard after its soak time, or the rollout does not ask for that."""
        plan = self._plan
        is_required = self._must_speak or (plan.soak_ms > 0 and not plan.mute_firmware)
        return not is_required or evidence.was_alive_after(self._record, self._mark, soaked_ms)

    @property
    def _must_speak(self) -> bool:
        return self._plan.heard_again and not self._mark.withdrawn

    def _objection_to_lost(self, sent: list[Path]) -> str:
        """Returns why the device has not answered for a field that was overwritten after it was fetched.

        Any contact will do if the value was pushed, because it may never have arrived.
        """
        lost = [path for path in marks.paths_of(self._mark, Holder.UNCONFIRMED) if path not in sent]
        if not lost or (self._mark.answered and self._mark.trial.received_ms):
            return ""
        return f"it has not reported {patches.where(lost[0])} since it fetched the change"

    def _of_undo(self) -> Judgment | None:
        """Returns a device's outcome in an undo, or None if it runs no value that was taken back."""
        mark = self._mark
        confirmations = self._confirmations
        objections = []
        for path, value, _ in marks.restored_of(mark):
            own = self._values.get(path)
            present = patches.at(confirmations.desired, path)
            if present is not None and patches.is_identical(present, own):
                return Judgment(Outcome.OVERRIDDEN, f"set again after the undo: {patches.where(path)}")
            wanted = [each for each in (present, value) if each is not None] or [None]
            if confirmations.has_moved_on(mark, path) and not confirmations.reports(path, own):
                objections.append("")
            else:
                objections.append(min(confirmations.objection(path, each, own) for each in wanted))
        doubted = marks.doubted(self._record) if mark.restored_ms else []
        for path in (each.path for each in _lost_fields(mark) if each.holder != Holder.DEVICE):
            present = patches.at(confirmations.desired, path)
            is_set_again = patches.is_identical(present, self._values.get(path))
            if not is_set_again and any(marks.overlap(path, each) for each in doubted):
                objections.append(confirmations.objection(path, present))
        if not objections:
            return None
        objection = next(filter(None, objections), "")
        judgment = self._by_rule(objection, undo_soak_ms(self._plan))
        if judgment.outcome is Outcome.SUCCEEDED:
            return None
        is_silent = judgment.outcome is Outcome.SILENT
        if judgment.outcome is Outcome.TRYING or (is_silent and not self._is_undo_over()):
            return Judgment(Outcome.REVERTING, judgment.detail)
        if is_silent and not (objection or mark.trial.away):
            return judgment
        connection = self._record.connection
        is_connected = connection.connected and connection.run == self._run
        has_received = self._record.heard_ms > mark.restored_ms or is_connected or not objection
        restored = {each.path: each.value for each in marks.restored_of(mark)}
        is_bad = judgment.outcome is Outcome.FAILED and has_received and not self._has_only_doubts(restored)
        return Judgment(Outcome.KEPT, judgment.detail, is_bad=is_bad)

    def _is_undo_over(self) -> bool:
        """An undo waits for a sign of life until the deadline, and at least for a second soak time."""
        waited_ms = evidence.soak_start(self._record, self._mark) + 2 * undo_soak_ms(self._plan)
        return self._is_due and self._has_come(waited_ms)

    def _by_rule(self, objection: str, soak_ms: int) -> Judgment:
        """Judges whether a device has confirmed its values in time and was alive after the soak time.

        A rollout and its undo share this rule. `objection` says why the values are unconfirmed, or is empty.
        SUCCEEDED counts as good and FAILED as bad. PENDING and SILENT are unknown, and so is TRYING,
        which time will decide.
        """
        if (
            objection
            and not self._explains_abort
            and copied_reports.is_copied_since(self._record, self._mark)
        ):
            return _COPIED
        if objection:
            return Judgment(Outcome.FAILED if self._is_due else Outcome.TRYING, objection)
        soaked_ms = evidence.soak_start(self._record, self._mark) + soak_ms
        if self._mark.trial.away or not self._has_come(soaked_ms):
            return self._soaking()
        until_ms = crash_signals.unwatched_until(self._mark, self._run)
        if until_ms and not self._has_come(until_ms):
            detail = "it has restarted repeatedly, and the bridge cannot tell whether that has ended"
            return self._in_doubt(self._mark.trial.calm_ms, detail)
        return self._after_soak(soaked_ms)

    def _after_soak(self, soaked_ms: int) -> Judgment:
        if self._is_alive_after(soaked_ms):
            return Judgment(Outcome.SUCCEEDED)
        if not self._must_speak:
            is_silent = self._has_come(soaked_ms + min(NEXT_CONTACT_MS, self._plan.deadline_ms))
            if is_silent:
                return silent_since(self._now_ms - soaked_ms)
            return _SOAKED
        if self._record.copied_report.copied_ms and not self._explains_abort:
            return _COPIED
        is_due = self._has_come(soaked_ms + self._plan.deadline_ms)
        detail = "it has reported the change, but was not heard after the soak time"
        return Judgment(Outcome.FAILED if is_due else Outcome.TRYING, detail)

    def _soaking(self) -> Judgment:
        """Judges a device during its soak time.

        After the first sign of a crash, a device has until the deadline to come back for good.
        """
        trial = self._mark.trial
        if not (trial.away or trial.signs_ms):
            return Judgment(Outcome.TRYING, "its soak time is running")
        what = "has lost its connection" if trial.away else "has restarted or connected again"
        first_sign_ms = min(trial.signs_ms, default=0)
        detail = f"it {what} during the soak time"
        due_ms = first_sign_ms + self._plan.deadline_ms
        if not self._has_come(due_ms) or not (trial.away or trial.calm_ms > due_ms):
            return Judgment(Outcome.TRYING, detail)
        if trial.grave:
            return Judgment(Outcome.FAILED, detail)
        advice = "If it only sleeps, use --soak 0s with --heard-again"
        judgment = self._in_doubt(first_sign_ms, f"{detail}. {advice}")
        first_soak_ms = max(marks.sent_ms(self._mark), trial.confirmed_ms) + trial.soak_ms
        if judgment.outcome is Outcome.PENDING and not self._is_alive_after(first_soak_ms):
            return judgment._replace(outcome=Outcome.SILENT)
        return judgment

    def _unreceived(self) -> Judgment | None:
        """Judges a device that may have been asleep when the bridge sent the values, or returns None."""
        trial = self._mark.trial
        connection = self._record.connection
        if not marks.may_have_missed(self._mark):
            return None
        if trial.away:
            return Judgment(Outcome.PENDING, "it seems to sleep, and may not have received the change")
        sleeps = connection.was_brief and not trial.restarts
        was_off = not connection.connected and (sleeps or connection.run not in (0, trial.run))
        was_new = connection.since_ms > self._record.created_ms + self._received_ms - crash_signals.BRIEF_MS
        if was_off or (was_new and (not self._run or self._run != trial.run)):
            detail = "the bridge cannot tell whether it has received the change"
            return self._in_doubt(self._received_ms, detail)
        return None

    def _in_doubt(self, since_ms: int, detail: str) -> Judgment:
        """Judges a device that may be asleep or may have crashed.

        Such a device never counts as bad, but holds up its stage for a while.
        """
        timeout_ms = self._plan.deadline_ms
        if not self._mark.withdrawn:
            timeout_ms = max(timeout_ms, crash_signals.BRIEF_MS)
        if self._has_come(since_ms + timeout_ms):
            return Judgment(Outcome.PENDING, detail)
        return Judgment(Outcome.TRYING, detail)


def silent_since(ago_ms: int) -> Judgment:
    """Judges a device that has not been heard since its soak time ended, this long ago."""
    return Judgment(
        Outcome.SILENT, f"it has not been heard since its soak time ended {age_text(ago_ms / 1000)} ago"
    )


def undo_soak_ms(plan: pb.RolloutPlan) -> int:
    """Returns the soak time of an undo, which is capped at the deadline.

    The earlier values have run before, so nobody should wait for them for days.
    """
    return min(plan.soak_ms, plan.deadline_ms)


def _lost_fields(mark: Mark) -> list[Field]:
    return [each for each in marks.fields_of(mark) if each.holder in _LOST_BY]


def _without_fields(mark: Mark) -> Judgment:
    """Returns the outcome for a device on which the rollout's fields were undone or overridden."""
    fields = _lost_fields(mark) or [it for it in marks.fields_of(mark) if it.holder == Holder.ROLLOUT]
    if not fields:
        return Judgment(Outcome.UNDONE)
    cause = _LOST_BY.get(fields[0].holder, _LOST_BY[Holder.LATER_ROLLOUT])
    paths = ", ".join(patches.where(each.path) for each in fields)
    return Judgment(Outcome.OVERRIDDEN, f"{cause}: {paths[:SHOWN_CHARS_MAX]}")
