"""Keeps the layers of a device's own values: those of patches and rows, and above them ordinary rollouts.

The marks of a document lie over each other, oldest first. A trial record is a layer without values, since its
group gives those. But it loses its fields to a patch or a row like any other mark.

Invariants:
- After any undos, in any order, the own values are as if those rollouts had never run. The exception is a
  field that had no value: a device that has fetched the rollout's value may get what it reported before.
- A rollout that loses a field keeps its evidence about the device.

See docs/internals/rollouts.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from holdfast._shared.documents import confirmation, marks, patches
from holdfast._shared.documents.marks import Field, Holder, Mark, Marked
from holdfast._shared.documents.patches import Json, Path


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


def _overlaps(path: Path, paths: Iterable[Path]) -> bool:
    return any(marks.overlap(path, each) for each in paths)


class Layer:
    """The editable form of a mark.

    Attributes:
        values: The values of the fields that it holds, once `Stack` has lifted it.
        lost: The values that it has just lost, and that the device has fetched.
        answered: The new value of `Mark.answered`.
    """

    def __init__(self, mark: Mark) -> None:
        self.mark = mark
        self.fields = marks.fields_of(mark)
        self.answered = mark.answered
        self.values: dict[Path, Any] = {}
        self.lost: dict[Path, Any] = {}

    def decisions(self) -> list[Field]:
        return [each for each in self.fields if each.holder != Holder.UNCONFIRMED]

    def held(self) -> list[Field]:
        return [each for each in self.fields if each.holder == Holder.ROLLOUT]

    def decide(self, new: Field) -> None:
        """Replaces the decision about a field."""
        self.fields = [
            new if it.path == new.path and it.holder != Holder.UNCONFIRMED else it for it in self.fields
        ]


class Stack:
    """A device's own values, taken apart into layers and the values below them.

    Change it, and call `own` for the result. The document's marks stay as they are until `save`.
    """

    def __init__(self, document: Marked, own: Json, lowest: Mark | None = None) -> None:
        """Lifts the layers from `lowest` upwards, or all of them, off the present values `own`."""
        self._document = document
        every = document.record.marks[:]
        self.layers = [*map(Layer, every)]
        self._base = patches.merged({}, own)
        self._first = 0 if lowest is None else every.index(lowest)
        self._untried: list[Path] = []
        for layer in reversed(self.layers[self._first :]):
            values = self._base
            if layer.mark.group:
                values = marks.values_of(document.record.desired)
            layer.values = {each.path: patches.at(values, each.path) for each in layer.held()}
            if not layer.mark.group:
                for field in layer.held():
                    marks.restore(self._base, field)

    def _lifted(self) -> list[Layer]:
        """Returns the lifted layers of ordinary rollouts."""
        return [layer for layer in self.layers[self._first :] if not layer.mark.group]

    def own(self) -> Json:
        """Lays the lifted layers over the base again."""
        own = self._base
        for layer in self._lifted():
            layer.fields = [
                field_over(own, it.path) if it.holder == Holder.ROLLOUT else it for it in layer.fields
            ]
            own = laid_over(own, layer.values)
        return own

    def held(self) -> list[Path]:
        """Returns what `ordinary_paths` will return after `save`."""
        return [each.path for layer in self.layers if not layer.mark.group for each in layer.held()]

    def save(self) -> None:
        for layer in self.layers:
            mark = layer.mark
            before = layer.mark.fields
            if layer.lost and mark.HasField("trial"):
                self._keep_soak_start(layer)
            marks.store_fields(mark, layer.fields)
            mark.answered = layer.answered
            self._document.must_be_stored |= before != mark.fields

    def _keep_soak_start(self, layer: Layer) -> None:
        """Stores when the device reported the lost values, because its later reports will be of others."""
        confirmations = confirmation.Confirmations(self._document.record)
        trial = layer.mark.trial
        paths = [
            at for at, it in layer.lost.items() if it is not None and not confirmations.objection(at, it)
        ]
        trial.calm_ms = max(trial.calm_ms, confirmations.reported_ms(paths))

    def _lose(self, layer: Layer, field: Field, holder: Holder) -> None:
        """Passes a field to another holder."""
        assert holder != Holder.ROLLOUT, "a rollout never regains a field"
        mark = layer.mark
        path = field.path
        if field.holder == Holder.ROLLOUT:
            value = layer.values.pop(path, None)
            mark.has_refused |= holder == Holder.DEVICE
            if mark.HasField("fetched_ms"):
                layer.lost[path] = value
            if path in self._untried and path in layer.lost and holder != Holder.DEVICE:
                marks.add_doubt(self._document.record, layer.fields, path)
                layer.answered = False
        elif field.holder == Holder.DEVICE:  # its own value was its answer
            layer.answered = True
        layer.decide(Field(path, field.depth, None, holder))

    # ---- own values ----

    def set_by_hand(self, paths: Collection[Path], untried: list[Path], *, from_device: bool = False) -> None:
        """Records that a patch sets or unsets these fields, whether or not their values change.

        `untried` is the result of `confirmation.untried` before the patch. A rollout that loses a field also
        frees it from the earlier ones that it has overridden. Do not call `own` afterwards.
        """
        lost = list(paths)
        self._untried = untried
        for layer in reversed(self.layers):
            for field in layer.decisions():
                if not _overlaps(field.path, lost) or (field.holder == Holder.DEVICE and from_device):
                    continue
                is_held = field.holder == Holder.ROLLOUT
                is_open = is_held and field.path in untried and layer.mark.HasField("fetched_ms")
                if is_open and from_device:
                    self._lose(layer, field, Holder.DEVICE)
                else:
                    self._lose(layer, field, Holder.HAND)
                if is_held:
                    lost.append(field.path)
        _disown_fallbacks(self._document, paths)

    def cleared_by_device(self, paths: Collection[Path]) -> None:
        """Records that the device has written these fields, as some firmware does to acknowledge a value.

        That changes nothing for a value that it has fetched. But it cannot be acknowledging one that it has
        not.
        """
        for layer in self.layers:
            awaited = marks.awaited_paths(layer.mark)
            for field in layer.decisions():
                if _overlaps(field.path, paths) and (field.path in awaited or field.holder == Holder.OWN):
                    self._lose(layer, field, Holder.HAND)

    def replace_own(self, row: Json) -> Json:
        """Makes a row the device's only own values, and returns them."""
        self._base = row
        self._release([marks.EVERYTHING])
        for layer in self.layers:
            for field in layer.held():
                if field_over(row, field.path).predecessor is not None:
                    self._lose(layer, field, Holder.OWN)
        return self.own()

    def reset(self, paths: Collection[Path]) -> Json:
        """Removes the own values at and below these paths, and returns the others."""
        for layer in self._lifted():  # a rollout may have set more than is reset
            lost = {path: it for path, it in layer.values.items() if _overlaps(path, paths)}
            self._base = laid_over(self._base, lost)
        for path in paths:
            marks.restore(self._base, Field(path, 1, None))
        self._release(paths)
        return self.own()

    def _release(self, paths: Collection[Path]) -> None:
        """Forgets which of these fields were set or unset by hand, or by ordinary rollouts."""
        self._untried = confirmation.untried(self._document.record)
        for layer in self.layers:
            for field in layer.decisions():
                is_candidate = layer.mark.group and field.holder == Holder.ROLLOUT
                if _overlaps(field.path, paths) and not is_candidate:
                    self._lose(layer, field, Holder.OWN)
        _disown_fallbacks(self._document, paths)

    # ---- the lowest lifted layer ----

    def give_up(self, paths: Collection[Path]) -> None:
        """Takes these fields from it."""
        layer = self.layers[self._first]
        self._untried = confirmation.untried(self._document.record)
        for field in layer.held():
            if field.path in paths:
                self._lose(layer, field, Holder.OWN)

    def remove(self, fallbacks: dict[Path, Any]) -> None:
        """Leaves it out. `fallbacks` has the values for those of its fields that have no predecessor."""
        layer = self.layers[self._first]
        self._first += 1
        for field in layer.held():
            if field.predecessor is None and field.path in fallbacks:
                marks.assign(self._base, field.path, fallbacks[field.path])
        layer.fields = [each for each in layer.fields if each.holder != Holder.ROLLOUT]


def lose(document: Marked, trial: Mark, paths: Collection[Path]) -> None:
    """Takes fields from a trial record, because the device has left the group or another one decides them."""
    if paths:
        stack = Stack(document, {}, trial)
        stack.give_up(paths)
        stack.save()


def _disown_fallbacks(document: Marked, paths: Collection[Path]) -> None:
    """Makes the values at these paths count as the device's own, even if they began as fallbacks."""
    for mark in document.record.marks[:]:
        before = marks.restored_of(mark)
        after = [it._replace(is_fallback=False) if _overlaps(it.path, paths) else it for it in before]
        if after != before:
            mark.restored = patches.dumps(after)
            document.must_be_stored = True


# ---- reading ----


def held_paths(document: Marked, mark: Mark) -> list[Path]:
    """Returns the paths that have the rollout's values, because no later rollout lies over them."""
    every = document.record.marks[:]
    hidden = [path for later in every[every.index(mark) + 1 :] for path in marks.paths_of(later)]
    return [path for path in marks.paths_of(mark) if not _overlaps(path, hidden)]


def ordinary_paths(document: Marked, *, only_fetched: bool = False) -> list[Path]:
    """Returns the paths that ordinary rollouts have set or deleted."""
    ordinary = (mark for mark in document.record.marks[:] if not mark.group)
    counted = (mark for mark in ordinary if not (only_fetched and marks.is_new(mark)))
    return [path for mark in counted for path in marks.paths_of(mark)]


# ---- adding layers ----


def add(document: Marked, new: Mark) -> list[Path]:
    """Adds a rollout's mark in place of its earlier one, and evicts old ones if necessary.

    Returns the paths of the ordinary rollouts that it has evicted.
    """
    every = document.record.marks
    evicted = []
    earlier = marks.find(document, new.id)
    if earlier is not None:
        every.remove(earlier)
    while True:
        spare = [each for each in every[:] if not _decides_a_value(document, each)]
        if not spare or _has_room(spare, new):
            break
        oldest = min(spare, key=lambda mark: (not mark.withdrawn, not mark.group))
        at = every[:].index(oldest)
        if not oldest.group:
            evicted += marks.paths_of(oldest)
            _bury(every[:at], marks.paths_of(oldest))
        del every[at]
    every.append(new)
    return evicted


def _has_room(spare: list[Mark], new: Mark) -> bool:
    """Returns whether a new mark fits beside the marks that could be evicted."""
    if len(spare) >= marks.MARKS_MAX:
        return False
    return sum(it.ByteSize() for it in (*spare, new)) <= marks.MARKS_BYTES_MAX


def _decides_a_value(document: Marked, mark: Mark) -> bool:
    """Returns whether a mark must stay, because it is why the device has a candidate or an old default."""
    if mark.withdrawn or not (mark.group or mark.standing):
        return False
    rule = document.groups.by_change.get(mark.id)
    return rule is None or any(each.id == mark.id for each in rule.candidates)


def _bury(earlier: list[Mark], paths: list[Path]) -> None:
    """Takes these fields from the marks below an evicted one, whose values stay as the device's own."""
    for layer in map(Layer, reversed(earlier)):
        for field in layer.decisions():
            if _overlaps(field.path, paths):
                layer.decide(Field(field.path, field.depth, None, Holder.HAND))
                if field.holder == Holder.ROLLOUT:
                    paths.append(field.path)
        marks.store_fields(layer.mark, layer.fields)
