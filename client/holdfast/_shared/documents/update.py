"""Applies a Devices.Update to a document, and builds the response."""

from __future__ import annotations

from typing import Final

from holdfast._shared.documents import (
    intents,
    patches,
    schema,
    writing,
)
from holdfast._shared.documents.checks import (
    check_revision,
    check_version,
    expected_revision,
)
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.edits import Edit
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import devices_pb2 as pb

_NOT_WITH_ROW: Final = (*SECTIONS, "connection", "from_device", "replace_paths")


class Update(writing.Write):
    """A Devices.Update request, which applies patches or a database row to a device's document.

    If `texts` includes `desired`, set `rules` to the namespace's schema.
    """

    def __init__(self, request: pb.DevicesUpdateRequest) -> None:
        """Parses and validates the request. Raises INVALID if it is malformed."""
        self.request, self.rules = request, ""
        self._row = row = _checked_row(request) if request.HasField("row") else None
        self.texts, self._patches = {}, {}
        for name in SECTIONS:
            if text := row.desired if row and name == "desired" else getattr(request, name):
                self.texts[name], self._patches[name] = text, patches.patch_of(text, name)
        self._replace, self._paths = request.replace or row is not None, request.replace_paths[:]
        self._edit = Edit(
            self._patches, self._replace, self._paths, request.resend, from_device=request.from_device
        )
        self._is_conditional = request.HasField("if_revision") or request.HasField("if_version")
        # Stored receipts have the checksum of this text, so its form must not change.
        self.content = f"{self.texts} {request.replace} {expected_revision(request)}"
        if request.resend or self._paths:
            self.content += f" {request.resend} {self._paths}"
        if row is not None:
            self.content += f" {row.version}"

    def change(self, document: Document) -> bool:
        request, row, is_initial = self.request, self._row, False
        if self._is_conditional:
            check_revision(document, [*self.texts], expected_revision(request))
            check_version(document, request)
            is_initial = "desired" in self.texts and document.is_unknown("desired")
        response = self._response = pb.DevicesUpdateResponse()
        if not document.key_revision:
            response.created = True
        elif request.with_documents:
            response.previous.CopyFrom(document.message(with_fields=True))
        if row is not None and row.version < document.record.row_version:
            return False
        has_changed = self._edit.apply(document, response.changes)
        if row is not None:
            document.set_row_version(row.version)
        else:
            erased = intents.erased(self._patches, self._replace, self._paths)
            document.record_intents(erased, is_initial=is_initial)
        # A deleted row has none of the required settings.
        if self.rules and (row is None or document.values("desired")):
            schema.check(self.rules, document.values("desired"))
        return has_changed

    def response(self, draft: writing.Draft) -> pb.DevicesUpdateResponse:
        """Builds the Update response from the latest attempt's result, without its `current` field."""
        if draft.earlier is None:
            response = self._response
        else:
            response = pb.DevicesUpdateResponse(created=draft.earlier.created, repeated=True)
        if self._row is not None:
            response.superseded = self._row.version < draft.document.record.row_version
        response.revision, response.version = draft.revision, draft.document.version
        return response


def _checked_row(request: pb.DevicesUpdateRequest) -> pb.DeviceRow:
    for field, _ in request.ListFields():
        if field.name in _NOT_WITH_ROW:
            raise invalid(field.name, "cannot be given together with a row: send two updates")
    if not request.row.HasField("version"):
        raise invalid("row.version", "is required")
    if not request.row.desired:
        raise invalid("row.desired", "is required: for a deleted row, send {}")
    return request.row
