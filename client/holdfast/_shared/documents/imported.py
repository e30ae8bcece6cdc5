"""Applies the sections of an import to a document. Bad input raises INVALID."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from holdfast._shared.documents import composing, confirmation, copied_reports, layers, marks, patches, rows
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.edits import own_with_row
from holdfast._shared.documents.inheritance import FALLBACK, Inheritance
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.settings import Settings
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import devices_pb2 as pb

IMPORTED_VERSION_MAX: Final = 2**31 - 1
TIMES_MAX: Final = 10 * patches.FIELDS_MAX
"""The most timestamps in an imported section. Inner objects and deleted fields may have one too."""
GROUP_BYTES_MAX: Final = 128


class Imported:
    """A document that is being imported.

    Attributes:
        values: The values of each section that the import includes.
    """

    def __init__(self, given: pb.DeviceDocument, *, is_partial: bool) -> None:
        if given.version > IMPORTED_VERSION_MAX:
            raise invalid("version", f"may be {IMPORTED_VERSION_MAX}, is {given.version}")
        self._given = given
        self._is_partial = is_partial
        self.values: dict[str, Json] = {}
        self._times_ms: dict[str, dict[Path, int]] = {}
        for name in SECTIONS:
            section = getattr(given, name)
            text = section.json
            if text:
                values = patches.patch_of(text, name)
                self.values[name] = patches.merged({}, values) if "null" in text else values
            fields = section.fields
            if fields:
                self._times_ms[name] = _times_of(name, fields)
        self._is_row = given.HasField("row_version") and "desired" in self.values
        self._notes = _notes_of(given, self.values.get("desired", {}))
        self._is_live = given.HasField("row_deleted") and not given.row_deleted

    @property
    def has_notes(self) -> bool:
        """Whether it says that some fields are inherited or unset."""
        return bool(self._notes.inherited or self._notes.unset)

    def is_superseded(self, document: Document) -> bool:
        return self._is_row and rows.is_superseded(document.record.row_version, self._given.row_version)

    def has_values_of(self, document: Document, settings: Settings) -> bool:
        """Returns whether the document has these sections, and this version of its row or a newer one."""
        record = document.record
        version = self._given.row_version
        if self._is_row and not (record.HasField("row_version") and version <= record.row_version):
            return False
        differing = {
            name for name, it in self.values.items() if patches.difference(document.values(name), it)
        }
        if differing == {"desired"}:  # perhaps only by the defaults
            return self._notes.unset == settings.notes.unset and not patches.difference(
                settings.own, self._own()
            )
        return not differing

    def _own(self) -> Json:
        desired = self.values["desired"]
        inherited = self._notes.inherited
        if not inherited:
            return desired
        return composing.without(desired, inherited)

    def completes(self, document: Document) -> bool:
        """Returns whether the import supplies all the settings of a partial document.

        An empty section does not prove that, because exports also use {} for unknown settings.
        """
        is_whole = "desired" in self.values and not self._is_partial
        return is_whole and document.record.is_partial and not document.is_unknown("desired")

    def apply(self, document: Document, settings: Settings) -> bool:
        """Replaces the document's sections with the imported ones, and returns whether a value has changed.

        A field time in the future counts as now.
        """
        has_changed = False
        if "labels" in self.values:  # they decide about the defaults
            has_changed |= self._replace(document, "labels")
        if "reported" in self.values:
            news = patches.difference(document.values("reported"), self.values["reported"])
            has_changed |= self._replace(document, "reported")
            copied_reports.distrust(document.record, news)
        if "desired" in self.values:
            composition = settings.compose(self._take_settings(document, settings))
            has_changed |= settings.store(composition, times_ms=self._times_until("desired", document.now_ms))
        else:
            has_changed |= bool(settings.refresh())
        if self.completes(document):
            document.make_known()
        if self._is_row:
            document.end_refusal(self._given.row_version)
            document.set_row_version(self._given.row_version, is_in_table=False)
            document.make_known()  # even {} is intended
        document.count_from(self._given.version)
        return has_changed

    def _replace(self, document: Document, name: str) -> bool:
        times_ms = self._times_until(name, document.now_ms)
        return document.patch(name, self.values[name], replace=True, times_ms=times_ms)

    def _times_until(self, name: str, now_ms: int) -> dict[Path, int]:
        return {path: min(time_ms, now_ms) for path, time_ms in self._times_ms.get(name, {}).items()}

    def _take_settings(self, document: Document, settings: Settings) -> Json:
        """Records who holds the fields now, and returns the device's own values."""
        record = document.record
        notes = self._notes
        own = self._own()
        if self._is_row:
            own = own_with_row(document, settings, own, is_live=self._is_live or bool(self.values["desired"]))
        else:
            if record.row_deleted:
                document.set_row_deleted(False)
            if record.marks:
                stack = layers.Stack(document, settings.own)
                stack.set_by_hand([marks.EVERYTHING], confirmation.untried(record))
                stack.save()
            settings.decide([marks.EVERYTHING])
            settings.unset_all()
        if self.has_notes:
            settings.take_notes(self.values["desired"], replace(notes))
        return own


def _times_of(section: str, fields: Sequence[pb.DeviceField]) -> dict[Path, int]:
    if len(fields) > TIMES_MAX:
        raise invalid(section, f"has {len(fields)} times, at most {TIMES_MAX} are allowed")
    for field in fields:
        if field.path[:1] not in ("", "/"):
            raise invalid(section, f"a time needs a path such as /net/mtu, not {field.path[:40]!r}")
    return {patches.path_of(field.path): field.time_ms for field in fields if field.time_ms}


def _notes_of(given: pb.DeviceDocument, desired: Json) -> Inheritance:
    """Returns what an imported document says of its inherited and unset fields."""
    named = [(it.path, it.group) for it in given.defaults if it.applies and it.group]
    named += [(text, FALLBACK) for text in given.fallbacks]
    notes = Inheritance()
    if not (named or given.unset):
        return notes
    if max(len(named), len(given.unset)) > patches.FIELDS_MAX:
        raise invalid("desired", f"has more than {patches.FIELDS_MAX} inherited or unset fields")
    fields = patches.fields(desired)
    for text, group in named:
        if len(group.encode()) > GROUP_BYTES_MAX:
            raise invalid(
                "desired", f"inherits from a group whose name has more than {GROUP_BYTES_MAX} bytes"
            )
        path = _path_in(text)
        if path in fields:
            notes.inherited[path] = group
    notes.unset = [*map(_path_in, given.unset)]
    notes.fallbacks = {path: fields[path] for path, group in notes.inherited.items() if group == FALLBACK}
    return notes


def _path_in(text: str) -> Path:
    if not text.startswith("/") or len(text.encode()) > 2 * patches.PATH_BYTES_MAX:
        raise invalid(
            "desired", f"an inherited or unset field needs a path such as /net/mtu, not {text[:40]!r}"
        )
    return patches.path_of(text)
