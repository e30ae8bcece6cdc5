"""Applies updates and imports to a document. Bad input raises INVALID."""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final

from holdfast._shared.documents import confirmation, intents, layers, marks, patches, rows
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import devices_pb2 as pb

IMPORTED_VERSION_MAX: Final = 2**31 - 1
TIMES_MAX: Final = 10 * patches.FIELDS_MAX
"""The most timestamps in an imported section. Inner objects and deleted fields may have one too."""


class Edit:
    """The patches of an update, by section, together with the request's options."""

    def __init__(self, given: dict[str, Json], request: pb.DevicesUpdateRequest) -> None:
        self._given = given
        self._is_row = request.HasField("row") and bool(request.row.desired)
        self._replace, self._row = request.replace or self._is_row, request.row
        self._resend, self._from_device = request.resend, request.from_device
        self._replaced = _paths_of(texts, "replace_paths") if (texts := request.replace_paths) else []
        for path in self._replaced:
            if patches.at(given, path) is None:
                message = (
                    f"{patches.where(path)} is not set by this update: name an object such as desired/wifi"
                )
                raise invalid("replace_paths", message)
        self._reset = _reset_paths(texts) if (texts := request.reset_paths) else []
        if self._resend and not given.get("desired"):
            raise invalid("resend", "needs the desired fields that are to be sent again")

    @property
    def sections(self) -> Collection[str]:
        return self._given

    def without_settings(self) -> Edit:
        """Returns the same edit for all sections but `desired`."""
        rest = copy.copy(self)
        rest._given = {name: patch for name, patch in self._given.items() if name != "desired"}
        return rest

    def erased(self) -> Iterator[str]:
        """Yields the JSON Pointers that it deletes or replaces, for write-behind."""
        paths = [*self._replaced, *(("desired", *path) for path in self._reset)]
        yield from intents.erased(self._given, self._replace, [patches.pointer(path)[1:] for path in paths])

    def apply(self, document: Document, changes: pb.DeviceChanges) -> bool:
        """Applies the patches, describes the effect in `changes`, and returns whether there was any."""
        changes.SetInParent()
        has_changed = False
        untried = confirmation.untried(document.record) if document.record.marks else []
        for name in reversed(self._given):  # a report comes first, as it shows whether the device has drifted
            section = document.section(name)
            patch, before, again = self._given[name], section.values, {}
            for path in self._replaced:
                if path[0] == name:
                    patch = patches.replacing({name: before}, {name: patch}, path)[name]
            if name == "desired" and (again := self._sent_again(before, document)):
                resent: Json = {}
                for path, value in again.items():
                    patches.put(resent, path, value)
                changes.resent, has_changed = patches.encoded(resent), True
            replace = self._replace
            if name == "desired" and (settings := self._decide(document, before, patch, untried)) is not None:
                patch, replace = settings, True
            document.patch(name, patch, replace=replace, again=again, section=section)
            if name == "desired" and not self._from_device and (self._replace or (name,) in self._replaced):
                document.make_known()
            if changed := patches.difference(before, section.values):
                setattr(changes, name, patches.encoded(changed))
                has_changed = True
        if changes.labels and "desired" not in self._given:
            changes.desired = _uncover_for_labels(document)
        return has_changed

    def _decide(self, document: Document, before: Json, patch: Json, untried: list[Path]) -> Json | None:
        """Records who holds the fields now. Returns all settings, unless they just follow from the patch."""
        if self._is_row:
            row = patches.merged({}, patch)
            is_live = row or self._row.live or patches.merged({}, self._given.get("labels", {}))
            return settings_with_row(document, before, row, is_live=bool(is_live))
        if self._reset:
            return self._settings_after_reset(document, before)
        if document.record.row_deleted and patch and not self._from_device:
            document.set_row_deleted(False)
        if not document.record.marks:
            return None
        stack, paths = layers.Stack(document, before), self._set_by_hand(before)
        if self._from_device:  # some firmware acknowledges a value by deleting it
            stack.cleared_by_device(paths)
            given = patches.fields(self._given["desired"]).items()
            paths = [
                at for at, it in given if it is not None and not patches.agrees(patches.at(before, at), it)
            ]
        stack.set_by_hand(paths, untried, from_device=self._from_device)
        stack.save()
        return None if self._replace else layers.uncover(document, patches.merged(before, patch))

    def _settings_after_reset(self, document: Document, before: Json) -> Json:
        for path in self._reset:
            if path[0] == "desired" and "desired" not in before:
                advice = "a path names a field within desired, such as net/mtu"
                raise invalid("reset_paths", f"there is no setting {patches.where(path)}: {advice}")
            if (field := layers.field_over(before, path)).depth < len(path) and type(
                field.predecessor
            ) is list:
                raise invalid(
                    "reset_paths", f"{patches.where(path)} is inside an array: name the whole array"
                )
        stack = layers.Stack(document, before)
        return _saved(stack, stack.reset(self._reset))

    def _set_by_hand(self, before: Json) -> list[Path]:
        """Returns the desired paths that this update sets explicitly, which takes them over from rollouts.

        Values that a device merely echoes are left out, because some firmware confirms a setting in both
        sections.
        """
        if self._replace:
            return [marks.EVERYTHING]
        report = patches.fields(self._given.get("reported", {}))
        given = [
            path
            for path, value in patches.fields(self._given["desired"]).items()
            if path not in report
            or report[path] != value
            or not patches.agrees(patches.at(before, path), value)
        ]
        return given + [path[1:] for path in self._replaced if path[0] == "desired"]

    def _sent_again(self, before: Json, document: Document) -> dict[Path, object]:
        """Returns the fields and deletions that change nothing, but must be resent to the device."""
        given = self._given["desired"]
        if not (self._resend or _may_restate(before, given)):
            return {}
        same = {
            path: value
            for path, value in patches.fields(given).items()
            if patches.is_identical(patches.at(before, path), value)
        }
        if self._resend or not same:
            return same
        reported = document.values("reported")
        return {
            path: value
            for path, value in same.items()
            if value is not None and _has_drifted(reported, path, value)
        }


def _paths_of(texts: Sequence[str], field: str) -> list[Path]:
    if len(texts) > patches.FIELDS_MAX:
        raise invalid(field, f"has {len(texts)} paths, at most {patches.FIELDS_MAX} are allowed")
    if any(len(text.encode()) > 2 * patches.PATH_BYTES_MAX for text in texts):
        raise invalid(field, f"has a path of more than {patches.PATH_BYTES_MAX} bytes, which no field has")
    return [patches.path_of(f"/{text}") for text in dict.fromkeys(texts)]


def _reset_paths(texts: Sequence[str]) -> list[Path]:
    if ("",) in (paths := _paths_of([text.removeprefix("/") for text in texts], "reset_paths")):
        raise invalid("reset_paths", "has an empty path: name a field, such as net/mtu")
    return paths


def _uncover_for_labels(document: Document) -> str:
    """Serves a device that is back in a group before the group has let it go. Returns the change, if any."""
    before = document.values("desired") if document.record.marks else {}
    if (settings := layers.uncover(document, before)) is None:
        return ""
    document.patch("desired", settings, replace=True)
    return patches.encoded(patches.difference(before, settings))


def _saved(stack: layers.Stack, settings: Json) -> Json:
    stack.save()
    return settings


def settings_with_row(document: Document, before: Json, row: Json, *, is_live: bool) -> Json:
    """Makes a row without nulls the device's own values, and returns the settings to store."""
    is_deleted = not (row or is_live)
    document.set_row_deleted(None if row else is_deleted)
    if not document.record.marks:
        return row
    stack = layers.Stack(document, before)
    return _saved(stack, stack.replace_own(row, is_deleted=is_deleted))


def _may_restate(before: Json, patch: Json) -> bool:
    """Returns False if a patch gives no field the value that it has."""
    for name, value in patch.items():
        if name in before and (type(value) is dict or before[name] == value):
            return True
    return False


def _has_drifted(reported: Any, path: Path, wanted: object) -> bool:
    """Returns whether the device reports a value other than the desired one.

    A missing field does not count, because many devices report only some of their settings.
    """
    for name in path:
        if type(reported) is not dict:
            return True
        if (reported := reported.get(name)) is None:
            return False
    return not patches.agrees(wanted, reported)


class Imported:
    """A document that is being imported.

    Attributes:
        values: The values of each section that the import includes.
    """

    def __init__(self, given: pb.DeviceDocument, *, is_partial: bool) -> None:
        if given.version > IMPORTED_VERSION_MAX:
            raise invalid("version", f"may be {IMPORTED_VERSION_MAX}, is {given.version}")
        self._given, self._is_partial = given, is_partial
        self.values: dict[str, Json] = {}
        self._times_ms: dict[str, dict[Path, int]] = {}
        for name in SECTIONS:
            section = getattr(given, name)
            if text := section.json:
                values = patches.patch_of(text, name)
                self.values[name] = patches.merged({}, values) if "null" in text else values
            if fields := section.fields:
                self._times_ms[name] = _times_of(name, fields)
        self._is_row = given.HasField("row_version") and "desired" in self.values
        self._is_live = given.HasField("row_deleted") and not given.row_deleted

    def is_superseded(self, document: Document) -> bool:
        return self._is_row and rows.is_superseded(document.record.row_version, self._given.row_version)

    def has_values_of(self, document: Document) -> bool:
        """Returns whether the document has these sections, and this version of its row or a newer one."""
        record, version = document.record, self._given.row_version
        if self._is_row and not (record.HasField("row_version") and version <= record.row_version):
            return False
        return not any(patches.difference(document.values(name), it) for name, it in self.values.items())

    def completes(self, document: Document) -> bool:
        """Returns whether the import supplies all the settings of a partial document.

        An empty section does not prove that, because exports also use {} for unknown settings.
        """
        is_whole = "desired" in self.values and not self._is_partial
        return is_whole and document.record.is_partial and not document.is_unknown("desired")

    def apply(self, document: Document) -> bool:
        """Replaces the document's sections with the imported ones, and returns whether a value has changed.

        A field time in the future counts as now.
        """
        has_changed = False
        for name in sorted(self.values, key=lambda name: name != "labels"):  # those decide about defaults
            values = self._settings(document) if name == "desired" else self.values[name]
            if times_ms := self._times_ms.get(name):
                times_ms = {path: min(time_ms, document.now_ms) for path, time_ms in times_ms.items()}
            has_changed |= document.patch(name, values, replace=True, times_ms=times_ms)
        if "labels" in self.values and "desired" not in self.values:
            _uncover_for_labels(document)
        if self.completes(document):
            document.make_known()
        if self._is_row:
            document.set_row_version(self._given.row_version, is_in_table=False)
            document.make_known()  # even {} is intended
        document.count_from(self._given.version)
        return has_changed

    def _settings(self, document: Document) -> Json:
        given, record = self.values["desired"], document.record
        before = document.values("desired") if record.marks else {}
        if self._is_row:
            return settings_with_row(document, before, given, is_live=self._is_live)
        if record.row_deleted:
            document.set_row_deleted(False)
        if record.marks:
            stack = layers.Stack(document, before)
            stack.set_by_hand([marks.EVERYTHING], confirmation.untried(record))
            stack.save()
        return given


def _times_of(section: str, fields: Sequence[pb.DeviceField]) -> dict[Path, int]:
    if len(fields) > TIMES_MAX:
        raise invalid(section, f"has {len(fields)} times, at most {TIMES_MAX} are allowed")
    for field in fields:
        if field.path[:1] not in ("", "/"):
            raise invalid(section, f"a time needs a path such as /net/mtu, not {field.path[:40]!r}")
    return {patches.path_of(field.path): field.time_ms for field in fields if field.time_ms}
