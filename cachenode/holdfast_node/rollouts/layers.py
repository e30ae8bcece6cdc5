"""Treats a document's rollouts as layers over its desired section.

The layers determine who holds a field, and which value lies below it.

Invariant: after any undos, in any order, the section is as if those rollouts had never run. The exception is
a field that had no value: a device that has fetched the rollout's value gets what it reported before.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from holdfast._shared.documents import marks, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Field, Holder, Mark
from holdfast._shared.documents.patches import Json, Path

_DECIDED: Final = (Holder.ROLLOUT, Holder.HAND, Holder.DEVICE)


class Remainder(NamedTuple):
    """A device's desired values and later rollout marks, after one rollout has been removed.

    Attributes:
        later: Each later mark, with its fields and their new predecessors.
    """

    desired: Json
    later: list[tuple[Mark, list[Field]]]


def field_over(values: Json, path: Path) -> Field:
    """Returns the `Field` for a rollout that sets or deletes `path`, with the value that it replaces."""
    for depth, name in enumerate(path[:-1], 1):
        if type(values.get(name)) is not dict:
            return Field(path, depth, values.get(name))
        values = values[name]
    return Field(path, len(path), values.get(path[-1]))


def laid_over(values: Json, given: dict[Path, Any]) -> Json:
    """Returns a copy of `values` with `given` applied. A value of None deletes its field."""
    result = patches.merged({}, values)
    for path, value in given.items():
        marks.assign(result, path, value)
    return result


def held_paths(document: Document, mark: Mark) -> list[Path]:
    """Returns the paths that still have the rollout's values.

    These have not been taken back, set by hand or covered by a later rollout.
    """
    covered = [path for later in _later(document, mark) for path in marks.paths_of(later)]
    return [path for path in marks.paths_of(mark) if not any(marks.overlap(path, it) for it in covered)]


def without(document: Document, mark: Mark, present: Json, fallbacks: dict[Path, Any]) -> Remainder:
    """Computes the desired values without one rollout, reapplying the rollouts that came after it.

    `present` holds the current desired values, and `fallbacks` the values for the mark's fields that have no
    predecessor.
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
    """Prepares the standing rollouts in `leaving`, oldest first, to be taken back together.

    Afterwards, taking one back does not restore the default of another.
    """
    for mark in leaving:
        for heir in marks.hand_up(mark, _later(document, mark)):
            if heir in leaving and mark.HasField("fetched_ms"):  # the device runs one of the two defaults
                heir.fetched_ms, heir.unchanged = max(heir.fetched_ms, mark.fetched_ms), False


def takes_default(document: Document, field: Field) -> bool:
    """Returns whether a field may get a default: only standing rollouts, if any, set or deleted it."""
    for mark in reversed(document.record.marks):
        for each in marks.fields_of(mark):
            if each.holder in _DECIDED and marks.overlap(each.path, field.path):
                return each.holder == Holder.ROLLOUT and mark.standing
    return field.predecessor is None or marks.has_fallback(document, field.path, field.predecessor)


def _later(document: Document, mark: Mark) -> list[Mark]:
    every = document.record.marks[:]
    return every[every.index(mark) + 1 :]
