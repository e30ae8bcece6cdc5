"""Applies updates and imports to a document. Bad input raises INVALID."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from holdfast._shared.documents import confirmation, marks, patches
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import devices_pb2 as pb

IMPORTED_VERSION_MAX: Final = 2**31 - 1
TIMES_MAX: Final = 10 * patches.FIELDS_MAX
"""The most timestamps in an imported section. Inner objects and deleted fields may have one too."""


class Edit:
    """The patches of an update, by section, together with the request's options."""

    def __init__(
        self, given: dict[str, Json], replace: bool, replace_paths: Sequence[str], resend: bool,
        *, from_device: bool = False,
    ) -> None:  # fmt: skip
        self._given, self._replace, self._resend, self._from_device = given, replace, resend, from_device
        if len(replace_paths) > patches.FIELDS_MAX:
            raise invalid(
                "replace_paths", f"has {len(replace_paths)} paths, at most {patches.FIELDS_MAX} are allowed"
            )
        self._replaced = (
            [patches.path_of(f"/{text}") for text in dict.fromkeys(replace_paths)] if replace_paths else []
        )
        for path in self._replaced:
            if patches.at(given, path) is None:
                message = (
                    f"{patches.where(path)} is not set by this update: name an object such as desired/wifi"
                )
                raise invalid("replace_paths", message)
        if resend and not given.get("desired"):
            raise invalid("resend", "needs the desired fields that are to be sent again")

    def apply(self, document: Document, changes: pb.DeviceChanges) -> bool:
        """Applies the patches, describes the effect in `changes`, and returns whether there was any."""
        changes.SetInParent()
        is_marked, has_changed = bool(document.record.marks), False
        untried = confirmation.untried(document.record) if is_marked else []
        for name in reversed(self._given):  # a report comes first, as it shows whether the device has drifted
            section = document.section(name)
            patch, before, again = self._given[name], section.values, {}
            for path in self._replaced:
                if path[0] == name:
                    patch = patches.replacing({name: before}, {name: patch}, path)[name]
            if name == "desired" and document.version and (again := self._sent_again(before, document)):
                resent: Json = {}
                for path, value in again.items():
                    patches.put(resent, path, value)
                changes.resent, has_changed = patches.encoded(resent), True
            document.patch(name, patch, replace=self._replace, again=again, section=section)
            if name == "desired" and not self._from_device and (self._replace or (name,) in self._replaced):
                document.make_known()
            if name == "desired" and is_marked:
                self._take_over(document, before, untried)
            if changed := patches.difference(before, section.values):
                setattr(changes, name, patches.encoded(changed))
                has_changed = True
        return has_changed

    def _take_over(self, document: Document, before: Json, untried: list[Path]) -> None:
        paths = self._set_by_hand(before)
        if self._from_device:  # some firmware acknowledges a value by deleting it
            marks.take_over_unfetched(document, paths)
            given = patches.fields(self._given["desired"]).items()
            paths = [
                at for at, it in given if it is not None and not patches.agrees(patches.at(before, at), it)
            ]
        marks.take_over(document, paths, untried, from_device=self._from_device)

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

    def __init__(self, given: pb.DeviceDocument, *, is_partial: bool = False) -> None:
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

    def has_values_of(self, document: Document) -> bool:
        return self._given.row_version <= document.record.row_version and not any(
            patches.difference(document.values(name), given) for name, given in self.values.items()
        )

    def completes(self, document: Document) -> bool:
        """Returns whether the import supplies all the settings of a partial document.

        An empty section does not prove that, because exports also use {} for unknown settings.
        """
        is_whole = "desired" in self.values and not self._is_partial
        return is_whole and document.record.is_partial and not document.is_unknown("desired")

    def apply(self, document: Document) -> None:
        """Replaces the document's sections with the imported ones.

        A field time in the future counts as now.
        """
        is_marked = bool(document.record.marks)
        untried = confirmation.untried(document.record) if is_marked else []
        for name, values in self.values.items():
            if times_ms := self._times_ms.get(name):
                times_ms = {path: min(time_ms, document.now_ms) for path, time_ms in times_ms.items()}
            document.patch(name, values, replace=True, times_ms=times_ms)
        if is_marked and "desired" in self.values:
            marks.take_over(document, [marks.EVERYTHING], untried)
        if self.completes(document):
            document.make_known()
        if self._given.HasField("row_version") and "desired" in self.values:
            document.record.row_version = self._given.row_version
            document.make_known()  # even {} is intended, and stands for a deleted row
        document.count_from(self._given.version)


def _times_of(section: str, fields: Sequence[pb.DeviceField]) -> dict[Path, int]:
    if len(fields) > TIMES_MAX:
        raise invalid(section, f"has {len(fields)} times, at most {TIMES_MAX} are allowed")
    for field in fields:
        if field.path[:1] not in ("", "/"):
            raise invalid(section, f"a time needs a path such as /net/mtu, not {field.path[:40]!r}")
    return {patches.path_of(field.path): field.time_ms for field in fields if field.time_ms}
