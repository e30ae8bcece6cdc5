"""Finds what was written to a device document, since only that may change its row.

A document is not a copy of its row: it may know only some settings, and SQL may have changed the others.
A row has only own values. A default would replace one that the document lacks, and come back as an own value.
"""

from __future__ import annotations

from collections.abc import Container
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import composing, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.inheritance import Inheritance
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.revised import ending_with
from holdfast.changes import Change
from holdfast.errors import HoldfastError

from holdfast_worker.write_behind.mapping import SECTIONS
from holdfast_worker.write_behind.values.cells import Misfit
from holdfast_worker.write_behind.values.json_values import json_value

_LATEST: Final = 1 << 62
"""Stands for the revision of the last write. The real one cannot be compared with the fields of a copy."""


class Patch(NamedTuple):
    """A set of writes to a device's row. Paths begin with one of DEVICE_FIELDS.

    Attributes:
        values: The values of the whole document.
        written: The paths at which the row gets what `values` has, even if that is nothing.
        objects: The paths at which the row gets an empty object, unless it already has an object.
    """

    values: Json
    written: frozenset[Path]
    objects: frozenset[Path] = frozenset()

    def replaces(self, path: Path) -> bool:
        return any(path[:depth] in self.written for depth in range(1, len(path) + 1))

    def reaches_into(self, path: Path) -> bool:
        return any(each[: len(path)] == path for each in (*self.written, *self.objects))

    def merged(self, path: Path, stored: Any) -> Json | None:
        """Merges the patch into the `stored` value of the column for this path, and returns the result.

        It may modify `stored`.
        """
        result = stored if type(stored) is dict else {}
        for each in sorted(each for each in self.written | self.objects if each[: len(path)] == path):
            inside, value = each[len(path) :], patches.at(self.values, each)
            if each not in self.written:
                _object_at(result, inside)
            elif value is not None:
                _object_at(result, inside[:-1])[inside[-1]] = value
            elif type(parent := patches.at(result, inside[:-1])) is dict:
                parent.pop(inside[-1], None)
        if not path:
            result.setdefault("heard", None)
        own = patches.at(self.values, path)
        return _in_order_of(own, result) if result or own is not None else None


class DeviceWrites(NamedTuple):
    """The effect of a document's change on its row.

    Attributes:
        update: The patch to apply if the row exists.
        insert: The patch to apply if the row does not exist, or None to leave it missing.
        initial: The settings that were written on condition that the device had none.
    """

    update: Patch
    insert: Patch | None
    initial: Patch


def writes_of(change: Change, *, with_delta: bool) -> DeviceWrites:
    """Works out what a change writes to its row. Raises Misfit if the value is not a device document."""
    value = change.value or b""
    try:
        document = Document(change.key.decode(errors="replace"), value, _LATEST, 0)
        inherited = Inheritance.of(document.record).inherited
    except (HoldfastError, *DAMAGE):
        raise Misfit("the value is not a device document") from None
    record, values = document.record, _values(document, with_delta)
    if inherited:
        values["desired"] = composing.without(values["desired"], inherited)
    fields, erased = _revisions(document, inherited)
    always = {(name,) for name in values if name not in SECTIONS and values[name] is not None}
    if document.is_unknown("desired"):
        always.discard(("delta",))
    has_row = record.HasField("row_version")
    is_put = change.changed_at > 0 and value != ending_with(value, change.revision)  # not by a device call
    since = 0 if is_put else change.changed_at
    if is_put or not (since or record.intents.is_complete):  # any missing field may have been deleted
        known = (name for name in SECTIONS if getattr(record, name).json)
        keeps_settings = has_row or (inherited and not values["desired"])
        always |= {(name,) for name in known if not (keeps_settings and name == "desired")}

    def patch_from(first: int) -> Patch:
        new = {path for path, revision in fields.items() if revision >= first}
        objects = frozenset(path for path in new if patches.at(values, path) == {})
        gone = {path for path, revision in erased if revision >= first}
        return Patch(values, frozenset(always | gone | (new - objects)), objects)

    update, insert = patch_from(since), patch_from(0)
    insert = insert._replace(
        objects=insert.objects | {(name,) for name in values.keys() & {*SECTIONS, "delta"}}
    )
    settings = {path: at for path, at in fields.items() if path[0] == "desired" and at >= since}
    initial = {path for path, at in settings.items() if since and at == record.intents.initial_revision}
    return DeviceWrites(
        update,
        None if has_row and not settings else insert,
        Patch(values, frozenset(initial - update.objects)),
    )


def _values(document: Document, with_delta: bool) -> Json:
    texts = {name: getattr(document.record, name).json or "{}" for name in SECTIONS}
    if with_delta:
        texts["delta"] = patches.dumps(document.delta())
    times = {"created": _iso(document.record.created_ms), "heard": _iso(document.heard_ms)}
    return {"name": document.device} | times | {name: json_value(it.encode()) for name, it in texts.items()}


def _revisions(
    document: Document, inherited: Container[Path]
) -> tuple[dict[Path, int], list[tuple[Path, int]]]:
    """Returns the revision of each field in a device document, and of each deleted or replaced path.

    Settings and labels that came from the table are left out. So are defaults, and their removals: where a
    device has to do with groups, only its intents tell which own values are gone.
    """
    record, fields = document.record, list[tuple[Path, int]]()
    erased = [(patches.path_of(each.path), each.revision) for each in record.intents.erasures]
    has_groups = record.HasField("inheritance") or any(mark.group for mark in record.marks)
    for name in SECTIONS:
        section = document.section(name)
        stamps, deletions = section.stamps(), section.deletions()
        if name == "desired" and has_groups:
            stamps, deletions = {at: it for at, it in stamps.items() if at not in inherited}, {}
        fields += [((name, *path), stamp.revision) for path, stamp in stamps.items()]
        erased += [((name, *path), revision) for path, revision in deletions.items()]

    def is_written(entry: tuple[Path, int]) -> bool:
        path, revision = entry
        is_of_row = path[0] == "desired" or (path[0] == "labels" and record.row_has_labels)
        return not is_of_row or revision > record.row_revision

    return dict(filter(is_written, fields)), list(filter(is_written, erased))


def _object_at(root: Json, path: Path) -> Json:
    for name in path:
        if type(root.get(name)) is not dict:
            root[name] = {}
        root = root[name]
    return root


def _in_order_of(model: Any, value: Json) -> Json:
    """Orders the fields of `value` like `model`, so that equal content also gives the same text."""
    if type(model) is not dict:
        return value
    return {
        name: _in_order_of(model.get(name), value[name]) if type(value[name]) is dict else value[name]
        for name in model | value
        if name in value
    }


def _iso(time_ms: int) -> str | None:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds") if time_ms else None
