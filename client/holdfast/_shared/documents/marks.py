"""Maintains a document's *marks*, the records of the rollouts that have changed it.

A mark says who holds each field, the field's previous value (its predecessor), and when the device made
contact.

Invariants:
- A value and its predecessor are stored in the same write.
- A step of a rollout changes a document only if its number is above that of the mark.

`layers.py` decides who holds a field, and holdfast_node/rollouts what the marks mean for a rollout. See
docs/internals/rollouts.md.
"""

from __future__ import annotations

import enum
import json
from typing import Any, Final, NamedTuple, Protocol

from holdfast._shared.documents import patches
from holdfast._shared.documents.groups import Groups, State
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.section import Section
from holdfast.v1.device_record_pb2 import DeviceRecord

Mark = DeviceRecord.Mark

MARKS_MAX = 16
MARKS_BYTES_MAX = 256 << 10
EVERYTHING: Final[Path] = ()


class Marked(Protocol):
    """The interface that the functions for rollout marks need from a `Document`."""

    device: str
    record: DeviceRecord
    groups: Groups
    now_ms: int
    must_be_stored: bool


class Holder(enum.IntEnum):
    """Who last decided the value of a field. The numbers are stored.

    DEVICE means that the device answered the rollout's value with one of its own. OWN means that a row, a
    reset or its groups have decided the field.

    UNCONFIRMED is a note beside a decision, a doubt: the device may be running a value other than the one it
    last reported.
    """

    ROLLOUT = 0
    HAND = 1
    LATER_ROLLOUT = 2
    UNCONFIRMED = 3
    DEVICE = 4
    OWN = 5


class Field(NamedTuple):
    """A field that a rollout has set or deleted.

    Attributes:
        depth: How many names of the path lead to the predecessor. It is less than the path's length if a
            parent object did not exist.
        predecessor: The previous value, or None if there was none.
    """

    path: Path
    depth: int
    predecessor: Any
    holder: int = Holder.ROLLOUT


class Restored(NamedTuple):
    """A field whose rollout value was undone after the device had fetched it.

    Attributes:
        value: The value that the device should return to, or None if it is not known.
        is_fallback: Whether `desired` has the value only because the device reported it before the rollout.
    """

    path: Path
    value: Any
    is_fallback: bool


def doubt(path: Path) -> Field:
    return Field(path, len(path), None, Holder.UNCONFIRMED)


def add_doubt(record: DeviceRecord, fields: list[Field], path: Path) -> None:
    """Marks a field as unconfirmed, twice if a value for it may still be queued at a broker.

    Each report clears one doubt, and a device may send its first report before it reads the queued value.
    """
    needed = 2 if may_be_queued(record, path) else 1
    fields += [doubt(path)] * (needed - fields.count(doubt(path)))


def overlap(one: Path, other: Path) -> bool:
    """Returns whether the paths are equal, or one is a prefix of the other."""
    return one[: len(other)] == other[: len(one)]


def fields_of(mark: Mark) -> list[Field]:
    return [Field(tuple(path), *rest) for path, *rest in patches.loads(mark.fields or "[]")]


def store_fields(mark: Mark, fields: list[Field]) -> None:
    if fields:
        mark.fields = patches.dumps([[*each[:3], int(each.holder)] for each in fields])
    else:
        mark.fields = ""


def fallbacks_of(mark: Mark) -> dict[Path, Any]:
    return {tuple(path): value for path, value in patches.loads(mark.fallbacks or "[]")}


def restored_of(mark: Mark) -> list[Restored]:
    return [Restored(tuple(path), *rest) for path, *rest in patches.loads(mark.restored or "[]")]


def restored_fallbacks(record: DeviceRecord) -> dict[Path, Any]:
    """Returns the values that undos have copied from the device's report, and that nobody has set since."""
    restored = (each for mark in record.marks[:] if mark.restored for each in restored_of(mark))
    return {each.path: each.value for each in restored if each.is_fallback}


def paths_of(mark: Mark, holder: Holder = Holder.ROLLOUT) -> list[Path]:
    return [each.path for each in fields_of(mark) if each.holder == holder]


def _may_have(mark: Mark, holder: Holder) -> bool:
    """Returns False if no field has this holder, which most contacts can tell without parsing."""
    return f",{holder:d}]" in mark.fields


def has_doubts(mark: Mark) -> bool:
    return _may_have(mark, Holder.UNCONFIRMED)


def holders(record: DeviceRecord) -> dict[Path, Mark]:
    """Maps each field that a rollout controls to the mark of the latest such rollout."""
    return {path: mark for mark in record.marks[:] for path in paths_of(mark)}


def find(document: Marked, rollout_id: int) -> Mark | None:
    return next((mark for mark in document.record.marks[:] if mark.id == rollout_id), None)


def assign(values: Json, path: Path, value: Any) -> None:
    """Sets a field, creating its parent objects. A value of None deletes it and creates nothing."""
    for name in path[:-1]:
        if type(values.get(name)) is not dict:
            if value is None:
                return
            values[name] = {}
        values = values[name]
    if value is None:
        values.pop(path[-1], None)
    else:
        values[path[-1]] = value


def restore(values: Json, field: Field) -> None:
    """Restores the value that a field had before a rollout.

    Parent objects that were created for the field are removed if they are now empty.
    """
    path = field.path
    while len(path) > field.depth:
        assign(values, path, None)
        path = path[:-1]
        if patches.at(values, path) != {}:
            return
    assign(values, path, field.predecessor)


# ---- the device's contacts ----


def values_of(section: DeviceRecord.Section) -> Json:
    return dict(patches.loads(section.json or "{}"))


def delta(record: DeviceRecord) -> Json:
    """Returns the delta between `desired` and the report, ignoring reported fields that are in doubt."""
    return patches.delta(values_of(record.desired), trusted_report(record))


def doubted(record: DeviceRecord) -> list[Path]:
    return [path for mark in record.marks[:] for path in paths_of(mark, Holder.UNCONFIRMED)]


def needs_two_reports(record: DeviceRecord) -> bool:
    """Returns whether a field stays in doubt after its next report."""
    paths = doubted(record)
    return len(set(paths)) < len(paths)


def trusted_report(record: DeviceRecord) -> Json:
    """Returns the device's reported values, without fields that are marked unconfirmed.

    The device may have applied a rollout's value without reporting it, and must then learn the next one, even
    if its old report agrees with that.
    """
    reported = values_of(record.reported)
    for path in doubted(record):
        assign(reported, path, None)
    return reported


def is_new(mark: Mark) -> bool:
    """Returns whether a rollout has given the device something to try, and it has never fetched that."""
    return not (mark.withdrawn or mark.unchanged or mark.HasField("fetched_ms"))


def awaited_paths(mark: Mark) -> list[Path]:
    """Returns the fields that a rollout holds, and that the device has yet to fetch."""
    if not is_new(mark):
        return []
    return paths_of(mark)


def unfetched(record: DeviceRecord) -> list[Mark]:
    """Returns the marks of the rollouts that are waiting for the device to fetch its settings."""
    return [each for each in record.marks[:] if awaited_paths(each)]


def fetched_values(record: DeviceRecord, own: Json) -> Json:
    """Returns own values without those of the ordinary rollouts that the device has not fetched yet."""
    own = patches.merged({}, own)
    for mark in reversed(unfetched(record)):
        if mark.group:
            continue
        for field in fields_of(mark):
            if field.holder == Holder.ROLLOUT:
                restore(own, field)
    return own


def sent_ms(mark: Mark) -> int:
    """Returns when the device fetched a rollout's values or, if they were withdrawn, when that happened."""
    if mark.withdrawn:
        return mark.restored_ms
    return mark.fetched_ms


def sent_paths(mark: Mark) -> list[Path]:
    if mark.withdrawn:
        return [each.path for each in restored_of(mark)]
    return paths_of(mark)


def may_have_missed(mark: Mark) -> bool:
    """Returns whether a bridge pushed a rollout's values unrequested, and nothing shows that they arrived."""
    return mark.trial.unasked and not (mark.answered or mark.trial.grave or mark.withdrawn)


def may_be_queued(record: DeviceRecord, path: Path) -> bool:
    """Returns whether a rollout's value for this field may be queued at a broker for a sleeping device."""
    connection = record.connection
    for mark in filter(may_have_missed, record.marks[:]):
        is_awake = connection.connected and connection.run == mark.trial.run and not connection.was_brief
        if not is_awake and any(overlap(path, each) for each in paths_of(mark)):
            return True
    return False


def is_down(mark: Mark) -> bool:
    """Returns whether the device disconnected during a rollout's trial, and sleep does not explain it."""
    return mark.trial.away and mark.trial.grave


def record_fetch(document: Marked, *, unasked_by: int | None = None) -> bool:
    """Records in the rollout marks that the device fetched its settings. Returns whether a write is needed.

    If a bridge pushes the settings without a request, `unasked_by` is the run of that bridge.
    """
    record = document.record
    waiting = unfetched(document.record)
    age_ms = document.now_ms - record.created_ms
    has_received = unasked_by is None and _record_receipt(record, age_ms)
    for mark in waiting:
        mark.fetched_ms = age_ms
        mark.answered = False
        if unasked_by is not None and mark.HasField("trial"):
            mark.trial.unasked = True
            mark.trial.run = unasked_by
    return bool(waiting) or has_received


def _record_receipt(record: DeviceRecord, age_ms: int) -> bool:
    """Records that the device received rollout values that it may have missed, which starts their deadline.

    Returns whether there were any such values.
    """
    missed = [mark.trial for mark in record.marks[:] if may_have_missed(mark)]
    for trial in missed:
        trial.unasked = False
        trial.received_ms = max(trial.received_ms, age_ms)
    return bool(missed)


def record_contact(document: Marked, *, is_sync: bool, reported: str = "", is_current: bool = False) -> bool:
    """Updates the rollout marks after a device's sync or applied report. Returns whether a write is needed.

    `reported` is the report's patch. `is_current` means that the device reports having applied all of
    `desired`.
    """
    record = document.record
    age_ms = document.now_ms - record.created_ms
    must_write = _record_receipt(record, age_ms)
    for mark in record.marks[:]:
        if has_doubts(mark):
            report = None if is_current else json.loads(reported or "{}")
            must_write |= _confirm(record, mark, report, age_ms)
    if not is_sync:
        for mark in unfetched(record):
            if _is_reported(record, mark):  # so it has fetched the values in a way that no node has seen
                mark.fetched_ms = age_ms
    for mark in record.marks[:]:
        if reported and mark.group and not mark.has_run and _runs_candidate(document, mark):
            mark.has_run = must_write = True
        if mark.HasField("fetched_ms") and not mark.answered:
            mark.answered = must_write = True
    return (is_sync and record_fetch(document)) or must_write


def _runs_candidate(document: Marked, mark: Mark) -> bool:
    """Returns whether the device reports what it has fetched of a candidate, even if it has lost it since."""
    rule = document.groups.by_change.get(mark.id)
    change = rule and rule.find(mark.id)
    if not (rule and change and change.state is State.TRYING and mark.HasField("fetched_ms")):
        return False
    values = rule.fields_of(change)
    reported = values_of(document.record.reported)
    given = [each.path for each in fields_of(mark) if values.get(each.path) is not None]
    return bool(given) and all(patches.agrees(values[path], patches.at(reported, path)) for path in given)


def _is_reported(record: DeviceRecord, mark: Mark) -> bool:
    """Returns whether the device reports all the rollout's fields with their desired values.

    Deletions alone prove nothing.
    """
    desired = values_of(record.desired)
    reported = trusted_report(record)
    pairs = [(patches.at(desired, path), patches.at(reported, path)) for path in paths_of(mark)]
    return any(wanted is not None for wanted, _ in pairs) and all(patches.agrees(*pair) for pair in pairs)


def _confirm(record: DeviceRecord, mark: Mark, report: Json | None, age_ms: int) -> bool:
    """Removes one UNCONFIRMED entry from a mark for each reported field, or all if `report` is None.

    Returns whether it cleared any.
    """
    before = fields_of(mark)
    if report is None:
        after = [each for each in before if each.holder != Holder.UNCONFIRMED]
    else:
        named = patches.fields(report)
        after = before[:]
        for path, field in {each.path: each for each in before if each.holder == Holder.UNCONFIRMED}.items():
            if any(overlap(path, each) for each in named):
                after.remove(field)
                if field in after and _has_read_past(record, mark, path, age_ms):
                    after.remove(field)
    store_fields(mark, after)
    if after != before and mark.HasField("trial"):
        mark.trial.calm_ms = max(mark.trial.calm_ms, age_ms)
    return after != before


def _has_read_past(record: DeviceRecord, mark: Mark, path: Path, age_ms: int) -> bool:
    """Returns whether the device has just reported a later value than an undo's, so it has read its queue."""
    report = Section("reported", record.reported, 0)
    restored = next((each.value for each in restored_of(mark) if each.path == path), None)
    if restored is None or report.changed_ms(path) < age_ms:
        return False
    return not patches.agrees(restored, patches.at(report.values, path))
