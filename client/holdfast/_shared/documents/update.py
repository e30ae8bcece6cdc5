"""Applies a Devices.Update to a document, and builds the response."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from holdfast._shared.documents import contacts, copied_reports, ownership, patches, rows
from holdfast._shared.documents.checks import check_revision, check_version, expected_revision
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.edits import Edit
from holdfast._shared.documents.patching import Patching, version_after
from holdfast._shared.documents.settings import Settings
from holdfast._shared.documents.writing import Attempt, Draft, Effect
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import Reason, error
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

ANSWER_BYTES_MAX: Final = 512
"""The size above which a session does not keep what an update has changed."""
_NOT_WITH_ROW: Final = ("connection", "from_device", "replace_paths", "reset_paths")
_NOT_WITH_WHOLE_ROW: Final = (*_NOT_WITH_ROW, "desired", "reported")
_NOT_WITH_RESET: Final = (*SECTIONS, "connection", "from_device", "replace_paths", "replace")


class Update(Patching):
    """A Devices.Update request, which applies patches, a database row or a reset to a device's document."""

    counts_once = True

    def __init__(self, request: pb.DevicesUpdateRequest) -> None:
        self.request = request
        self._row = row = _checked_row(request) if request.HasField("row") else None
        self._rewinds = row.rewinds if row and row.HasField("rewinds") else None
        if request.reset_paths:
            _refuse_others(request, _NOT_WITH_RESET, "a reset")
        desired = (row and row.desired) or request.desired
        if request.reset_paths:
            desired = "{}"
        self.texts = {}
        given = {}
        for name in SECTIONS:
            text = desired if name == "desired" else getattr(request, name)
            if text:
                self.texts[name] = text
                given[name] = patches.patch_of(text, name)
        self._edit = Edit(given, request)
        self._report = given.get("reported")
        self._is_report_copied = request.unheard and not request.from_device
        self.sets_values = "desired" in given or "labels" in given
        self._is_conditional = request.HasField("if_revision") or request.HasField("if_version")
        self.content = self._content() if request.request_id else ""

    def _content(self) -> str:
        """Stored receipts have the checksum of this text, so its form must not change."""
        request = self.request
        text = f"{self.texts} {request.replace} {expected_revision(request)}"
        if request.resend or request.replace_paths:
            text += f" {request.resend} {request.replace_paths[:]}"
        if request.reset_paths or request.row.live:
            text += f" {request.reset_paths[:]} {request.row.live}"
        if self._row is None:
            return text
        return f"{text} {self._row.version}"

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        self._attempt = attempt
        return super().apply(document, attempt)

    def change(self, document: Document, attempt: Attempt) -> bool:
        request = self.request
        row = self._row
        is_initial = False
        inputs = attempt.inputs
        edit = self._permitted_edit(document, attempt)
        rules = inputs.schema() if "desired" in edit.sections else ""
        self._has_changed = False
        if self._is_conditional:
            check_revision(document, [*self.texts], expected_revision(request))
            check_version(document, request)
            is_initial = "desired" in self.texts and document.is_unknown("desired")
        if request.reset_paths and not document.key_revision:
            message = f"{document.device!r} has no document, so there is nothing to reset"
            raise error(Reason.CONDITION_FAILED, message, field="device")
        response = self._response = pb.DevicesUpdateResponse()
        if not document.key_revision:
            response.created = True
        elif request.with_documents:
            response.previous.CopyFrom(document.message(with_fields=True))
        if row is not None and rows.is_superseded(document.record.row_version, row.version, self._rewinds):
            response.superseded = True
            response.row_version = document.record.row_version
            return False
        settings = Settings(document, attempt.conditions)
        self._apply_edit(edit, document, settings)
        is_whole_row = row is not None and bool(row.desired)
        is_equal = not (self._has_changed or document.must_be_stored)
        if row is not None and not (
            row.if_different and is_equal and document.record.HasField("row_version")
        ):
            document.set_row_version(row.version, is_in_table=is_whole_row, has_labels="labels" in self.texts)
        if not is_whole_row:
            document.record_intents(edit.erased(), is_initial=is_initial)
        # A deleted row has none of the required settings.
        if rules and (not is_whole_row or document.values("desired")):
            settings.check_schema(rules)
        return self._has_changed

    def _apply_edit(self, edit: Edit, document: Document, settings: Settings) -> None:
        response = self._response
        if self._row is not None:
            document.end_refusal(
                self._row.version, is_latest=bool(self._row.job_id) or self._rewinds is not None
            )
        self._has_changed = edit.apply(document, settings, response.changes)
        if self._is_report_copied and response.changes.reported:
            copied_reports.distrust(document.record, patches.loads(response.changes.reported))
        if "desired" not in edit.sections and not response.changes.desired:
            response.desired_revision = document.revision("desired")

    def _permitted_edit(self, document: Document, attempt: Attempt) -> Edit:
        """Firmware that acknowledges through `desired` must succeed, although a table owns that section."""
        inputs = attempt.inputs
        edit = self._edit
        table = inputs.rules.table
        if table is not None and self.request.from_device:
            if not edit.only_acknowledges(Settings(document, attempt.conditions)):
                why = "a table decides the settings, so a device cannot choose one: report the value instead"
                raise invalid("from_device", why)
            edit = edit.without_settings()
        job_id = self._row.job_id if self._row else ""
        ownership.check_write(inputs.store.namespace, table, edit.sections, job_id)
        return edit

    def hear(self, document: Document, delayed_ms: int) -> bool:
        request = self.request
        if self._report is None or self._is_report_copied:
            return False
        must_write = copied_reports.verify(document.record, self._report, replace=request.replace)
        if not request.unheard:
            must_write |= contacts.record(document, delayed_ms, reported=request.reported)
        return must_write

    def describe(self, receipt: DeviceRecord.Receipt, document: Document) -> None:
        receipt.version = document.version
        receipt.outcome = int(self._response.superseded)

    def answer(self, draft: Draft) -> pb.DevicesUpdateResponse:
        """Its revision is encoded like that of a receipt. Encode it before `response` changes that."""
        answer = self._response
        document = draft.document
        if answer.ByteSize() > ANSWER_BYTES_MAX:
            answer = pb.DevicesUpdateResponse(
                created=answer.created, superseded=answer.superseded, repeated=True
            )
        answer.version = document.version
        answer.revision = 0
        if not self._has_changed:
            answer.revision = document.revision(*self.texts) + 1
        return answer

    def _repeated(self, earlier: DeviceRecord.Receipt, document: Document) -> pb.DevicesUpdateResponse:
        response = pb.DevicesUpdateResponse(repeated=True)
        answer = self._attempt.answer
        if answer is not None:
            response.CopyFrom(answer)
            if answer.revision:
                response.revision = answer.revision - 1
            else:
                response.revision = self._attempt.recorded or 0
            return response
        response.revision = earlier.answer - 1
        response.created = earlier.created
        response.version = version_after(earlier, document)
        response.superseded = bool(earlier.outcome)
        if self._row is not None and response.version and not earlier.version:  # nothing has changed since
            response.superseded = rows.is_superseded(document.record.row_version, self._row.version)
        return response

    def response(self, draft: Draft) -> pb.DevicesUpdateResponse:
        document = draft.document
        if self.earlier is None:
            response = self._response
            if self._has_changed:
                response.revision = document.key_revision
            else:
                response.revision = document.revision(*self.texts)
            response.version = document.version
        else:
            response = self._repeated(self.earlier, document)
        if self.request.with_documents and document.key_revision:
            document = draft.written(self._attempt.inputs.store.home)
            response.current.CopyFrom(document.message(with_fields=True))
        return response


def _refuse_others(request: pb.DevicesUpdateRequest, names: Collection[str], what: str) -> None:
    for field, _ in request.ListFields():
        if field.name in names:
            raise invalid(field.name, f"cannot be given together with {what}: send two updates")


def _checked_row(request: pb.DevicesUpdateRequest) -> pb.DeviceRow:
    row = request.row
    _refuse_others(request, _NOT_WITH_WHOLE_ROW if row.desired else _NOT_WITH_ROW, "a row")
    if not row.HasField("version"):
        raise invalid("row.version", "is required")
    if not (row.desired or request.desired):
        raise invalid("row.desired", "is required: for a deleted row, send {}")
    return row
