"""Decides whether a device has confirmed a field, for verdicts, later writes and searches.

A field is *confirmed* if the device's report agrees with its value, no mark doubts that report, and it is no
copy. A deleted field is confirmed if the report lacks it, or has got another value since. See
docs/internals/rollouts.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from holdfast._shared.documents import copied_reports, marks, patches
from holdfast._shared.documents.marks import Holder, Mark
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.section import Section
from holdfast._shared.text import printable
from holdfast.v1.device_record_pb2 import DeviceRecord

SHOWN_CHARS_MAX: Final = 200


class Confirmations:
    """Determines which desired fields the device has confirmed in its reports.

    Times are relative to the creation of the document.
    """

    def __init__(self, record: DeviceRecord) -> None:
        self._record = record
        self._doubts = marks.doubted(record)
        self.desired = marks.values_of(record.desired)
        self._reported = marks.values_of(record.reported)

    def objection(self, path: Path, wanted: Any, deleted: Any = None) -> str:
        """Returns why the device's report does not confirm a field's value, or "" if it does.

        Args:
            path: The field.
            wanted: The desired value, or None for a deletion.
            deleted: The value that an undo has deleted, which no mark keeps.
        """
        actual = patches.at(self._reported, path)
        name = patches.where(path)
        if any(marks.overlap(path, each) for each in self._doubts):
            return f"it has not confirmed {name} since the last change"
        if wanted is None:
            is_confirmed = actual is None or not self._is_left_over(path, actual, deleted)
        else:
            is_confirmed = patches.agrees(wanted, actual)
        if is_confirmed and wanted is not None and copied_reports.is_unverified(self._record, path):
            return f"its report of {name} came from a backup, a mirror or an import"
        if is_confirmed:
            return ""
        said = "nothing"
        if actual is not None:
            said = printable(patches.dumps(actual)[:SHOWN_CHARS_MAX])
        if wanted is None:
            return f"it reports {said} for {name}, which was deleted: set a value"
        return f"it reports {said} for {name}"

    def _is_left_over(self, path: Path, actual: Any, deleted: Any) -> bool:
        """Returns whether the report still has the deleted value, or is older than the deletion."""
        deletions: list[tuple[int, Any]] = []
        for mark in self._record.marks[:]:
            if any(each.path == path and each.value is None for each in marks.restored_of(mark)):
                deletions.append((mark.restored_ms, deleted))
            fields = marks.fields_of(mark) if mark.HasField("fetched_ms") else []
            earlier = [each.predecessor for each in fields if each.path == path and each.depth == len(path)]
            deletions += [(mark.fetched_ms, value) for value in earlier if value is not None]
        if not deletions:
            return False
        at_ms, value = max(reversed(deletions), key=lambda each: each[0])
        return self.reported_ms([path]) <= at_ms or (value is not None and patches.agrees(value, actual))

    def reported_ms(self, paths: Iterable[Path]) -> int:
        """Returns when the reported values of these fields last changed, or 0 if none is reported."""
        stamps = Section("reported", self._record.reported, 0).stamps()
        times_ms = (it.time_ms for path in paths for at, it in stamps.items() if at[: len(path)] == path)
        return max(times_ms, default=0)

    def reports(self, path: Path, value: Any) -> bool:
        return patches.agrees(value, patches.at(self._reported, path))

    def has_moved_on(self, mark: Mark, path: Path) -> bool:
        """Returns whether the device has confirmed a trial, but by an earlier report of this field.

        Whatever it reports now is then a difference, and says nothing against the trial's value.
        """
        trial = mark.trial
        if self._has_skipped_undo(mark, path):
            return True
        if not trial.HasField("confirmed_ms") or (trial.diverged and trial.grave):  # a crash is no dial
            return False
        if trial.diverged or copied_reports.is_unverified(self._record, path):
            return True
        return Section("reported", self._record.reported, 0).changed_ms(path) > trial.confirmed_ms

    def _has_skipped_undo(self, mark: Mark, path: Path) -> bool:
        """Returns whether the value that an undo restored was removed, and the device has reported anew."""
        if not mark.restored or patches.at(self.desired, path) is not None:
            return False
        was_restored = any(each.path == path and each.value is not None for each in marks.restored_of(mark))
        changed_ms = Section("reported", self._record.reported, 0).changed_ms(path)
        return was_restored and changed_ms > mark.restored_ms

    def unconfirmed(self, mark: Mark) -> list[Path]:
        """Returns the fields that this rollout or its undo has sent and the device has not confirmed."""
        sent = {each.path: each.value for each in marks.restored_of(mark)}
        if mark.HasField("fetched_ms"):
            for field in marks.fields_of(mark):
                if field.holder == Holder.ROLLOUT:
                    # `desired` also lacks a value that the device has acknowledged by clearing it.
                    actual = patches.at(self._reported, field.path)
                    sent[field.path] = None if patches.agrees(field.predecessor, actual) else actual
        paths = []
        for path, value in sent.items():
            wanted = patches.at(self.desired, path)
            if wanted is None:
                wanted = value
            if self.objection(path, wanted):
                paths.append(path)
        return paths


def untried(record: DeviceRecord) -> list[Path]:
    """Returns the rollout fields that the device has fetched but not confirmed."""
    fetched = [mark for mark in record.marks[:] if mark.HasField("fetched_ms")]
    if not fetched:
        return []
    confirmations = Confirmations(record)
    return [
        path
        for mark in fetched
        for path in confirmations.unconfirmed(mark)
        if not confirmations.has_moved_on(mark, path)
    ]


def beyond_delta(record: DeviceRecord) -> list[Path]:
    """Returns the fields that rollouts have left out of sync, although the delta lacks them."""
    if not record.marks:
        return []
    confirmations = Confirmations(record)
    paths = set(marks.doubted(record))
    for mark in record.marks[:]:
        paths.update(
            path
            for path in confirmations.unconfirmed(mark)
            if not (confirmations.reports(path, None) or confirmations.has_moved_on(mark, path))
        )
    out_of_sync = {path for path in paths if patches.at(confirmations.desired, path) is None}
    for mark in filter(marks.is_down, record.marks[:]):
        out_of_sync.update(path for path in marks.sent_paths(mark) if path not in paths)
    return sorted(out_of_sync)
