"""Applies DeviceRow.refusal: notes in a document that the device's latest row could not be stored."""

from __future__ import annotations

from typing import Final

from holdfast._shared.documents import ownership, rows
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.writing import Attempt, Draft, Effect, Write
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

REASON_CHARS_MAX: Final = 200


class RefusedRow(Write):
    """A Devices.Update request that changes no section. It creates the document if necessary."""

    def __init__(self, request: pb.DevicesUpdateRequest) -> None:
        if request.row.desired or request.reset_paths or any(getattr(request, name) for name in SECTIONS):
            raise invalid("row.refusal", "cannot be given together with values")
        if not request.row.HasField("version"):
            raise invalid("row.version", "is required")
        self.request = request

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        row = self.request.row
        record = document.record
        inputs = attempt.inputs
        ownership.check_write(inputs.store.namespace, inputs.rules.table, ["desired"], row.job_id)
        rewinds = row.rewinds if row.HasField("rewinds") else None
        self._is_superseded = rows.is_superseded(record.row_version, row.version, rewinds)
        refused = DeviceRecord.RefusedRow(version=row.version, reason=row.refusal[:REASON_CHARS_MAX])
        is_known = row.if_different and record.refused_row.reason == refused.reason
        is_outdated = not row.job_id and rewinds is None and row.version < record.refused_row.version
        if self._is_superseded or is_known or is_outdated:
            return Effect.NONE
        if not document.key_revision:
            document.count_from(self.deleted_version(attempt) + 1)
        record.refused_row.CopyFrom(refused)
        return Effect.STORE

    def response(self, draft: Draft) -> pb.DevicesUpdateResponse:
        response = pb.DevicesUpdateResponse(version=draft.document.version, superseded=self._is_superseded)
        if self._is_superseded:
            response.row_version = draft.document.record.row_version
        return response
