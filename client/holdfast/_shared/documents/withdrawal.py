"""Records in a mark that its rollout was taken back, and what the device must now confirm."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from holdfast._shared.documents import marks, patches
from holdfast._shared.documents.marks import Field, Holder, Mark, Marked, Restored
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.path_set import PathSet
from holdfast.v1.device_record_pb2 import DeviceRecord


def withdraw(
    document: Marked,
    mark: Mark,
    given: Mapping[Path, Any],
    held: Collection[Path],
    changed: Sequence[Restored],
) -> None:
    """Withdraws a mark, and begins the trial of the restored values with the same soak time.

    Args:
        document: The document that has the mark.
        mark: The mark, whose fields are still those from before the undo.
        given: The rollout's values.
        held: The result of `layers.held_paths` before the undo.
        changed: The fields whose values the undo changes.
    """
    record = document.record
    has_it = not mark.withdrawn and (mark.unchanged or mark.HasField("fetched_ms"))
    restored: Sequence[Restored] = []
    if has_it or _may_run_another(record, mark, given):
        restored = changed
    kept = []
    for field in marks.fields_of(mark):
        if field.holder != Holder.ROLLOUT:
            kept.append(field)
        elif field.path not in held:
            kept.append(Field(field.path, field.depth, None, Holder.LATER_ROLLOUT))
    reported = marks.values_of(record.reported)
    for path, value, _ in changed:  # the report is from before the rollout, or has no such field
        actual = patches.at(reported, path)
        if value is None:
            is_doubtful = bool(restored) and not patches.agrees(given.get(path), actual)
        else:
            is_doubtful = patches.agrees(value, actual) or marks.may_be_queued(record, path)
        if is_doubtful:
            marks.add_doubt(record, kept, path)
    if has_it or restored:
        mark.restored = patches.dumps(restored) if restored else ""
        mark.restored_ms = document.now_ms - record.created_ms
        mark.trial.CopyFrom(DeviceRecord.Trial(soak_ms=mark.trial.soak_ms, is_mute=mark.trial.is_mute))
    marks.store_fields(mark, kept)
    mark.withdrawn = document.must_be_stored = True
    mark.ClearField("fetched_ms")
    mark.ClearField("fallbacks")


def _may_run_another(record: DeviceRecord, mark: Mark, given: Mapping[Path, Any]) -> bool:
    """Returns whether another rollout's value was taken back while this rollout overrode it."""
    own = PathSet(given)
    taken_back = (each for each in record.marks[:] if each.restored_ms)
    overridden = (path for each in taken_back for path in marks.paths_of(each, Holder.LATER_ROLLOUT))
    return not mark.withdrawn and any(map(own.overlaps, overridden))
