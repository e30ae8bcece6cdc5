"""Applies what an MQTT bridge has seen of a device: DevicesUpdateRequest.connection."""

from __future__ import annotations

from typing import Final

from holdfast._shared.documents import connections, contacts, crash_signals, evidence
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.writing import Attempt, Draft, Effect, Write
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import devices_pb2 as pb

EVENTS_MAX: Final = 8


class Note(Write):
    """A Devices.Update request without patches. It never creates a document."""

    def __init__(self, request: pb.DevicesUpdateRequest) -> None:
        if not request.HasField("connection"):
            raise invalid("desired", "is required, unless reported or labels is given")
        if any(getattr(request, name) for name in SECTIONS):
            raise invalid("connection", "cannot be given together with a patch")
        self.request = request

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        if not document.key_revision:
            return Effect.NONE
        record = document.record
        note = self.request.connection
        home = attempt.inputs.store.home.number
        has_changed = connections.apply(record, note, document.now_ms, home)
        for event in note.events[:EVENTS_MAX]:
            has_changed |= bool(event.kind) and crash_signals.record_event(
                record, event, document.now_ms, note.run ^ home
            )
        if 0 < note.lost_version >= document.version - record.hidden_versions:
            document.count_from(max(note.lost_version, document.version) + 1)
            has_changed = True
        if note.alive_ms:
            alive_ms = min(note.alive_ms, document.now_ms) - record.created_ms
            has_changed |= evidence.record_connection(record, alive_ms)
        if note.HasField("heard_ms"):
            has_changed |= _record_contact(document, note)
        if has_changed:
            return Effect.STORE
        return Effect.NONE

    def response(self, draft: Draft) -> pb.DevicesUpdateResponse:
        return pb.DevicesUpdateResponse(version=draft.document.key_revision and draft.document.version)


def _record_contact(document: Document, note: pb.DeviceConnectionNote) -> bool:
    """Records a sign of life, unless a later one or a later fetch is stored. Returns whether to write."""
    record = document.record
    document.go_back_to(note.heard_ms or document.now_ms)
    if document.age_ms < max((record.heard_ms, *(it.fetched_ms for it in record.marks))):
        return False
    is_due = contacts.record(document, note.delayed_ms)
    return (note.is_back and crash_signals.record_return(record, document.now_ms)) or is_due
