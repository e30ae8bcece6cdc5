"""Keeps a trial's evidence: when the device confirmed the values, and whether it outlived the soak time.

Invariants:
- The confirmation, and the first sign of life after the soak time, are stored before they are answered.
- A sign of life never gets a later time than it had, so silence cannot pass for one.
- Later reports do not move the confirmation, unless the device leaves the values and returns to them soon
  after it has got them.

Times count from the creation of the document. See docs/internals/rollouts.md.
"""

from __future__ import annotations

from typing import Final

from holdfast._shared.documents import copied_reports, marks, patches
from holdfast._shared.documents.confirmation import Confirmations
from holdfast._shared.documents.marks import Mark
from holdfast.v1.device_record_pb2 import DeviceRecord

SETTLING_MS: Final = 300_000
"""How long after getting the values a device may come back to them, as after a reboot with its defaults."""


def is_confirmed(mark: Mark) -> bool:
    return mark.trial.HasField("confirmed_ms")


def _has_answered(mark: Mark) -> bool:
    """A device that cannot be told of a deletion never confirms it, but must outlive the soak time too."""
    return is_confirmed(mark) or mark.answered


def soak_start(record: DeviceRecord, mark: Mark) -> int:
    reported_ms = mark.trial.confirmed_ms
    if not is_confirmed(mark):
        reported_ms = Confirmations(record).reported_ms(marks.sent_paths(mark))
    return max(marks.sent_ms(mark), reported_ms, mark.trial.calm_ms)


def soak_end(record: DeviceRecord, mark: Mark) -> int:
    return soak_start(record, mark) + mark.trial.soak_ms


def was_alive_after(record: DeviceRecord, mark: Mark, time_ms: int) -> bool:
    """Returns whether a sign of life is later than this time.

    Without a confirmation, as in a mark of 0.7.0 or for a deletion, the last contact counts too.
    """
    if mark.trial.alive_ms > time_ms:
        return True
    return not is_confirmed(mark) and record.HasField("heard_ms") and record.heard_ms > time_ms


def must_speak(mark: Mark) -> bool:
    """Returns whether only a sync or a report counts, and not a connection, as `heard_again` demands."""
    return bool(mark.listen_ms) and not mark.withdrawn


def awaits_sign(record: DeviceRecord, mark: Mark) -> bool:
    """Returns whether the device's verdict still depends on a sign of life."""
    needs_one = must_speak(mark) or (mark.trial.soak_ms > 0 and not mark.trial.is_mute)
    return needs_one and is_open(record, mark)


def awaits_connection(record: DeviceRecord, mark: Mark) -> bool:
    """Returns whether a connection that outlasts the soak time would decide the device's verdict."""
    if must_speak(mark) or not _has_answered(mark):
        return False
    return awaits_sign(record, mark) and mark.trial.alive_ms <= soak_end(record, mark)


def is_open(record: DeviceRecord, mark: Mark) -> bool:
    """Returns whether the device has the values of a trial, and a contact may add to the evidence."""
    if not (_has_values(mark) and mark.HasField("trial")):
        return False
    return not (is_confirmed(mark) and mark.trial.alive_ms > soak_end(record, mark))


def _has_values(mark: Mark) -> bool:
    if mark.withdrawn:
        return bool(mark.restored or mark.restored_ms)
    return mark.unchanged or mark.HasField("fetched_ms")


def keep_through_copy(record: DeviceRecord) -> None:
    """Stores the evidence that a mark of 0.7.0 has only in the report, which a copy puts in doubt."""
    for mark in record.marks[:]:
        if _has_values(mark) and not is_confirmed(mark):
            _take_from_report(record, mark, record.heard_ms)


def keep_through_report(record: DeviceRecord) -> None:
    """Stores the evidence that a mark of 0.7.0 has only in the report, which a new one may replace."""
    for mark in record.marks[:]:
        if mark.answered and not is_confirmed(mark) and is_open(record, mark):
            _take_from_report(record, mark, record.heard_ms)


def begin_unchanged(record: DeviceRecord, mark: Mark) -> None:
    """Takes the earlier report and contact as the evidence of a device that already had the values.

    A contact that has changed the report does not count, because it may have been a last will.
    """
    may_be_will = record.heard_ms <= Confirmations(record).reported_ms([marks.EVERYTHING])
    alive_ms = 0 if may_be_will else record.heard_ms
    _take_from_report(record, mark, alive_ms)


def _take_from_report(record: DeviceRecord, mark: Mark, alive_ms: int) -> None:
    if _agrees(Confirmations(record), mark):
        mark.trial.confirmed_ms = soak_start(record, mark)
        mark.trial.alive_ms = alive_ms


def record_contact(record: DeviceRecord, age_ms: int, delayed_ms: int) -> bool:
    """Records a sync or a report, after `marks.record_contact`. Returns whether that must be stored.

    The device has sent it `delayed_ms` before `age_ms`.
    """
    must_write = False
    for mark in record.marks[:]:
        if not is_open(record, mark):
            continue
        must_write |= _follow_report(record, mark, age_ms - delayed_ms)
        if _has_answered(mark):
            must_write |= _record_sign(record, mark, age_ms - delayed_ms)
    return must_write


def record_connection(record: DeviceRecord, alive_ms: int) -> bool:
    """Records that the device's connection was answering at this time. Returns whether that is news."""
    must_write = False
    for mark in record.marks[:]:
        if awaits_connection(record, mark):
            must_write |= _record_sign(record, mark, alive_ms)
    return must_write


def _follow_report(record: DeviceRecord, mark: Mark, sent_ms: int) -> bool:
    """Records that the device has come to the values, or has left them early. Returns whether it has.

    It has left them early unless it was heard with them after the soak time. A watchdog may have taken back
    a value that had cut the device off.
    """
    trial = mark.trial
    agrees = _agrees(Confirmations(record), mark)
    is_settling = sent_ms < max(marks.sent_ms(mark), trial.received_ms) + SETTLING_MS
    if agrees and ((trial.diverged and is_settling) or not is_confirmed(mark)):
        trial.ClearField("confirmed_ms")
        trial.confirmed_ms = soak_start(record, mark)
        trial.diverged = False
        return True
    if agrees or trial.diverged or not is_confirmed(mark):
        return False
    if any(copied_reports.is_unverified(record, path) for path in marks.sent_paths(mark)):
        return False
    trial.diverged = awaits_sign(record, mark) or sent_ms < soak_end(record, mark)
    return trial.diverged


def _record_sign(record: DeviceRecord, mark: Mark, alive_ms: int) -> bool:
    """Records a sign of life, and returns whether it is the first after the soak time."""
    earlier_ms = mark.trial.alive_ms
    mark.trial.alive_ms = max(earlier_ms, alive_ms)
    is_first = is_confirmed(mark) or earlier_ms <= soak_end(record, mark)
    return is_first and mark.trial.alive_ms > soak_end(record, mark)


def _agrees(confirmations: Confirmations, mark: Mark) -> bool:
    """Returns whether the device reports all values of a trial."""
    held = marks.paths_of(mark)
    if mark.unchanged and not mark.withdrawn:
        return not any(confirmations.objection(at, patches.at(confirmations.desired, at)) for at in held)
    # The document does not know a value that the device has cleared, so only a new report can be of it.
    unknown = [path for path in held if patches.at(confirmations.desired, path) is None]
    is_outdated = any(0 < confirmations.reported_ms([path]) < mark.fetched_ms for path in unknown)
    return not (is_outdated or confirmations.unconfirmed(mark))
