"""The calls that give a device its settings. Its rollouts learn of that before it gets their values."""

from __future__ import annotations

from typing import Any, Final

from holdfast._shared.documents import crash_signals, intents, marks, patches, views
from holdfast._shared.documents.document import MIXED, Document
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.patching import Patching
from holdfast._shared.documents.writing import Attempt, Draft, Effect, Write
from holdfast.v1 import devices_pb2 as pb

NO_POINT: Final = "0.none"
"""The placeholder point returned to a device that sent none and whose settings are unknown.

It makes the first settings arrive in full.
"""


def changes_since(document: Document, section: str, since: str) -> dict[str, Any]:
    """Returns a section's changes since a point.

    If the section's content is unknown, it reports no changes, so that the caller keeps its own copy.
    """
    if document.is_unknown(section):
        return {"point": since} if since else {"point": NO_POINT, "patch": "{}"}
    return document.changes(section, since)


class Sync(Patching):
    """A Devices.Sync request, which stores a report and returns the settings that the device has missed."""

    needs_primary = False

    def __init__(self, request: pb.DevicesSyncRequest) -> None:
        text = request.reported
        self.request, self.texts, self.since = request, {"reported": text}, request.since
        self.content = f"{self.texts} {request.replace} None" if text and request.request_id else ""
        self._report = patches.patch_of(text, "reported") if text else None
        self.counts_once = bool(text)

    def change(self, document: Document, _: Inputs) -> bool:
        if self._report is None:
            return False
        has_changed = document.patch("reported", self._report, replace=self.request.replace)
        document.record_intents(intents.erased({"reported": self._report}, self.request.replace))
        return has_changed

    def hear(self, document: Document) -> bool:
        if not document.record.marks:
            return document.record_contact()
        is_current = self.since.removesuffix(MIXED) == document.point("desired")
        return (
            crash_signals.record_return(document.record, document.now_ms)
            | document.record_contact()
            | marks.record_contact(
                document, is_sync=True, reported=self.request.reported, is_current=is_current
            )
        )

    def answer(self, _: Draft) -> pb.DevicesSyncResponse:
        """A retry gets the present settings."""
        return pb.DevicesSyncResponse()

    def response(self, draft: Draft) -> pb.DevicesSyncResponse:
        draft.document.withhold_unfetched()
        changes = changes_since(draft.document, "desired", self.since)
        return pb.DevicesSyncResponse(request_id=self.request.request_id, **changes)


def record_read(document: Document, request: pb.DevicesGetRequest, bridge_run: int = 0) -> bool:
    """Records a fetch, if the request is one. Returns whether the document must be stored first.

    The first read of a copy stores it too, which fixes its version.
    """
    run = bridge_run if request.unasked else None
    has_fetched = request.fetch and document.record.marks and marks.record_fetch(document, unasked_by=run)
    return bool(has_fetched) or document.has_leapt


class Fetch(Write):
    """A Devices.Get request that may have to store the document."""

    needs_primary = False

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        request = self.request
        needs_run = request.unasked if request.fetch else views.needs_bridge_run(document, request.view)
        self._run = attempt.inputs.bridge_run() if needs_run else 0
        return (
            Effect.OPTIONAL
            if attempt.may_write and record_read(document, request, self._run)
            else Effect.NONE
        )

    def response(self, draft: Draft) -> pb.DevicesGetResponse:
        if self.request.fetch:
            draft.document.withhold_unfetched()
        return views.response(draft.document, self.request.view, None if self.request.fetch else self._run)
