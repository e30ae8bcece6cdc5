"""The one reader of the marks in which standing rollouts kept their defaults up to 0.7.0.

An *old mark* is a layer like that of an ordinary rollout: it holds fields, and has their predecessors. It
also keeps the *covered* defaults: those that do not apply, because the device has its own value. Converting
never changes `desired`.

Invariant: composing a converted document gives it the settings that 0.7.0 would have given it in the end.

See docs/internals/feature-levels.md#groups-of-070.
"""

from __future__ import annotations

import copy
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from holdfast._shared.documents import composing, layers, marks, patches, trials
from holdfast._shared.documents.composing import Composed
from holdfast._shared.documents.groups import Default, GroupChange, GroupRule, Groups, State
from holdfast._shared.documents.inheritance import FALLBACK, Inheritance
from holdfast._shared.documents.marks import Field, Holder, Mark, Marked
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.path_set import PathSet
from holdfast.v1.device_record_pb2 import DeviceRecord, OldMark

PREFIX: Final = "old:"
"""Begins the name of the unknown group that stands for a rollout which no rule knows."""
ABORTED: Final = "kept from a standing rollout of 0.7.0 that was aborted"
_UNSENT: Final = 6
"""The holder of a note that a default has been uncovered, and that its trial has not begun."""

Values = dict[Path, Any]


def has_any(record: DeviceRecord) -> bool:
    return any(mark.standing for mark in record.marks[:])


def is_due(document: Marked) -> bool:
    """Returns whether the document has something to convert, and may be converted."""
    groups = document.groups
    return groups.is_adopted and any(
        it.standing or _is_recalled(it, groups) for it in document.record.marks[:]
    )


def _is_recalled(mark: Mark, groups: Groups) -> bool:
    """Returns whether a rollout was undone whose defaults the device has kept outside of its group."""
    change = None
    if mark.group.startswith(PREFIX):
        change = _change_of(mark, groups)
    return change is not None and change.state is State.UNDONE


def _change_of(mark: Mark, groups: Groups) -> GroupChange | None:
    rule = groups.by_change.get(mark.id)
    if not rule:
        return None
    return rule.find(mark.id)


def _rest_of(mark: Mark) -> OldMark:
    return OldMark.FromString(mark.SerializeToString())


def _covered_of(mark: Mark) -> Values:
    return {tuple(path): value for path, value in patches.loads(_rest_of(mark).covered or "[]")}


def _held(mark: Mark) -> list[Field]:
    return [each for each in marks.fields_of(mark) if each.holder == Holder.ROLLOUT]


def _lifted(values: Json, layered: Sequence[Mark]) -> dict[int, Values]:
    """Takes layers off `values`, which it changes. Returns the values of each layer, by its id."""
    given = {}
    for mark in reversed(layered):
        held = _held(mark)
        given[mark.id] = {each.path: patches.at(values, each.path) for each in held}
        for field in held:
            marks.restore(values, field)
    return given


def _laid(below: Json, mark: Mark, values: Values) -> Json:
    """Lays a layer over values, which become its predecessors."""
    fields = marks.fields_of(mark)
    marks.store_fields(
        mark, [layers.field_over(below, it.path) if it.holder == Holder.ROLLOUT else it for it in fields]
    )
    return layers.laid_over(below, values)


def _present(values: Values) -> Values:
    return {path: value for path, value in values.items() if value is not None}


def _beneath(base: Json, paths: Iterable[Path]) -> Values:
    """Returns the values that defaults at these paths have replaced. Those were fallbacks."""
    fields = (layers.field_over(base, path) for path in paths)
    return _present({each.path[: each.depth]: each.predecessor for each in fields})


# ---- converting ----


def convert(document: Marked, *, has_bridge: bool = False) -> None:
    """Turns the old marks into `DeviceRecord.inheritance` and trial records, under `document.groups`.

    `has_bridge` says whether the namespace has had an MQTT bridge.
    """
    record = document.record
    notes = Inheritance.of(record)
    if has_any(record):
        _Conversion(document, notes).run(has_bridge=has_bridge)
    for mark in record.marks[:]:
        if _is_recalled(mark, document.groups):
            name = document.groups.by_change[mark.id].name
            notes.inherited = {at: name if it == mark.group else it for at, it in notes.inherited.items()}
            mark.group = name
    notes.store(record)
    document.must_be_stored = True


def still_aborted(problems: Mapping[str, str], composed: Composed) -> dict[str, str]:
    """Returns the problems that list an aborted rollout's defaults, as long as the device has one of them."""
    if ABORTED not in problems.values():
        return {}
    groups = (group for group, default in composed.sources.values() if _is_aborted(default))
    return {group: ABORTED for group in groups if problems.get(group) == ABORTED}


def _is_aborted(default: Default) -> bool:
    return default.change is not None and default.change.state is State.ABORTED


def lists(problem: str, default: Default) -> bool:
    """Returns whether a problem of a group is about this default, because its rollout was aborted."""
    return problem == ABORTED and _is_aborted(default)


class _Conversion:
    """The conversion of one document.

    Attributes:
        base: The values below all layers.
        values: The values that each mark holds, by its id.
    """

    def __init__(self, document: Marked, notes: Inheritance) -> None:
        self._document = document
        self._notes = notes
        record = document.record
        self._every = record.marks[:]
        self._old = [mark for mark in self._every if mark.standing]
        self._rules = document.groups.of_device(document.device, marks.values_of(record.labels))
        self._desired = marks.values_of(record.desired)
        self.base = marks.values_of(record.desired)
        self.values = _lifted(self.base, self._every)
        self._names = {mark.id: self._group_of(mark) for mark in self._old}

    def run(self, *, has_bridge: bool) -> None:
        record = self._document.record
        sources = self._sources()
        for mark in self._old:
            visible = (at for at in layers.held_paths(self._document, mark) if at in sources)
            self._notes.inherited |= dict.fromkeys(visible, self._names[mark.id])
        self._note_fallbacks(may_use_reports=has_bridge or not record.HasField("row_version"))
        self._keep_hidden()
        self._note_unset()
        self._mend_predecessors()
        covered = {path: self._names[mark.id] for mark in self._old for path in _covered_of(mark)}
        for mark in self._old:
            self._make_trial_record(mark)
        self._note_problems(covered | sources)

    def _group_of(self, mark: Mark) -> str:
        """Returns the group from which the device inherits a mark's defaults."""
        rule = self._document.groups.by_change.get(mark.id)
        change = _change_of(mark, self._document.groups)
        if rule is None or change is None:
            return PREFIX + mark.name
        # An aborted rollout took nothing from the devices that left, unless another one had replaced it.
        is_served = any(each.state in (State.TRYING, State.STANDING) for each in rule.changes)
        is_kept = change.state is State.ABORTED and not (is_served or mark.withdrawn or marks.is_new(mark))
        if is_kept and rule not in self._rules:
            return PREFIX + mark.name
        return rule.name

    def _sources(self) -> dict[Path, str]:
        """Returns the group of each field's newest default, although an ordinary rollout may lie over it."""
        return {path: self._names[it.id] for it in self._old for path in _present(self.values[it.id])}

    def _note_fallbacks(self, *, may_use_reports: bool) -> None:
        fallbacks = self._notes.fallbacks
        doubted = list[Path]()
        for mark in self._every:
            lost = [each.path for each in marks.restored_of(mark) if each.value is None]
            doubted += lost + marks.paths_of(mark, Holder.LATER_ROLLOUT)
            if mark.standing:
                fallbacks |= dict.fromkeys(lost)
        is_doubted = PathSet(doubted).overlaps
        if may_use_reports:
            for mark in reversed(self._old):
                reported = marks.fallbacks_of(mark).items()
                fallbacks |= {
                    at: it for at, it in reported if at in self.values[mark.id] and not is_doubted(at)
                }
        beneath = _beneath(self.base, (path for mark in self._old for path in self.values[mark.id]))
        fallbacks |= beneath
        self.base = composing.without(self.base, beneath)

    def _note_unset(self) -> None:
        """A field that was unset by hand kept away every default, whichever mark had recorded that."""
        fields = [(mark, each) for mark in self._every for each in marks.fields_of(mark)]
        explicit = PathSet(it.path for _, it in fields if it.holder in (Holder.HAND, Holder.DEVICE))
        paths = [each.path for mark, each in fields if mark.standing]
        paths += [path for rule in self._rules for path in rule.defaults]
        unset = [path for path in paths if explicit.overlaps(path)]
        for mark in self._old:
            unset += self._maybe_unset(mark)
        has_default = PathSet(self._sources()).overlaps
        unset = [path for path in unset if patches.at(self.base, path) is None and not has_default(path)]
        self._notes.unset = [*dict.fromkeys(unset)]

    def _maybe_unset(self, mark: Mark) -> list[Path]:
        """Before 0.7.0, a mark left out the defaults that it had not given, so they may have been unset."""
        change = _change_of(mark, self._document.groups)
        if change is None or mark.withdrawn or _rest_of(mark).knows_unsets:
            return []
        known = {each.path for each in marks.fields_of(mark)}
        return [at for at in self._document.groups.by_change[mark.id].fields_of(change) if at not in known]

    def _keep_hidden(self) -> None:
        """Makes a fallback of a default that another rollout lies over, if no rule can give it again."""
        for mark in self._old:
            values = {}
            if mark.id not in self._document.groups.by_change:
                values = _present(self.values[mark.id])
            visible = layers.held_paths(self._document, mark)
            self._notes.fallbacks |= {path: it for path, it in values.items() if path not in visible}

    def _mend_predecessors(self) -> None:
        """Leaves the ordinary rollouts only own values to restore."""
        own = self.base
        for mark in self._every:
            if not mark.standing:
                own = _laid(own, mark, self.values[mark.id])

    def _make_trial_record(self, mark: Mark) -> None:
        """The mark of a rollout that no rule knows stays only for what the device has yet to confirm."""
        is_known = mark.id in self._document.groups.by_change
        later = self._old[[each.id for each in self._old].index(mark.id) + 1 :]
        unknown = (each for each in later if self._names[each.id].startswith(PREFIX))
        replaced = PathSet(path for each in unknown for path in self.values[each.id])
        fields = []
        for path, depth, _, holder in marks.fields_of(mark):
            is_replaced = holder == Holder.ROLLOUT and replaced.overlaps(path)
            if holder == Holder.UNCONFIRMED or (is_known and holder != _UNSENT):
                fields.append(Field(path, depth, None, Holder.LATER_ROLLOUT if is_replaced else holder))
        marks.store_fields(mark, fields)
        mark.DiscardUnknownFields()
        mark.ClearField("fallbacks")
        mark.standing = False
        mark.group = self._names[mark.id]
        if not is_known:
            mark.withdrawn = True
            mark.ClearField("fetched_ms")
        if not (is_known or fields or mark.restored):
            self._document.record.marks.remove(mark)

    def _note_problems(self, sources: Mapping[Path, str]) -> None:
        """Notes the groups that had won a field which they would now lose, and the aborted defaults."""
        notes = self._notes
        candidates = trials.candidates(self._document)
        offers = composing.offers_of_groups(self._rules, candidates, {})
        winning = composing.compose({}, offers, PathSet()).sources
        offered = dict(offers)
        for path, name in sources.items():
            default = offered.get(name, {}).get(path)
            if default is None:
                continue
            if winning.get(path) != (name, default):
                notes.winners[path] = name
            if _is_aborted(default) and path in notes.inherited:
                notes.problems[name] = ABORTED


# ---- before the namespace has its rules ----


def stand_ins(record: DeviceRecord) -> Groups:
    """Returns rules that give a device just what its old marks have. Each is named after its rollout."""
    values = _lifted(marks.values_of(record.desired), record.marks[:])
    rules = []
    labels = marks.values_of(record.labels).items()
    checksums = {zlib.crc32(f"{name}\0{value}".encode()) for name, value in labels}
    for at, mark in enumerate(record.marks[:]):
        if mark.standing:
            covered = _covered_of(mark) if checksums.issuperset(_rest_of(mark).labels) else {}
            # The trial record of a candidate is never evicted.
            change = GroupChange(mark.id, mark.name, _text_of(values[mark.id]), State.TRYING)
            rules.append(GroupRule(mark.name, priority=at, values=_text_of(covered), changes=(change,)))
    return Groups(tuple(rules), is_adopted=True)


def _text_of(values: Values) -> str:
    return patches.dumps(layers.laid_over({}, _present(values)))


@dataclass
class _Copy:
    device: str
    record: DeviceRecord
    groups: Groups
    now_ms: int
    must_be_stored: bool = False


def readable(document: Marked) -> Marked:
    """Returns the document, or a converted copy if it has old marks."""
    if not has_any(document.record):
        return document
    groups = document.groups
    if not groups.is_adopted:
        groups = stand_ins(document.record)
    converted = _Copy(document.device, copy.deepcopy(document.record), groups, document.now_ms)
    convert(converted)
    return converted


class Loan:
    """A document that is converted for the time of one write, and that 0.7.0 can read again afterwards."""

    def __init__(self, document: Marked, *, has_bridge: bool) -> None:
        self._document = document
        self._groups = document.groups
        record = document.record
        self._saved = {mark.id: copy.deepcopy(mark) for mark in record.marks[:] if mark.standing}
        base = marks.values_of(record.desired)
        must_be_stored = document.must_be_stored
        self._values = _lifted(base, record.marks[:])
        self._beneath = _beneath(base, (path for each in self._saved for path in self._values[each]))
        document.groups = stand_ins(record)
        convert(document, has_bridge=has_bridge)
        document.must_be_stored = must_be_stored
        self.lent = self.defaults()

    def defaults(self) -> dict[Path, str]:
        """Returns the rollout of each default that the device has now."""
        inherited = Inheritance.of(self._document.record).inherited
        return {path: name for path, name in inherited.items() if name != FALLBACK}

    def give_back(self) -> bool:
        """Turns the trial records into old marks again. Returns whether those express the settings."""
        document = self._document
        record = self._document.record
        defaults = self.defaults()
        desired = marks.values_of(record.desired)
        fallbacks = Inheritance.of(record).fallbacks
        settings = composing.without(desired, defaults)
        gained = defaults.keys() - self.lent.keys()
        values = _lifted(settings, [mark for mark in record.marks[:] if not mark.group])
        for path, value in self._beneath.items():
            if fallbacks.get(path) is not None and patches.at(settings, path) is None:
                marks.assign(settings, path, value)
        for mark in record.marks[:]:
            if mark.id in self._saved:
                values[mark.id] = self._make_old(mark, gained)
            settings = _laid(settings, mark, values.get(mark.id, {}))
        record.ClearField("inheritance")
        document.groups = self._groups
        return not patches.difference(desired, settings)

    def _make_old(self, mark: Mark, gained: Collection[Path]) -> Values:
        """Returns the values that the mark then holds. `gained` are the defaults that the device has got."""
        saved = self._saved[mark.id]
        defaults = _covered_of(saved) | self._values[mark.id]
        offered = self._document.groups.by_change[mark.id].defaults
        uncovered = [path for path in offered if path in gained]
        fields = [
            it for it in marks.fields_of(mark) if it.path not in uncovered or it.holder == Holder.UNCONFIRMED
        ]
        fields += [Field(path, len(path), None) for path in uncovered]
        held = {each.path: defaults.get(each.path) for each in fields if each.holder == Holder.ROLLOUT}
        unsent = [each.path for each in marks.fields_of(saved) if each.holder == _UNSENT] + uncovered
        fields += [Field(path, len(path), None, _UNSENT) for path in unsent if path in held]
        rest = _rest_of(saved)
        covered = [(path, it) for path, it in _present(defaults).items() if path not in held]
        if covered and not self._document.record.row_deleted:
            rest.covered = patches.dumps(covered)
        else:
            rest.covered = ""
        old = Mark.FromString(rest.SerializeToString())
        for field in ("fields", "fetched_ms", "answered", "has_refused", "restored", "trial"):
            old.ClearField(field)
        old.MergeFrom(mark)
        old.group = ""
        marks.store_fields(old, fields)
        mark.CopyFrom(old)
        return held
