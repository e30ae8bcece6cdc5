"""Says where each value of a document comes from: `rollouts`, `defaults`, `unset` and `fallbacks`."""

from __future__ import annotations

from typing import Final

from holdfast._shared.documents import composing, marks, old_marks, patches, rows, trials
from holdfast._shared.documents.groups import Default
from holdfast._shared.documents.inheritance import FALLBACK, Inheritance
from holdfast._shared.documents.marks import Marked
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.path_set import PathSet
from holdfast.v1 import devices_pb2 as pb

_NOT_YET: Final = "it arrives with the device's next sync or write, or with its first row in a followed table"


def copy_sources(document: Marked, to: pb.DeviceDocument) -> None:
    """Describes the stored settings, which the latest change of a group may not have reached yet."""
    document = old_marks.readable(document)
    record = document.record
    notes = Inheritance.of(record)
    desired = marks.values_of(record.desired)
    offered = _offered(document, notes)
    rollouts = {path: mark.name for path, mark in marks.holders(record).items() if not mark.group}
    taken = PathSet([*patches.fields(composing.without(desired, notes.inherited)), *notes.unset, *rollouts])
    fallbacks = marks.restored_fallbacks(record).items()
    to.fallbacks.extend(
        patches.pointer(path)
        for path, value in fallbacks
        if path not in notes.inherited and patches.is_identical(patches.at(desired, path), value)
    )
    for path, group in notes.inherited.items():
        if group == FALLBACK:
            to.fallbacks.append(patches.pointer(path))
            continue
        stored = Default(patches.at(desired, path), None)
        name, default = offered.pop(path, (group, stored))
        if name != group or not patches.is_identical(default.value, stored.value):
            default = stored
        problem = notes.problems.get(group, "")
        if not (default is stored or path in notes.winners or old_marks.lists(problem, default)):
            problem = ""
        to.defaults.append(_message(path, group, default, problem, applies=True))
        if default.change is not None:
            rollouts[path] = default.change.rollout
    for path, (group, default) in offered.items():
        problem = ""
        if not taken.overlaps(path):
            problem = notes.problems.get(group, _NOT_YET)
        to.defaults.append(_message(path, group, default, problem, applies=False))
    to.rollouts.update({patches.pointer(path): name for path, name in rollouts.items()})
    to.unset.extend(map(patches.pointer, notes.unset))


def _offered(document: Marked, notes: Inheritance) -> dict[Path, tuple[str, Default]]:
    """Returns the defaults that the device would get if it had no values of its own."""
    record = document.record
    if rows.is_deleted(record):
        return {}
    rules = document.groups.of_device(document.device, marks.values_of(record.labels))
    offers = composing.offers_of_groups(rules, trials.candidates(document), notes.winners)
    return composing.compose({}, offers, PathSet()).sources


def _message(path: Path, group: str, default: Default, problem: str, *, applies: bool) -> pb.DeviceDefault:
    return pb.DeviceDefault(
        path=patches.pointer(path),
        value=patches.dumps(default.value),
        group=group,
        rollout=default.change.rollout if default.change else group,
        applies=applies,
        problem=problem,
    )
