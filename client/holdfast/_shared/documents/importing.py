"""Applies a Devices.Import to a document, and builds the response."""

from __future__ import annotations

from holdfast._shared.documents import gate, intents, ownership, schema
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.imported import Imported
from holdfast._shared.documents.patching import earlier_attempt, version_after
from holdfast._shared.documents.settings import Settings
from holdfast._shared.documents.writing import Attempt, Draft, Effect, Write
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.devices_pb2 import DevicesImportResponse as Response


class Import(Write):
    """A Devices.Import request, which stores a whole document from another system."""

    sets_values = True

    def __init__(self, request: pb.DevicesImportRequest) -> None:
        self.request = request
        self.counts_once = not request.dry_run
        self._imported = Imported(request.document, is_partial=request.partial)

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        request = self.request
        receipt = None
        if request.request_id:
            content = f"{self._imported.values} {request.document.version} {request.overwrite}"
            receipt = document.receipt(request.request_id, content)
        earlier = earlier_attempt(document, receipt, request.waited_ms, attempt)
        if earlier is not None:
            result = Response.RESULT_CREATED if earlier.created else Response.RESULT_REPLACED
            result = Response.Result.ValueType(earlier.outcome) or result
            self._response = attempt.answer or Response(
                result=result, version=version_after(earlier, document)
            )
            return Effect.NONE
        inputs = attempt.inputs
        ownership.check_write(inputs.store.namespace, inputs.rules.table, self._imported.values)
        if self._imported.has_notes and not inputs.groups.is_adopted:  # they would become own values
            raise gate.not_finalized(inputs.store.namespace)
        desired = self._imported.values.get("desired", {})
        rules = attempt.inputs.schema() if desired else ""
        settings = Settings(document, attempt.conditions)
        result = self._change(document, settings, attempt)
        if rules and not self._imported.is_superseded(document):
            # A row need not have the fields that its groups give.
            if result == Response.RESULT_KEPT:
                schema.check(rules, desired)
            else:
                schema.check(rules, document.values("desired"))
        self._response = Response(result=result, version=document.version)
        # A retry must be recorded even if it changes nothing, because the first attempt may still arrive.
        is_retry = request.waited_ms and (receipt is not None or attempt.in_session)
        is_recorded = is_retry or result in (Response.RESULT_CREATED, Response.RESULT_REPLACED)
        if is_recorded and receipt is not None:
            receipt.created = not document.key_revision
            receipt.version = document.version
            receipt.outcome = result
            document.record.receipts.append(receipt)
        if (is_recorded or document.must_be_stored) and not request.dry_run:
            return Effect.STORE
        return Effect.NONE

    def _change(self, document: Document, settings: Settings, attempt: Attempt) -> Response.Result.ValueType:
        request = self.request
        imported = self._imported
        is_new = not document.key_revision
        if not is_new:
            is_same = imported.has_values_of(document, settings)
            may_change = request.overwrite and not imported.is_superseded(document)
            if not may_change or (is_same and request.document.version <= document.version):
                if is_same and imported.completes(document):
                    document.make_known()
                    document.record_intents(["/desired"] if request.overwrite else [])
                if is_same:
                    return Response.RESULT_UNCHANGED
                return Response.RESULT_KEPT
        else:
            last = self.deleted_version(attempt)
            if last != request.document.version:
                document.count_from(last + 1)  # with the same version, the deleted document comes back
        version = document.version
        has_changed = imported.apply(document, settings)
        if not (has_changed or document.must_be_stored or version != document.version or is_new):
            return Response.RESULT_UNCHANGED  # it differs from the row only by its defaults
        document.record_intents(intents.erased(imported.values, True), is_initial=not request.overwrite)
        if is_new:
            return Response.RESULT_CREATED
        return Response.RESULT_REPLACED

    def response(self, _: Draft) -> Response:
        return self._response
