"""The cycle of an Update or Sync: reads the document, recognises a retry, changes it, and writes it back."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Any

from holdfast._shared.documents import crash_signals, marks
from holdfast._shared.documents.document import MIXED, Document
from holdfast._shared.documents.store import (
    FULL,
    Store,
    read_or_begin,
    write_document,
)
from holdfast.errors import HoldfastError
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord


@dataclass(slots=True)
class Draft:
    """A document to which a request has been applied in memory, and the outcome of that request.

    Attributes:
        unchanged_revision: The revision for the response if nothing has changed.
        earlier: The receipt of an earlier attempt.
        must_write: Whether the request fails if the cluster has no capacity for the document.
        stored: The value, once it has been written.
    """

    document: Document
    unchanged_revision: int
    earlier: DeviceRecord.Receipt | None = None
    has_changed: bool = False
    must_write: bool = False
    should_write: bool = False
    stored: bytes = b""

    @property
    def revision(self) -> int:
        """The revision to put in the response. Read it only after the document has been written."""
        return self.document.key_revision if self.has_changed else self.unchanged_revision


class Write(ABC):
    """The base class for the requests that write a device's document: Update and Sync.

    Attributes:
        request: The request message, which names the device and describes its retries.
        texts: The patch for each section that the request concerns. A Sync's patch may be empty.
        content: Text that distinguishes the request from another with the same id. It is empty if the request
            needs no receipt.
        since: A point that the device has applied.
    """

    request: Any
    texts: dict[str, str]
    content: str
    since = ""

    @abstractmethod
    def change(self, document: Document) -> bool:
        """Changes the document, and returns whether anything changed. It runs again after a conflict."""

    async def run(self, store: Store) -> Draft:
        """Reads, changes and writes back the document, and starts over after a conflicting write."""
        while True:
            document = await read_or_begin(store, self.request.device)
            draft = self.draft(document, store.elapsed_ms, is_primary=not store.age_ms)
            if not draft.should_write:
                return draft
            try:
                draft.stored = await write_document(store, document)
            except HoldfastError as error:
                if error.reason not in FULL or draft.must_write:
                    raise
                # A full cluster still sends devices their settings.
                return Draft(await read_or_begin(store, self.request.device), draft.revision)
            if draft.stored:
                return draft

    def draft(self, document: Document, elapsed_ms: int = 0, *, is_primary: bool = True) -> Draft:
        """Applies the request to the document. `elapsed_ms` is the time since the request arrived."""
        request, texts = self.request, self.texts
        sequence, waited_ms = request.sequence, request.waited_ms
        receipt, is_new = None, not document.key_revision
        if self.content and (request_id := request.request_id):
            # After a restart, a device may use an id again.
            receipt = document.receipt(request_id, f"{self.content}{sequence or ''}")
            earlier = document.earlier(receipt, waited_ms and waited_ms + elapsed_ms)
            if earlier is not None:
                return Draft(document, earlier.answer - 1, earlier)
        before = document.revision(*texts)
        is_later = sequence and texts.get("reported") and document.record_sequence(sequence)
        has_changed = self.change(document)
        # A retry always stores its receipt, because the first attempt may still arrive.
        must_write = has_changed or document.must_be_stored or is_new or bool(receipt and waited_ms)
        # A mirror sends devices their settings, but cannot record that it has heard them.
        should_write = is_primary and (
            ("reported" in texts and _record_contact(document, request))
            or is_later
            or document.has_leapt
            or (receipt and not request.first_attempt)
        )
        if not must_write and not should_write:
            return Draft(document, before)
        if receipt is not None:
            receipt.answer, receipt.created = 0 if has_changed else before + 1, is_new
            document.record.receipts.append(receipt)
        if self.since:
            document.confirm(self.since)
        return Draft(document, before, has_changed=has_changed, must_write=must_write, should_write=True)


def _record_contact(document: Document, request: Any) -> bool:
    """Records that the device has synced or reported. Returns whether that alone requires a write."""
    is_sync = type(request) is pb.DevicesSyncRequest
    if not is_sync and request.unheard:
        return False
    if document.record.marks:
        is_current = is_sync and request.since.removesuffix(MIXED) == document.point("desired")
        has_returned = is_sync and crash_signals.record_return(document.record, document.now_ms)
        return (
            has_returned
            | document.record_contact()
            | marks.record_contact(
                document, is_sync=is_sync, reported=request.reported, is_current=is_current
            )
        )
    return document.record_contact()
