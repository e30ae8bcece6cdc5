"""The one rule that says who decides a setting: a device's own value wins, or else its group's default.

Own values are those of patches, rows and ordinary rollouts. A field that was unset has the own value "none".
The marks of a document lie over them as layers, oldest first. A standing rollout's mark also keeps the
defaults that are *covered* by own values, so that the write which removes an own value can uncover them.

Invariants:
- After any undos, in any order, the section is as if those rollouts had never run. The exception is a field
  that had no value: a device that has fetched the rollout's value may get what it reported before.
- A rollout that loses a field keeps its evidence about the device.

See docs/internals/rollouts.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, Final

from holdfast._shared.documents import confirmation, marks, patches
from holdfast._shared.documents.marks import Field, Holder, Mark, Marked
from holdfast._shared.documents.patches import Json, Path
from holdfast.v1.devices_pb2 import DeviceDefault

_EXPLICIT: Final = (Holder.HAND, Holder.DEVICE)
"""The holders that keep a default away even if the field has no value."""
NOTES: Final = (Holder.UNCONFIRMED, Holder.UNSENT)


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
        covered: The defaults that do not apply.
        lost: The values that it has just lost, and that the device has fetched.
        answered: The new value of `Mark.answered`.
        has_lost: Whether it has just lost any value.
    """

    def __init__(self, mark: Mark) -> None:
        self.mark, self.fields, self.covered = mark, marks.fields_of(mark), marks.covered_of(mark)
        self.values: dict[Path, Any] = {}
        self.lost: dict[Path, Any] = {}
        self.answered, self.has_lost = mark.answered, False

    def decisions(self) -> list[Field]:
        return [each for each in self.fields if each.holder not in NOTES]

    def decide(self, new: Field) -> None:
        """Replaces the decision about a field."""
        others = [it for it in self.fields if it.path != new.path or it.holder != Holder.UNSENT]
        self.fields = [new if it.path == new.path and it.holder not in NOTES else it for it in others]
        if new not in self.fields:
            self.fields.append(new)


class Stack:
    """A document's settings, taken apart into layers and the values below them.

    Change it, and call `settings` for the result. The document's marks stay as they are until `save`.
    """

    def __init__(self, document: Marked, desired: Json, lowest: Mark | None = None) -> None:
        """Lifts the layers from `lowest` upwards, or all of them, off the present values `desired`."""
        self._document, every = document, document.record.marks[:]
        self.layers, self._base = [*map(Layer, every)], patches.merged({}, desired)
        self._first = 0 if lowest is None else every.index(lowest)
        self._untried: list[Path] = []
        for layer in reversed(self.layers[self._first :]):
            held = [each for each in marks.fields_of(layer.mark) if each.holder == Holder.ROLLOUT]
            layer.values = {each.path: patches.at(self._base, each.path) for each in held}
            for field in held:
                marks.restore(self._base, field)

    def settings(self) -> Json:
        """Lays the lifted layers over the base again, with each default that nothing covers any more."""
        desired = self._base
        for at, layer in enumerate(self.layers[self._first :], self._first):
            is_member = layer.covered and marks.has_labels(self._document, layer.mark)
            for path in [*layer.covered] if is_member else ():
                if _takes_default(self._document, self.layers, at, field_over(desired, path)):
                    layer.values[path] = layer.covered.pop(path)
                    layer.decide(field_over(desired, path))
                    layer.fields.append(Field(path, len(path), None, Holder.UNSENT))
            layer.fields = [
                field_over(desired, it.path) if it.holder == Holder.ROLLOUT else it for it in layer.fields
            ]
            desired = laid_over(desired, layer.values)
        return desired

    def save(self) -> None:
        for layer in self.layers:
            mark, before = layer.mark, (layer.mark.fields, layer.mark.covered)
            if layer.lost and mark.HasField("trial"):
                self._keep_soak_start(layer)
            if layer.has_lost and mark.knows_unsets:
                untried = {at: it for at, it in layer.lost.items() if at in self._untried and it is not None}
                marks.add_unproven(mark, untried)
            marks.store_fields(mark, layer.fields)
            mark.covered = patches.dumps([*layer.covered.items()]) if layer.covered else ""
            mark.answered = layer.answered
            self._document.must_be_stored |= before != (mark.fields, mark.covered)

    def _keep_soak_start(self, layer: Layer) -> None:
        """Stores when the device reported the lost values, because its later reports will be of others."""
        confirmations, trial = confirmation.Confirmations(self._document.record), layer.mark.trial
        paths = [
            at for at, it in layer.lost.items() if it is not None and not confirmations.objection(at, it)
        ]
        trial.calm_ms = max(trial.calm_ms, confirmations.reported_ms(paths))

    def _lose(self, layer: Layer, field: Field, holder: Holder, *, covers: bool) -> None:
        """Passes a field to another holder. With `covers`, a default stays in its mark."""
        mark, path = layer.mark, field.path
        if field.holder == Holder.ROLLOUT:
            value, layer.has_lost = layer.values.pop(path, None), True
            mark.has_refused |= covers and holder == Holder.DEVICE
            if mark.HasField("fetched_ms") and path in marks.sent_paths(mark):
                layer.lost[path] = value
            if value is not None and mark.standing and covers and not mark.is_suspect:
                layer.covered[path] = value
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
        frees it from the earlier ones that it has overridden. Do not call `settings` afterwards.
        """
        lost, self._untried = list(paths), untried
        for layer in reversed(self.layers):
            for field in layer.decisions():
                if not _overlaps(field.path, lost) or (field.holder == Holder.DEVICE and from_device):
                    continue
                is_held = field.holder == Holder.ROLLOUT
                is_open = is_held and field.path in untried and layer.mark.HasField("fetched_ms")
                self._lose(
                    layer, field, Holder.DEVICE if is_open and from_device else Holder.HAND, covers=True
                )
                lost += [field.path] * is_held
        _disown_fallbacks(self._document, paths)

    def cleared_by_device(self, paths: Collection[Path]) -> None:
        """Records that the device has written these fields, as some firmware does to acknowledge a value.

        That changes nothing for a value that it has fetched. But it cannot be acknowledging one that it has
        not, and it keeps running an own value that it has cleared, so no default may take that one's place.
        """
        for layer in self.layers:
            awaited = marks.awaited_paths(self._document.record, layer.mark)
            for field in layer.decisions():
                if _overlaps(field.path, paths) and (field.path in awaited or field.holder == Holder.OWN):
                    self._lose(layer, field, Holder.HAND, covers=True)

    def replace_own(self, row: Json, *, is_deleted: bool) -> Json:
        """Makes a row the device's only own values, and returns its settings. A deleted row loses all."""
        self._base = row
        self._release([marks.EVERYTHING])
        for layer in self.layers:
            for field in layer.decisions():
                is_lost = is_deleted or field_over(row, field.path).predecessor is not None
                if field.holder == Holder.ROLLOUT and is_lost:
                    self._lose(layer, field, Holder.OWN, covers=True)
            if is_deleted:
                layer.covered = {}
        return self.settings()

    def reset(self, paths: Collection[Path]) -> Json:
        """Removes the own values at and below these paths, and returns the device's settings."""
        for layer in self.layers:  # an ordinary rollout may have set more than is reset
            if not layer.mark.standing:
                lost = {path: it for path, it in layer.values.items() if _overlaps(path, paths)}
                self._base = laid_over(self._base, lost)
        for path in paths:
            marks.restore(self._base, Field(path, 1, None))
        self._release(paths)
        return self.settings()

    def _release(self, paths: Collection[Path]) -> None:
        """Forgets which of these fields were set or unset by hand, or by ordinary rollouts."""
        self._untried = confirmation.untried(self._document.record)
        for layer in self.layers:
            if layer.mark.standing:
                layer.mark.knows_unsets = True
            for field in layer.decisions():
                is_default = layer.mark.standing and field.holder == Holder.ROLLOUT
                if _overlaps(field.path, paths) and not is_default:
                    self._lose(layer, field, Holder.OWN, covers=False)
        _disown_fallbacks(self._document, paths)

    # ---- the lowest lifted layer ----

    def add_defaults(self, defaults: dict[Path, Any]) -> None:
        """Gives it defaults that it lacks. Each applies if nothing covers it."""
        layer = self.layers[self._first]
        known = [each.path for each in layer.decisions()]
        for path in defaults.keys() - known:
            is_unset = not layer.mark.knows_unsets and field_over(self._base, path).predecessor is None
            layer.decide(Field(path, len(path), None, Holder.HAND if is_unset else Holder.OWN))
        layer.covered |= defaults

    def drop_unsent(self) -> None:
        """Takes from it the defaults that the device has not received."""
        layer = self.layers[self._first]
        awaited = marks.awaited_paths(self._document.record, layer.mark)
        for field in layer.decisions():
            if field.path in awaited:
                self._lose(layer, field, Holder.OWN, covers=False)
        layer.covered = {}

    def remove(self, fallbacks: dict[Path, Any]) -> None:
        """Leaves it out. `fallbacks` has the values for those of its fields that have no predecessor."""
        layer = self.layers[self._first]
        self._first += 1
        defaults = [path for later in self.layers[self._first :] for path in later.covered]
        for field in layer.fields:
            is_bare = field.holder == Holder.ROLLOUT and field.predecessor is None
            if is_bare and field.path in fallbacks and not _overlaps(field.path, defaults):
                marks.assign(self._base, field.path, fallbacks[field.path])
        layer.fields = [each for each in layer.fields if each.holder != Holder.ROLLOUT]


def uncover(document: Marked, desired: Json) -> Json | None:
    """Returns the settings if a patch has made room for defaults, as by replacing a value with an object."""
    if (lowest := next((each for each in document.record.marks[:] if each.covered), None)) is None:
        return None
    stack = Stack(document, desired, lowest)
    covered = [len(layer.covered) for layer in stack.layers]
    settings = stack.settings()
    if covered == [len(layer.covered) for layer in stack.layers]:
        return None
    stack.save()
    return settings


def takes_default(document: Marked, field: Field) -> bool:
    """Returns whether a new default applies to a field, because the device has no value of its own."""
    layers = [*map(Layer, document.record.marks[:])]
    return _takes_default(document, layers, len(layers), field)


def _takes_default(document: Marked, layers: list[Layer], at: int, field: Field) -> bool:
    """The same for the layer with the index `at`. `field` has the value below it."""
    for index in reversed(range(len(layers))):
        for each in layers[index].fields:
            if marks.overlap(each.path, field.path):
                if each.holder in _EXPLICIT:
                    return False
                if each.holder == Holder.ROLLOUT and index < at:
                    return layers[index].mark.standing
    return field.predecessor is None or marks.has_fallback(document, field.path, field.predecessor)


def _disown_fallbacks(document: Marked, paths: Collection[Path]) -> None:
    """Makes the values at these paths count as the device's own, even if they began as fallbacks."""
    for mark in document.record.marks[:]:
        before = marks.restored_of(mark)
        after = [it._replace(is_fallback=False) if _overlaps(it.path, paths) else it for it in before]
        if after != before:
            mark.restored, document.must_be_stored = patches.dumps(after), True


# ---- reading ----


def _later(document: Marked, mark: Mark) -> list[Mark]:
    every = document.record.marks[:]
    return every[every.index(mark) + 1 :]


def held_paths(document: Marked, mark: Mark) -> list[Path]:
    """Returns the paths that have the rollout's values, because no later rollout lies over them."""
    hidden = [path for later in _later(document, mark) for path in marks.paths_of(later)]
    return [path for path in marks.paths_of(mark) if not _overlaps(path, hidden)]


def defaults(document: Marked, desired: Json) -> list[DeviceDefault]:
    """Returns the newest default of each field that has one."""
    found: dict[Path, DeviceDefault] = {}
    for layer in Stack(document, desired).layers:
        held = held_paths(document, layer.mark)
        for path, value in (layer.values | layer.covered).items() if layer.mark.standing else ():
            if value is not None:
                found[path] = DeviceDefault(
                    path=patches.pointer(path), value=patches.dumps(value), rollout=layer.mark.name,
                    applies=path in held,
                )  # fmt: skip
    return [*found.values()]


# ---- adding and merging layers ----


def add(document: Marked, new: Mark) -> None:
    """Adds a rollout's mark to a document, replacing its earlier mark and evicting old ones if necessary."""
    every = document.record.marks
    if (earlier := marks.find(document, new.id)) is not None:
        every.remove(earlier)
    while every and (
        len(every) >= marks.MARKS_MAX or sum(it.ByteSize() for it in (*every, new)) > marks.MARKS_BYTES_MAX
    ):
        at = min(range(len(every)), key=lambda at: _worth(document, every[at]))
        _hand_up(every[at], every[at + 1 :])
        _bury(every[:at], marks.paths_of(every[at]))
        del every[at]
    every.append(new)


def _worth(document: Marked, mark: Mark) -> int:
    """Marks are evicted in this order: withdrawn ones, replaced defaults, ordinary rollouts, groups."""
    if mark.withdrawn:
        return 0
    is_replaced = marks.paths_of(mark) and not (mark.covered or held_paths(document, mark))
    return 2 if not mark.standing else 1 if is_replaced else 3


def has_room(document: Marked, size: int) -> bool:
    """Returns whether a mark of about this size would evict none that still decides something."""
    needed = [each for each in document.record.marks[:] if _worth(document, each) > 1]
    return (
        len(needed) < marks.MARKS_MAX and sum(it.ByteSize() for it in needed) + size <= marks.MARKS_BYTES_MAX
    )


def _bury(earlier: list[Mark], paths: list[Path]) -> None:
    """Takes these fields from the marks below an evicted one, whose values stay as the device's own."""
    for layer in map(Layer, reversed(earlier)):
        for field in layer.decisions():
            if _overlaps(field.path, paths):
                layer.decide(Field(field.path, field.depth, None, Holder.HAND))
                paths += [field.path] * (field.holder == Holder.ROLLOUT)
        marks.store_fields(layer.mark, layer.fields)


def merge_defaults(document: Marked, leaving: list[Mark]) -> None:
    """Prepares the standing rollouts in `leaving`, oldest first, to be taken back together.

    Afterwards, taking one back does not restore the default of another.
    """
    for mark in leaving:
        mark.ClearField("covered")
        for heir in _hand_up(mark, _later(document, mark)):
            if heir in leaving and mark.HasField("fetched_ms"):  # the device runs one of the two defaults
                heir.fetched_ms, heir.unchanged = max(heir.fetched_ms, mark.fetched_ms), False


def _hand_up(mark: Mark, later: list[Mark]) -> list[Mark]:
    """Passes a rollout's undo values to the later rollouts that have replaced its group defaults.

    An undo then never restores a replaced default. Returns the later marks that received values.
    """
    fields, fallbacks, heirs = marks.fields_of(mark), marks.fallbacks_of(mark), []
    exposed = {each.path: each for each in fields if mark.standing and each.holder == Holder.ROLLOUT}
    for heir in later:
        paths = marks.paths_of(heir)
        if heir.standing and (handed := {path: exposed.pop(path) for path in paths if path in exposed}):
            own = marks.fields_of(heir)
            marks.store_fields(
                heir, [handed.get(it.path, it) if it.holder == Holder.ROLLOUT else it for it in own]
            )
            inherited = marks.fallbacks_of(heir) | {path: fallbacks.get(path) for path in handed}
            heir.fallbacks = patches.dumps([(path, it) for path, it in inherited.items() if it is not None])
            fields = [each for each in fields if each is not handed.get(each.path)]
            heirs.append(heir)
        exposed = {at: it for at, it in exposed.items() if not _overlaps(at, paths)}
    marks.store_fields(mark, fields)
    return heirs
