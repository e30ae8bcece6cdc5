"""Applies the patches of an update to a document. Bad input raises INVALID."""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from typing import Any

from holdfast._shared.documents import (
    composing,
    confirmation,
    copied_reports,
    former_defaults,
    intents,
    layers,
    marks,
    ownership,
    patches,
)
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.path_set import PathSet
from holdfast._shared.documents.settings import Settings
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import devices_pb2 as pb


class Edit:
    """The patches of an update, by section, together with the request's options."""

    def __init__(self, given: dict[str, Json], request: pb.DevicesUpdateRequest) -> None:
        self._given = given
        self._is_row = request.HasField("row") and bool(request.row.desired)
        self._replace = request.replace or self._is_row
        self._row = request.row
        self._resend = request.resend
        self._from_device = request.from_device
        texts = request.replace_paths
        self._replaced = _paths_of(texts, "replace_paths") if texts else []
        for path in self._replaced:
            if patches.at(given, path) is None:
                message = (
                    f"{patches.where(path)} is not set by this update: name an object such as desired/wifi"
                )
                raise invalid("replace_paths", message)
        texts = request.reset_paths
        self._reset = _reset_paths(texts) if texts else []
        if self._resend and not given.get("desired"):
            raise invalid("resend", "needs the desired fields that are to be sent again")

    @property
    def sections(self) -> Collection[str]:
        return self._given

    def only_acknowledges(self, settings: Settings) -> bool:
        """Returns whether a device's patch of `desired`, if there is one, has no value of its own."""
        if "desired" not in self._given:
            return True
        return ownership.is_acknowledgement(
            _without(self._given["desired"], self._echoes(settings)), settings.before
        )

    def without_settings(self) -> Edit:
        """Returns the same edit for all sections but `desired`."""
        rest = copy.copy(self)
        rest._given = {name: patch for name, patch in self._given.items() if name != "desired"}
        return rest

    def erased(self) -> Iterator[str]:
        """Yields the JSON Pointers that it deletes or replaces, for write-behind."""
        paths = [*self._replaced, *(("desired", *path) for path in self._reset)]
        yield from intents.erased(self._given, self._replace, [patches.pointer(path)[1:] for path in paths])

    def apply(self, document: Document, settings: Settings, changes: pb.DeviceChanges) -> bool:
        """Applies the patches, and describes the effect in `changes`.

        Returns whether one of its own sections has changed. Defaults that come with it do not count.
        """
        changes.SetInParent()
        untried = confirmation.untried(document.record) if document.record.marks else []
        # The labels decide about the defaults, and a report shows whether the device has drifted.
        for name in ("labels", "reported"):
            if name in self._given:
                section = document.section(name)
                before = section.values
                document.patch(name, self._patch(name, before), replace=self._replace, section=section)
                changed = patches.difference(before, section.values)
                if changed:
                    setattr(changes, name, patches.encoded(changed))
        if "desired" in self._given:
            self._change_settings(document, settings, changes, untried)
        elif changes.labels or settings.has_room:
            changed = settings.refresh()
            if changed:
                changes.desired = patches.encoded(changed)
        report = self._given.get("reported")
        if report:
            former_defaults.hear(document.record, report)
        has_new_settings = "desired" in self._given and (changes.desired or changes.resent)
        return bool(changes.labels or changes.reported or has_new_settings)

    def _patch(self, name: str, before: Json) -> Json:
        """Returns the patch of a section, with the deletions that `replace_paths` stands for."""
        patch = self._given[name]
        for path in self._replaced:
            if path[0] == name:
                patch = patches.replacing({name: before}, {name: patch}, path)[name]
        return patch

    def _change_settings(
        self, document: Document, settings: Settings, changes: pb.DeviceChanges, untried: list[Path]
    ) -> None:
        section = document.section("desired")
        before = settings.before = section.values
        again = self._sent_again(before, document)
        if again:
            resent: Json = {}
            for path, value in again.items():
                patches.put(resent, path, value)
            changes.resent = patches.encoded(resent)
        patch = self._patch("desired", before)
        echoes = self._echoes(settings)
        if echoes:
            patch = _without(patch, echoes)
        # A device that clears a value only acknowledges it, or has chosen to do without it.
        of_device = patches.fields(before) if self._from_device else ()
        options: dict[str, Any] = {"again": again, "section": section, "of_device": of_device}
        own = self._decide(document, settings, patch, untried, echoes)
        if own is None:
            document.patch("desired", patch, replace=self._replace, **options)
        else:
            settings.store(settings.compose(own), **options)
        if not self._from_device and (self._replace or ("desired",) in self._replaced):
            document.make_known()
        changed = patches.difference(before, section.values)
        if changed:
            changes.desired = patches.encoded(changed)

    def _echoes(self, settings: Settings) -> set[Path]:
        """Returns the fields that only acknowledge a default late or early, and so are left out."""
        if not (self._from_device or ("reported" in self._given and not self._replace)):
            return set()
        given = patches.fields(self._given["desired"])
        report = self._given.get("reported")
        if not self._from_device:
            given = {path: value for path, value in given.items() if patches.at(report, path) == value}
        return settings.echoes_among(given)

    def _decide(
        self, document: Document, settings: Settings, patch: Json, untried: list[Path], echoes: set[Path]
    ) -> Json | None:
        """Records who holds the fields now. Returns the own values, unless the patch alone decides."""
        if self._is_row:
            row = patches.merged({}, patch)
            is_live = row or self._row.live or patches.merged({}, self._given.get("labels", {}))
            return own_with_row(document, settings, row, is_live=bool(is_live))
        if self._reset:
            return self._own_after_reset(document, settings)
        if document.record.row_deleted and patch and not self._from_device:
            document.set_row_deleted(False)
        if not document.record.marks and (settings.are_all_own or self._only_changes_own(settings, patch)):
            return None
        return self._own_after_patch(document, settings, patch, untried, echoes)

    def _only_changes_own(self, settings: Settings, patch: Json) -> bool:
        """Returns whether a patch just gives own fields other values, so that no default comes or goes."""
        if self._replace or self._replaced or not settings.are_current:
            return False
        for path, value in patches.fields(patch).items():
            present = patches.at(settings.before, path)
            if value is None or present is None or dict in (type(value), type(present)):
                return False
            if path in settings.notes.inherited or path in settings.notes.fallbacks:
                return False
        return True

    def _own_after_patch(
        self, document: Document, settings: Settings, patch: Json, untried: list[Path], echoes: set[Path]
    ) -> Json:
        own = settings.own
        written = self._set_by_hand(settings.before)
        decided = written
        if self._from_device:
            decided = self._changed_by_device(settings.before)
        written, decided = ([at for at in paths if at not in echoes] for paths in (written, decided))
        awaited = [path for mark in document.record.marks[:] for path in marks.awaited_paths(mark)]
        if document.record.marks:
            stack = layers.Stack(document, own)
            if self._from_device:
                stack.cleared_by_device(written)
            stack.set_by_hand(decided, untried, from_device=self._from_device)
            stack.save()
        acknowledged = self._acknowledged(settings, [*decided, *awaited])
        deleted = [path for path, value in patches.fields(patch).items() if value is None]
        settings.unset(deleted, but=acknowledged)
        if self._replace or ("desired",) in self._replaced:
            settings.unset_all(but=acknowledged)
        settings.decide([*decided, *deleted], but=acknowledged)
        if self._replace:
            own = {}
        own = patches.merged(own, patch)
        if not acknowledged:
            return own
        return composing.without(own, acknowledged & patches.fields(patch).keys())

    def _acknowledged(self, settings: Settings, decided: list[Path]) -> set[Path]:
        """Returns the defaults that stay inherited even if the patch names them.

        To repeat or to clear a value is how some firmware acknowledges it.
        """
        if not (self._from_device or "reported" in self._given):
            return set()
        is_decided = PathSet(decided).overlaps
        return {path for path in settings.left_to_groups() if not is_decided(path)}

    def _own_after_reset(self, document: Document, settings: Settings) -> Json:
        before = settings.before
        own = settings.own
        for path in self._reset:
            if path[0] == "desired" and "desired" not in before:
                advice = "a path names a field within desired, such as net/mtu"
                raise invalid("reset_paths", f"there is no setting {patches.where(path)}: {advice}")
            field = layers.field_over(before, path)
            if field.depth < len(path) and type(field.predecessor) is list:
                raise invalid(
                    "reset_paths", f"{patches.where(path)} is inside an array: name the whole array"
                )
            field = layers.field_over(own, path)
            if field.depth < len(path) and field.predecessor is not None:
                whole = patches.where(path[: field.depth])
                raise invalid(
                    "reset_paths", f"the device's own {whole} is not an object: reset all of {whole}"
                )
        settings.reset(self._reset)
        stack = layers.Stack(document, own)
        return _saved(stack, stack.reset(self._reset))

    def _changed_by_device(self, before: Json) -> list[Path]:
        """Returns the desired paths to which the device gives another value."""
        given = patches.fields(self._given["desired"]).items()
        return [at for at, it in given if it is not None and not patches.agrees(patches.at(before, at), it)]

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
        """Returns the fields and deletions that change nothing, but must be resent to the device.

        A row repeats all its values whichever column has changed, so that is no wish to have them sent again.
        """
        given = self._given["desired"]
        if not self._resend and (self._is_row or not _may_restate(before, given)):
            return {}
        same = {
            path: value
            for path, value in patches.fields(given).items()
            if patches.is_identical(patches.at(before, path), value)
        }
        if self._resend or not same:
            return same
        reported = document.values("reported")
        is_unknown = partial(copied_reports.is_unverified, document.record)
        return {
            path: value
            for path, value in same.items()
            if value is not None and (_has_drifted(reported, path, value) or is_unknown(path))
        }


def _paths_of(texts: Sequence[str], field: str) -> list[Path]:
    if len(texts) > patches.FIELDS_MAX:
        raise invalid(field, f"has {len(texts)} paths, at most {patches.FIELDS_MAX} are allowed")
    if any(len(text.encode()) > 2 * patches.PATH_BYTES_MAX for text in texts):
        raise invalid(field, f"has a path of more than {patches.PATH_BYTES_MAX} bytes, which no field has")
    return [patches.path_of(f"/{text}") for text in dict.fromkeys(texts)]


def _reset_paths(texts: Sequence[str]) -> list[Path]:
    paths = _paths_of([text.removeprefix("/") for text in texts], "reset_paths")
    if ("",) in paths:
        raise invalid("reset_paths", "has an empty path: name a field, such as net/mtu")
    return paths


def _without(patch: Json, paths: Collection[Path]) -> Json:
    """Unlike `composing.without`, it keeps the deletions of a patch."""
    rest: Json = {}
    for path, value in patches.fields(patch).items():
        if path not in paths:
            patches.put(rest, path, value)
    return rest


def _saved(stack: layers.Stack, own: Json) -> Json:
    stack.save()
    return own


def own_with_row(document: Document, settings: Settings, row: Json, *, is_live: bool) -> Json:
    """Makes a row without nulls the device's own values, and returns those."""
    if row:
        document.set_row_deleted(None)
    else:
        document.set_row_deleted(not is_live)
    settings.take_row(row)
    if not document.record.marks:
        return row
    stack = layers.Stack(document, settings.own)
    return _saved(stack, stack.replace_own(row))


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
        reported = reported.get(name)
        if reported is None:
            return False
    return not patches.agrees(wanted, reported)
