"""Applies a Devices.Delete to a document, and builds the response."""

from __future__ import annotations

from holdfast._shared.documents import ownership
from holdfast._shared.documents.checks import check_revision, check_version, expected_revision
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.writing import Attempt, Draft, Effect, Write
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import devices_pb2 as pb


class Delete(Write):
    """A Devices.Delete request, which removes a document and its write-behind row."""

    counts_once = True

    def __init__(self, request: pb.DevicesDeleteRequest) -> None:
        self.request = request
        self._is_conditional = request.HasField("if_revision") or request.HasField("if_version")
        if request.uncached and self._is_conditional:
            raise invalid("uncached", "cannot be given together with if_revision or if_version")

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        request = self.request
        self._response = pb.DevicesDeleteResponse(deleted=bool(attempt.recorded) and not request.uncached)
        if attempt.recorded is not None:
            self._response = attempt.answer or self._response
            return Effect.NONE
        table = attempt.inputs.rules.table
        if table is not None:
            ownership.check_deletion(attempt.inputs.store.namespace, table, document.device, document.record)
            if request.uncached or not document.key_revision:  # its row may be on the way
                return Effect.NONE
        if request.uncached:
            return self._delete_uncached(document, attempt.inputs)
        if not document.key_revision:  # a device that is not cached may have settings and a row
            return self._delete_missing(attempt)
        if request.created_ms not in (0, document.record.created_ms):
            return Effect.NONE
        check_revision(document, ["desired"], expected_revision(request))
        check_version(document, request)
        self._response.deleted = True
        self._response.version = document.version
        return self._remove(document, attempt.inputs)

    def _delete_missing(self, attempt: Attempt) -> Effect:
        if self.request.created_ms:
            return Effect.NONE
        if self._is_conditional:  # another attempt may arrive when a new document meets the condition
            if attempt.in_session:
                return Effect.RECORD
            return Effect.NONE
        return Effect.REMOVE

    def _remove(self, document: Document, inputs: Inputs) -> Effect:
        if document.key_revision:
            inputs.save_version(self, document.device, document.version)
        return Effect.REMOVE

    def _delete_uncached(self, document: Document, inputs: Inputs) -> Effect:
        """Deletes a device for which the caller has found no document.

        A document that follows a delete is never partial. Only partial ones are touched, so a retry is
        harmless.
        """
        if document.key_revision and not document.record.is_partial:
            return Effect.NONE
        if not document.key_revision or document.is_unknown("desired"):  # at most, the device has synced
            return self._remove(document, inputs)
        document.make_known()  # a concurrent patch arrived, and counts as the later write
        document.record_intents(f"/{name}" for name in SECTIONS)
        return Effect.STORE

    def response(self, _: Draft) -> pb.DevicesDeleteResponse:
        return self._response
