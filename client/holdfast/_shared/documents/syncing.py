"""The calls that give a device its settings. Its rollouts learn of that before it gets their values."""

from __future__ import annotations

from typing import Any, Final

from holdfast._shared.documents import (
    contacts,
    copied_reports,
    crash_signals,
    former_defaults,
    intents,
    leftovers,
    marks,
    patches,
    views,
)
from holdfast._shared.documents.document import MIXED, Document
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.patches import Json
from holdfast._shared.documents.patching import Patching
from holdfast._shared.documents.settings import Settings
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
        if since:
            return {"point": since}
        return {"point": NO_POINT, "patch": "{}"}
    return document.changes(section, since)


def unstored_settings(document: Document, attempt: Attempt) -> Json | None:
    """Returns the settings to send in place of the stored ones, if the request could not refresh those."""
    return Settings(document, attempt.conditions._replace(has_room=True)).unstored()


def _as_sent(draft: Draft, home: Home, unstored: Json | None) -> Document:
    """Returns the document whose settings the device gets."""
    has_new_settings = unstored is not None or draft.document.has_recomposed
    document = draft.written(home) if has_new_settings else draft.document
    if unstored is not None:
        document.show_instead(unstored)
    return document


class Sync(Patching):
    """A Devices.Sync request, which stores a report and returns the settings that the device has missed."""

    needs_primary = False

    def __init__(self, request: pb.DevicesSyncRequest) -> None:
        text = request.reported
        self.request = request
        self.texts = {"reported": text}
        self.since = request.since
        self.content = ""
        if text and request.request_id:
            self.content = f"{self.texts} {request.replace} None"
        self._report = patches.patch_of(text, "reported") if text else None
        self.counts_once = bool(text)

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        effect = super().apply(document, attempt)
        is_in_line = attempt.may_write and self.earlier is None
        self._unstored = None if is_in_line else unstored_settings(document, attempt)
        self._home = attempt.inputs.store.home
        return effect

    def change(self, document: Document, attempt: Attempt) -> bool:
        has_changed = False
        if self._report is not None:
            has_changed = document.patch("reported", self._report, replace=self.request.replace)
            document.record_intents(intents.erased({"reported": self._report}, self.request.replace))
        if attempt.may_write:
            Settings(document, attempt.conditions).refresh()
        if self._report:
            former_defaults.hear(document.record, self._report)
        return has_changed

    def hear(self, document: Document, delayed_ms: int) -> bool:
        record = document.record
        request = self.request
        must_write = False
        if self._report is not None:
            must_write |= copied_reports.verify(record, self._report, replace=request.replace)
        has_leftovers = record.HasField("leftovers")
        is_current = (has_leftovers or bool(record.marks)) and self._is_current(document)
        if has_leftovers and is_current:
            must_write |= leftovers.record_current(record)
        if record.marks:
            must_write |= crash_signals.record_return(record, document.now_ms)
        must_write |= contacts.record(
            document, delayed_ms, is_sync=True, reported=request.reported, is_current=is_current
        )
        return must_write

    def _is_current(self, document: Document) -> bool:
        """Returns whether the device has applied all of `desired`."""
        return not document.has_recomposed and self.since.removesuffix(MIXED) == document.point("desired")

    def answer(self, _: Draft) -> pb.DevicesSyncResponse:
        """A retry gets the present settings."""
        return pb.DevicesSyncResponse()

    def response(self, draft: Draft) -> pb.DevicesSyncResponse:
        changes = changes_since(_as_sent(draft, self._home, self._unstored), "desired", self.since)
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
        self._home = attempt.inputs.store.home
        self._unstored = None
        is_sent = request.fetch and document.key_revision
        if not attempt.may_write:
            self._unstored = unstored_settings(document, attempt) if is_sent else None
            return Effect.NONE
        if is_sent:
            Settings(document, attempt.conditions).refresh()
        must_write = record_read(document, request, self._run) or document.must_be_stored
        if must_write:
            return Effect.OPTIONAL
        return Effect.NONE

    def response(self, draft: Draft) -> pb.DevicesGetResponse:
        document = _as_sent(draft, self._home, self._unstored)
        run = None if self.request.fetch else self._run
        return views.response(document, self.request.view, run)
