"""The methods of holdfast.v1.Devices. Permissions, overload and waiting for changes are the caller's job."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import lru_cache
from typing import Any, Final

from holdfast._shared.device_names import DEVICE_BYTES_MAX
from holdfast._shared.documents import connections, listing, marks, patches, schema, signs
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.edits import Edit, Imported
from holdfast._shared.documents.store import (
    FULL,
    SCHEMA_KEY,
    Store,
    deleted_version,
    edited,
    keep_version,
    read_document,
    read_or_begin,
    shown,
    unless_changed,
    write_document,
)
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.revised import ending_with
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

_BYTES_MAX: Final = {
    "device": DEVICE_BYTES_MAX,
    "prefix": DEVICE_BYTES_MAX,
    "since": 64,
    "request_id": 64,
} | dict.fromkeys(SECTIONS, patches.BYTES_MAX)
EVENTS_MAX: Final = 8
_NEW_FIELDS: Final = ("if_version", "resend", "replace_paths", "with_documents")


@lru_cache
def _checked_fields(kind: Any) -> list[str]:
    """The texts of a class of requests that `check_request` knows."""
    texts = (field.name for field in kind.DESCRIPTOR.fields if field.type == field.TYPE_STRING)
    return [name for name in texts if name in _BYTES_MAX]


def check_request(request: Any) -> None:
    """Checks the fields that several methods have. Raises INVALID."""
    for name in _checked_fields(request.__class__):
        size = len(getattr(request, name).encode())
        if size > _BYTES_MAX[name]:
            raise invalid(name, f"has {size} bytes, at most {_BYTES_MAX[name]} are allowed")
        if not size and name == "device":
            raise invalid("device", "is required")
    if type(request) is pb.DevicesWatchRequest and request.section not in ("", *SECTIONS):
        raise invalid("section", f"must be desired, reported or labels, not {request.section[:40]!r}")


async def _look(store: Store, device: str, *, is_fetch: bool, is_unasked: bool = False) -> Document:
    """Reads a document. It first stores what the answer will fix: the version of a copy, and a fetch.

    is_fetch: it is for the device itself. Its rollouts learn that before the device gets their values.
    is_unasked: as `DevicesGetRequest.unasked`.
    """
    run = await store.bridge_run() if is_unasked else None
    while True:
        document = await read_document(store, device)
        if store.age_ms:
            break
        has_fetched = is_fetch and document.record.marks and marks.note_fetch(document, unasked_by=run)
        if not has_fetched and not document.has_leapt:
            return document
        try:
            if await write_document(store, document):
                return document
        except HoldfastError as problem:
            if problem.reason not in FULL:
                raise
            document = await read_document(store, device)
            break
    if is_fetch:
        document.withhold_unfetched()
    return document


def _check_revision(document: Document, names: list[str], expected: int | None) -> None:
    if expected is not None and (found := document.revision(*names)) != expected:
        message = (
            f"{'+'.join(names)} of {document.device!r} has revision {found}, not {expected}: read it again"
        )
        if len(names) > 1:
            message += ", and give the highest revision of these sections"
        raise error(Reason.CONDITION_FAILED, message, field="if_revision", revision=found)


def _condition(request: Any) -> int | None:
    return request.if_revision if request.HasField("if_revision") else None


def _check_version(document: Document, request: Any) -> None:
    found = document.key_revision and document.version
    if request.HasField("if_version") and found != request.if_version:
        has = f"has version {found}, not" if found else "has no document, so no version"
        message = f"{document.device!r} {has} {request.if_version}: read it again"
        raise error(Reason.CONDITION_FAILED, message, field="if_version", revision=found)


def new_field(request: Any) -> str:
    """What a request uses that needs feature level 4; empty: nothing."""
    return next((field.name for field, _ in request.ListFields() if field.name in _NEW_FIELDS), "")


def unfinished_upgrade(field: str) -> HoldfastError:
    return invalid(field, "needs feature level 4: `holdfast cluster upgrade` shows how to get there")


_Written = tuple[Document, int, bytes, DeviceRecord.Receipt | None]
"""The document with its changes, the revision to answer with, the value that was stored (empty: none),
and the receipt of an earlier attempt. A NamedTuple would cost each sync a microsecond."""


async def _write(
    store: Store,
    request: Any,
    texts: dict[str, str],
    content: str,
    change: Callable[[Document], bool],
    since: str = "",
) -> _Written:
    """Reads a document, changes it and writes it, for Update and Sync.

    Args:
        store: of the call.
        request: names the device, and describes its retries.
        texts: the patch of each section that the request is about; may be empty for Sync.
        content: distinguishes the request from another with its id. Empty: it needs no receipt.
        change: returns whether anything has changed. It is called again after a conflict.
        since: a point that the device has applied.
    """
    while True:
        document, receipt = await read_or_begin(store, request.device), None
        revision = document.key_revision
        if request.request_id and content:
            # After a restart, a device may use an id again.
            receipt = document.receipt(request.request_id, f"{content}{request.sequence or ''}")
            earlier = document.earlier(receipt, request.waited_ms and request.waited_ms + store.elapsed_ms)
            if earlier is not None:
                return document, earlier.answer - 1, b"", earlier
        before = document.revision(*texts)
        is_later = request.sequence and texts.get("reported") and document.take_sequence(request.sequence)
        has_changed = change(document)
        # A retry always stores its receipt, because the first attempt may still arrive.
        must_write = (
            has_changed or document.must_be_stored or not revision or bool(receipt and request.waited_ms)
        )
        # A mirror sends devices their settings, but cannot record that it has heard them.
        should_write = not store.age_ms and (
            ("reported" in texts and _hear(document, request))
            or is_later
            or document.has_leapt
            or (receipt and not request.first_attempt)
        )
        if not must_write and not should_write:
            return document, before, b"", None
        if receipt is not None:
            receipt.answer, receipt.created = 0 if has_changed else before + 1, not revision
            document.record.receipts.append(receipt)
        if since:
            document.confirm(since)
        try:
            if stored := await write_document(store, document):
                return document, document.key_revision if has_changed else before, stored, None
        except HoldfastError as problem:
            if must_write or problem.reason not in FULL:
                raise
            # A full cluster still sends devices their settings.
            return await read_or_begin(store, request.device), before, b"", None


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


async def _note_connection(store: Store, request: pb.DevicesUpdateRequest) -> pb.DevicesUpdateResponse:
    if not request.HasField("connection"):
        raise invalid("desired", "is required, unless reported or labels is given")
    if not store.has_connections:
        raise connections.unfinished_upgrade("connection")
    if any(getattr(request, name) for name in SECTIONS):
        raise invalid("connection", "cannot be given together with a patch")

    async def edit(document: Document) -> bool:
        if not document.key_revision:
            return False
        record, note, home = document.record, request.connection, store.home.number
        has_changed = connections.apply(record, note, document.now_ms, home)
        for event in note.events[:EVENTS_MAX] if store.has_trials else ():
            has_changed |= bool(event.kind) and signs.note_event(
                record, event, document.now_ms, note.run ^ home
            )
        return has_changed

    document = await edited(store, request.device, edit)
    return pb.DevicesUpdateResponse(version=document.key_revision and document.version)


async def update(store: Store, request: pb.DevicesUpdateRequest) -> pb.DevicesUpdateResponse:
    texts = {name: text for name in SECTIONS if (text := getattr(request, name))}
    if not texts or request.HasField("connection"):
        return await _note_connection(store, request)
    if not store.home.seals and (field := new_field(request)):
        raise unfinished_upgrade(field)
    given = {name: patches.patch_of(text, name) for name, text in texts.items()}
    edit = Edit(
        given, request.replace, request.replace_paths, request.resend, from_device=request.from_device
    )
    rules = await store.schema() if "desired" in given else ""
    response = pb.DevicesUpdateResponse()

    def change(document: Document) -> bool:
        _check_revision(document, [*texts], _condition(request))
        _check_version(document, request)
        response.Clear()
        response.created = not document.key_revision
        if request.with_documents and document.key_revision:
            response.previous.CopyFrom(document.message(with_fields=True))
        response.changes.CopyFrom(edit.apply(document))
        if rules:
            schema.check(rules, document.values("desired"))
        return response.changes.ByteSize() > 0

    content = f"{texts} {request.replace} {_condition(request)}"
    if request.resend or request.replace_paths:
        content += f" {request.resend} {request.replace_paths[:]}"
    document, revision, stored, earlier = await _write(store, request, texts, content, change)
    if earlier is not None:
        response = pb.DevicesUpdateResponse(created=earlier.created, repeated=True)
    response.revision, response.version = revision, document.version
    if request.with_documents:
        if stored:  # its new fields have no revision yet
            value = ending_with(stored, document.key_revision)
            document = Document(request.device, value, document.key_revision, store.now_ms, store.home)
        response.current.CopyFrom(document.message(with_fields=True))
    return response


async def sync(store: Store, request: pb.DevicesSyncRequest) -> pb.DevicesSyncResponse:
    text, since = request.reported, request.since
    texts, report = {"reported": text}, patches.patch_of(text, "reported") if text else None

    def change(document: Document) -> bool:
        return report is not None and document.patch("reported", report, replace=request.replace)

    content = f"{texts} {request.replace} None" if text and request.request_id else ""
    try:
        document = (await _write(store, request, texts, content, change, since))[0]
    except HoldfastError as problem:
        if problem.reason in FULL:
            # A device that is given a time waits and repeats its report, and so gets no settings for as long
            # as there is no room. Without a time, it syncs without the report.
            problem.retry_after_ms = 0
        raise
    document.withhold_unfetched()
    return pb.DevicesSyncResponse(request_id=request.request_id, **document.changes("desired", since))


async def import_document(store: Store, request: pb.DevicesImportRequest) -> pb.DevicesImportResponse:
    if not store.home.seals:
        raise unfinished_upgrade("document")
    imported, results = Imported(request.document), pb.DevicesImportResponse
    if (rules := await store.schema()) and imported.values.get("desired"):
        schema.check(rules, imported.values["desired"])
    content = f"{imported.values} {request.document.version} {request.overwrite}"
    while True:
        document = await read_document(store, request.device)
        receipt = document.receipt(request.request_id, content)
        receipt.created = not document.key_revision
        if request.request_id and (earlier := document.earlier(receipt, 0)) is not None:
            receipt = earlier
            break
        if document.key_revision:
            is_same = imported.has_values_of(document)
            if not request.overwrite or (is_same and request.document.version <= document.version):
                result = results.RESULT_UNCHANGED if is_same else results.RESULT_KEPT
                return results(result=result, version=document.version)
        elif (last := await deleted_version(store, request.device)) != request.document.version:
            document.count_from(last + 1)  # with the same version, the deleted document comes back
        imported.apply(document)
        if request.request_id:
            document.record.receipts.append(receipt)
        if request.dry_run or await write_document(store, document):
            break
    result = results.RESULT_CREATED if receipt.created else results.RESULT_REPLACED
    return results(result=result, version=document.version)


async def missed(
    store: Store, request: pb.DevicesWatchRequest, *, for_device: bool = True
) -> pb.DevicesWatchResponse:
    """One response of a watch. for_device: the caller may be the device, or its gateway."""
    section = request.section or "desired"
    document = await _look(store, request.device, is_fetch=for_device and section == "desired")
    changes = document.changes(section, request.since)
    return pb.DevicesWatchResponse(missing=not document.key_revision, **changes)


async def get(store: Store, request: pb.DevicesGetRequest) -> pb.DevicesGetResponse:
    document = await _look(store, request.device, is_fetch=request.fetch, is_unasked=request.unasked)
    if document.key_revision and not request.fetch:
        return pb.DevicesGetResponse(document=await shown(store, document, with_fields=True))
    return pb.DevicesGetResponse(
        document=document.message(with_fields=True) if document.key_revision else None
    )


async def delete(store: Store, request: pb.DevicesDeleteRequest) -> pb.DevicesDeleteResponse:
    if not store.home.seals and (field := new_field(request)):
        raise unfinished_upgrade(field)
    while (document := await read_document(store, request.device)).key_revision:
        if request.created_ms not in (0, document.record.created_ms):
            break
        _check_revision(document, ["desired"], _condition(request))
        _check_version(document, request)
        if document.version:
            await keep_version(store, document)
        # `removes` deletes its row of write-behind too.
        removal = cache.Delete(if_revision=document.key_revision, removes=store.has_queues)
        if await unless_changed(store, document, cache.Operation(delete=removal)):
            return pb.DevicesDeleteResponse(deleted=True, version=document.version)
    return pb.DevicesDeleteResponse()


async def get_schema(store: Store, _: object = None) -> pb.DevicesGetSchemaResponse:
    value, _ = await store.read(SCHEMA_KEY)
    return pb.DevicesGetSchemaResponse(schema=value.decode(errors="replace"))


async def set_schema(store: Store, request: pb.DevicesSetSchemaRequest) -> pb.DevicesSetSchemaResponse:
    if request.schema:
        await schema.check_new(request.schema, store.take_turn)
    kind: Any = {"put": {"value": request.schema.encode()}} if request.schema else {"delete": {}}
    await store.ask(cache.Operation(key=SCHEMA_KEY, **kind))
    return pb.DevicesSetSchemaResponse()


UNARY: Final[dict[str, Callable[[Store, Any], Awaitable[Any]]]] = {
    "Update": update,
    "Get": get,
    "List": listing.list_page,
    "Find": listing.find,
    "Count": listing.count,
    "Sync": sync,
    "Delete": delete,
    "Import": import_document,
    "GetSchema": get_schema,
    "SetSchema": set_schema,
}
SEARCHES: Final = frozenset(("List", "Find", "Count"))
WRITES: Final = frozenset(("Update", "Sync", "Delete", "Import", "SetSchema"))
