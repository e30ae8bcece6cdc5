"""The cycle of an Update or Sync: reads the document, recognises a retry, changes it, and writes it back."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from holdfast._shared.documents import marks, signs
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.store import (
    FULL,
    Store,
    read_or_begin,
    write_document,
)
from holdfast.errors import HoldfastError
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

Written = tuple[Document, int, bytes, DeviceRecord.Receipt | None]
"""The document with its changes, the revision to answer with, the value that was stored (empty: none),
and the receipt of an earlier attempt. A NamedTuple would cost each sync a microsecond."""


async def write(
    store: Store,
    request: Any,
    texts: dict[str, str],
    content: str,
    change: Callable[[Document], bool],
    since: str = "",
) -> Written:
    """Reads a document, changes it and writes it, for Update and Sync.

    Args:
        store: of the call.
        request: names the device, and describes its retries.
        texts: the patch of each section that the request is about; may be empty for Sync.
        content: distinguishes the request from another with its id. Empty: it needs no receipt.
        change: returns whether anything has changed. It is called again after a conflict.
        since: a point that the device has applied.
    """
    prepare = partial(_prepare, store, request, texts, content, change, since)
    # The compare-and-set proves the value that it replaces. Every other outcome needs a proven read.
    draft = await _draft_from_peek(store, request.device, prepare) if any(texts.values()) else None
    while True:
        draft = draft or prepare(await read_or_begin(store, request.device))
        document = draft.document
        if not draft.should_write:
            return document, draft.revision, b"", draft.earlier
        try:
            if stored := await write_document(store, document):
                return document, document.key_revision if draft.has_changed else draft.revision, stored, None
        except HoldfastError as problem:
            if problem.reason not in FULL or (draft.must_write and draft.is_proven):
                raise
            if draft.is_proven:  # a full cluster still sends devices their settings
                return await read_or_begin(store, request.device), draft.revision, b"", None
        draft = None


@dataclass(slots=True)
class _Draft:
    """A document with the changes of a request, before it is written.

    Attributes:
        revision: to answer with, unless `has_changed`.
        earlier: the receipt of an earlier attempt.
        must_write: the request fails if the cluster has no room for the document.
        is_proven: it rests on a linearizable read.
    """

    document: Document
    revision: int
    earlier: DeviceRecord.Receipt | None = None
    has_changed: bool = False
    must_write: bool = False
    should_write: bool = False
    is_proven: bool = True


async def _draft_from_peek(store: Store, device: str, prepare: Callable[[Document], _Draft]) -> _Draft | None:
    """Returns a draft only if it leads to a write."""
    value, revision = await store.peek(device.encode())
    if not revision:
        return None
    try:
        draft = prepare(Document(device, value, revision, store.now_ms, store.home))
    except HoldfastError:
        return None
    draft.is_proven = False
    return draft if draft.should_write else None


def _prepare(
    store: Store,
    request: Any,
    texts: dict[str, str],
    content: str,
    change: Callable[[Document], bool],
    since: str,
    document: Document,
) -> _Draft:
    """Applies a request to a document. The arguments are those of `write`."""
    receipt, is_new = None, not document.key_revision
    if request.request_id and content:
        # After a restart, a device may use an id again.
        receipt = document.receipt(request.request_id, f"{content}{request.sequence or ''}")
        earlier = document.earlier(receipt, request.waited_ms and request.waited_ms + store.elapsed_ms)
        if earlier is not None:
            return _Draft(document, earlier.answer - 1, earlier)
    before = document.revision(*texts)
    is_later = request.sequence and texts.get("reported") and document.take_sequence(request.sequence)
    has_changed = change(document)
    # A retry always stores its receipt, because the first attempt may still arrive.
    must_write = has_changed or document.must_be_stored or is_new or bool(receipt and request.waited_ms)
    # A mirror sends devices their settings, but cannot record that it has heard them.
    should_write = not store.age_ms and (
        ("reported" in texts and _hear(document, request))
        or is_later
        or document.has_leapt
        or (receipt and not request.first_attempt)
    )
    if not must_write and not should_write:
        return _Draft(document, before)
    if receipt is not None:
        receipt.answer, receipt.created = 0 if has_changed else before + 1, is_new
        document.record.receipts.append(receipt)
    if since:
        document.confirm(since)
    return _Draft(document, before, has_changed=has_changed, must_write=must_write, should_write=True)


def _hear(document: Document, request: Any) -> bool:
    """Records a sync or report. Returns whether the contact alone requires a write."""
    is_sync = type(request) is pb.DevicesSyncRequest
    if not is_sync and request.unheard:
        return False
    if document.record.marks:
        is_current = is_sync and request.since == document.point("desired")
        has_returned = is_sync and signs.note_return(document.record, document.now_ms)
        return (
            has_returned
            | document.hear()
            | marks.note_contact(document, is_sync=is_sync, reported=request.reported, is_current=is_current)
        )
    return document.hear()
