"""The rollouts of a document as layers over its desired section: who holds a field, and what lies below.

Invariant: after any undos, in any order, the section is as if those rollouts had never run. But where it
had no value, a device that has fetched the rollout's gets what it reported before.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from holdfast._shared.documents import marks, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Field, Holder, Mark
from holdfast._shared.documents.patches import Json, Path

_DECIDED: Final = (Holder.ROLLOUT, Holder.HAND, Holder.DEVICE)


class Remainder(NamedTuple):
    """A document without one rollout. later: each later mark, and its fields with their new predecessors."""

    desired: Json
    later: list[tuple[Mark, list[Field]]]


def field_over(values: Json, path: Path) -> Field:
    """The field of a rollout that sets or deletes this path."""
    for depth, name in enumerate(path[:-1], 1):
        if type(values.get(name)) is not dict:
            return Field(path, depth, values.get(name))
        values = values[name]
    return Field(path, len(path), values.get(path[-1]))


def laid_over(values: Json, given: dict[Path, Any]) -> Json:
    """A copy with these values. None deletes a field."""
    result = patches.merged({}, values)
    for path, value in given.items():
        marks.assign(result, path, value)
    return result


def held_paths(document: Document, mark: Mark) -> list[Path]:
    """Of the fields that have the rollout's values: not taken back, set by hand or covered by a later one."""
    covered = [path for later in _later(document, mark) for path in marks.paths_of(later)]
    return [path for path in marks.paths_of(mark) if not any(marks.overlap(path, it) for it in covered)]


def without(document: Document, mark: Mark, present: Json, fallbacks: dict[Path, Any]) -> Remainder:
    """Lifts the later layers and this one, and then lays the later ones again.

    present: the desired values. fallbacks: for those of its fields that have no predecessor.
    """
    desired, lifted = patches.merged({}, present), []
    for layer in [*reversed(_later(document, mark)), mark]:
        lifted.append((layer, {path: patches.at(desired, path) for path in marks.paths_of(layer)}))
        for field in marks.fields_of(layer):
            if field.holder == Holder.ROLLOUT:
                marks.restore(desired, field)
    for field in marks.fields_of(mark):
        if field.holder == Holder.ROLLOUT and field.predecessor is None and field.path in fallbacks:
            marks.assign(desired, field.path, fallbacks[field.path])
    later = []
    for layer, given in reversed(lifted[:-1]):
        fields = marks.fields_of(layer)
        fields = [field_over(desired, it.path) if it.holder == Holder.ROLLOUT else it for it in fields]
        later.append((layer, fields))
        desired = laid_over(desired, given)
    return Remainder(desired, later)


def merge_defaults(document: Document, leaving: list[Mark]) -> None:
    """Prepares these marks, oldest first, to be taken back together, so that none uncovers another."""
    for mark in leaving:
        for heir in marks.hand_up(mark, _later(document, mark)):
            if heir in leaving and mark.HasField("fetched_ms"):  # the device runs one of the two defaults
                heir.fetched_ms, heir.unchanged = max(heir.fetched_ms, mark.fetched_ms), False


def takes_default(document: Document, field: Field) -> bool:
    """Whether nobody but a standing rollout has set or deleted the field."""
    for mark in reversed(document.record.marks):
        for each in marks.fields_of(mark):
            if each.holder in _DECIDED and marks.overlap(each.path, field.path):
                return each.holder == Holder.ROLLOUT and mark.standing
    return field.predecessor is None or marks.has_fallback(document, field.path, field.predecessor)


def _later(document: Document, mark: Mark) -> list[Mark]:
    every = document.record.marks[:]
    return every[every.index(mark) + 1 :]
