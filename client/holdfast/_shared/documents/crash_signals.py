"""Records a device's crash signals, lost connections and restarts, in the marks of its document.

A trial is *offered* (`marks.may_have_missed`) until the device has received the values, and then *soaks* from
`evidence.soak_start`. A lost connection makes it *away*, and the device's return restarts the soak time.

Invariants:
- Only events between the sending of the values and the end of their soak time are recorded.
- A device that may only have gone to sleep never gets a *grave* signal, and only a grave signal makes it bad.

See docs/internals/rollouts.md.
"""

from __future__ import annotations

from typing import Final

from holdfast._shared.documents import evidence, marks
from holdfast._shared.documents.confirmation import Confirmations
from holdfast._shared.documents.marks import Mark
from holdfast._shared.documents.patches import Path
from holdfast.v1.device_record_pb2 import DeviceRecord
from holdfast.v1.devices_pb2 import DeviceConnectionEvent as Event

BRIEF_MS: Final = 300_000
"""The length below which a connection counts as brief, and may belong to a device that sleeps."""
CRASH_LOOP_SIGNALS: Final = 2
UNWATCHED_MS: Final = 3_600_000
"""How long past its soak time a restart loop stays suspected once its bridge is gone."""


def unwatched_until(mark: Mark, run: int) -> int:
    """Returns until when a restart loop is suspected because the bridge that saw it is gone, or 0."""
    trial = mark.trial
    is_suspected = len(trial.signs_ms) >= CRASH_LOOP_SIGNALS and trial.run != run
    if not is_suspected:
        return 0
    return trial.calm_ms + trial.soak_ms + UNWATCHED_MS


def unrecovered(record: DeviceRecord, now_ms: int) -> list[Path]:
    """Returns the fields that rollouts sent before a device crashed or restarted, unless it recovered."""
    paths = []
    age_ms = now_ms - record.created_ms
    for mark in record.marks[:]:
        trial = mark.trial
        if trial.grave and (trial.away or age_ms < evidence.soak_end(record, mark)):
            paths += marks.sent_paths(mark)
    return paths


def record_event(record: DeviceRecord, event: Event, now_ms: int, run: int) -> bool:
    """Records a connection event seen by the bridge's `run`. Returns whether the record changed."""
    before = record.SerializeToString()
    at_ms = now_ms - record.created_ms - event.ago_ms
    for mark in record.marks[:]:
        was_sent = mark.HasField("fetched_ms") or mark.restored
        if mark.HasField("trial") and was_sent and at_ms >= marks.sent_ms(mark):
            _record_in_trial(record, mark, event, at_ms, run)
    if event.kind != Event.KIND_CAME:
        record.connection.was_brief = event.brief
    return record.SerializeToString() != before


def _record_in_trial(record: DeviceRecord, mark: Mark, event: Event, at_ms: int, run: int) -> None:
    trial = mark.trial
    connection = record.connection
    if at_ms < unwatched_until(mark, run):
        trial.calm_ms = max(trial.calm_ms, at_ms)
    is_confirmed = evidence.is_confirmed(mark) or not Confirmations(record).unconfirmed(mark)
    has_soaked = at_ms - event.unnoticed_ms >= evidence.soak_end(record, mark)
    if is_confirmed and has_soaked and not trial.away and not marks.may_have_missed(mark):
        return
    is_habit = event.brief and connection.was_brief
    stays_connected = not event.brief or (connection.HasField("was_brief") and not connection.was_brief)
    if event.kind == Event.KIND_CAME:
        is_signal = trial.restarts
        if marks.may_have_missed(mark):  # it is sent the values again; a goodbye excuses it only twice
            trial.unasked = trial.away or not trial.received_ms
            trial.received_ms = at_ms
        if trial.away or trial.restarts:
            trial.away = False
            trial.calm_ms = max(trial.calm_ms, at_ms)
    elif event.kind == Event.KIND_GOODBYE:
        is_signal = False
        trial.restarts |= not is_habit
        trial.grave |= stays_connected
    else:
        is_signal = True
        trial.away = True
        trial.grave |= stays_connected or (event.kind == Event.KIND_CLOSED and not is_habit)
    trial.run = run
    if is_signal and (is_confirmed or trial.grave) and len(trial.signs_ms) < CRASH_LOOP_SIGNALS:
        trial.signs_ms.append(at_ms)


def record_return(record: DeviceRecord, now_ms: int) -> bool:
    """Records that a device is back online, in case the bridge missed that. Returns whether it was away."""
    away = [mark.trial for mark in record.marks[:] if mark.trial.away]
    for trial in away:
        trial.away = False
        trial.calm_ms = now_ms - record.created_ms
    return bool(away)
