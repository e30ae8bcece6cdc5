"""The methods of holdfast.v1.Devices. Permissions, overload and waiting for changes are the caller's job."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from holdfast._shared.documents import (
    connections,
    crash_signals,
    intents,
    listing,
    marks,
    patches,
    schema,
    views,
    writing,
)
from holdfast._shared.documents.checks import (
    check_revision,
    check_version,
    expected_revision,
    new_field,
    unfinished_upgrade,
)
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.edits import Imported
from holdfast._shared.documents.store import (
    FULL,
    SCHEMA_KEY,
    Store,
    deleted_version,
    edited,
    keep_version,
    read_document,
    write_document,
)
from holdfast._shared.documents.update import Update
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.revised import ending_with
from holdfast.errors import ConditionFailedError, HoldfastError
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import devices_pb2 as pb

EVENTS_MAX: Final = 8
NO_POINT: Final = "0.none"
"""The placeholder point returned to a device that sent none and whose settings are unknown.

It makes the first settings arrive in full.
"""


async def _read_for_response(
    store: Store, device: str, *, is_fetch: bool, is_unasked: bool = False
) -> Document:
    """Reads a document for a response, first storing any rollout fetch or a copied document's new version.

    Set `is_fetch` if the read is for the device itself, so that its rollouts learn of the fetch before the
    device gets their values. `is_unasked` corresponds to `DevicesGetRequest.unasked`.
    """
    run = await store.bridge_run() if is_unasked else None
    while True:
        document = await read_document(store, device)
        if store.age_ms:
            break
        has_fetched = is_fetch and document.record.marks and marks.record_fetch(document, unasked_by=run)
        if not has_fetched and not document.has_leapt:
            return document
        try:
            if await write_document(store, document):
                return document
        except HoldfastError as error:
            if error.reason not in FULL:
                raise
            document = await read_document(store, device)
            break
    if is_fetch:
        document.withhold_unfetched()
    return document


async def _record_connection(store: Store, request: pb.DevicesUpdateRequest) -> pb.DevicesUpdateResponse:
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
            has_changed |= bool(event.kind) and crash_signals.record_event(
                record, event, document.now_ms, note.run ^ home
            )
        return has_changed

    document = await edited(store, request.device, edit)
    return pb.DevicesUpdateResponse(version=document.key_revision and document.version)


def _as_stored(store: Store, document: Document, stored: bytes) -> Document:
    """Returns the document as it reads after a write, which assigned a revision to its new fields."""
    value = ending_with(stored, document.key_revision)
    return Document(document.device, value, document.key_revision, store.now_ms, store.home)


async def update(store: Store, request: pb.DevicesUpdateRequest) -> pb.DevicesUpdateResponse:
    if request.HasField("row"):
        if not store.has_rows:
            raise unfinished_upgrade("row", 7)
    elif request.HasField("connection") or not (request.desired or request.reported or request.labels):
        return await _record_connection(store, request)
    if not store.home.seals and (field := new_field(request)):
        raise unfinished_upgrade(field)
    write = Update(request)
    if "desired" in write.texts:
        write.rules = await store.schema()
    draft = await write.run(store)
    response = write.response(draft)
    if request.with_documents:
        current = _as_stored(store, draft.document, draft.stored) if draft.stored else draft.document
        response.current.CopyFrom(current.message(with_fields=True))
    return response


def _changes(store: Store, document: Document, section: str, since: str) -> dict[str, Any]:
    """Returns a section's changes since a point.

    If the section's content is unknown, it reports no changes, so that the caller keeps its own copy.
    """
    if document.is_unknown(section) and store.has_tombstones:
        return {"point": since} if since else {"point": NO_POINT, "patch": "{}"}
    return document.changes(section, since)


class _Sync(writing.Write):
    def __init__(self, request: pb.DevicesSyncRequest) -> None:
        text = request.reported
        self.request, self.texts, self.since = request, {"reported": text}, request.since
        self.content = f"{self.texts} {request.replace} None" if text and request.request_id else ""
        self._report = patches.patch_of(text, "reported") if text else None

    def change(self, document: Document) -> bool:
        if self._report is None:
            return False
        has_changed = document.patch("reported", self._report, replace=self.request.replace)
        document.record_intents(intents.erased({"reported": self._report}, self.request.replace))
        return has_changed


async def sync(store: Store, request: pb.DevicesSyncRequest) -> pb.DevicesSyncResponse:
    try:
        document = (await _Sync(request).run(store)).document
    except HoldfastError as error:
        if error.reason in FULL:
            # A device that receives a retry delay waits and repeats its report, so it gets no settings for as
            # long as there is no capacity. Without a delay, it syncs without the report.
            error.retry_after_ms = 0
        raise
    document.withhold_unfetched()
    return pb.DevicesSyncResponse(
        request_id=request.request_id, **_changes(store, document, "desired", request.since)
    )


async def _complete(store: Store, request: pb.DevicesImportRequest, document: Document) -> bool:
    """Records that a partial document has all settings. Returns False if another write came first."""
    document.make_known()
    document.record_intents(["/desired"] if request.overwrite else [])
    return request.dry_run or bool(await write_document(store, document))


async def _checked_import(store: Store, request: pb.DevicesImportRequest) -> Imported:
    if not store.home.seals:
        raise unfinished_upgrade("document")
    if request.document.HasField("row_version") and not store.has_rows:
        raise unfinished_upgrade("row_version", 7)
    imported = Imported(request.document, is_partial=request.partial)
    if (rules := await store.schema()) and imported.values.get("desired"):
        schema.check(rules, imported.values["desired"])
    return imported


async def import_document(store: Store, request: pb.DevicesImportRequest) -> pb.DevicesImportResponse:
    imported, results = await _checked_import(store, request), pb.DevicesImportResponse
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
                if is_same and imported.completes(document) and not await _complete(store, request, document):
                    continue
                result = results.RESULT_UNCHANGED if is_same else results.RESULT_KEPT
                return results(result=result, version=document.version)
        elif (last := await deleted_version(store, request.device)) != request.document.version:
            document.count_from(last + 1)  # with the same version, the deleted document comes back
        imported.apply(document)
        document.record_intents(intents.erased(imported.values, True), is_initial=not request.overwrite)
        if request.request_id:
            document.record.receipts.append(receipt)
        if request.dry_run or await write_document(store, document):
            break
    result = results.RESULT_CREATED if receipt.created else results.RESULT_REPLACED
    return results(result=result, version=document.version)


async def missed(
    store: Store, request: pb.DevicesWatchRequest, *, for_device: bool = True
) -> pb.DevicesWatchResponse:
    """Returns a watch response with the changes since the request's point.

    Set `for_device` if the caller may be the device or its gateway.
    """
    section = request.section or "desired"
    document = await _read_for_response(store, request.device, is_fetch=for_device and section == "desired")
    changes = _changes(store, document, section, request.since)
    return pb.DevicesWatchResponse(missing=not document.key_revision, **changes)


async def get(store: Store, request: pb.DevicesGetRequest) -> pb.DevicesGetResponse:
    document = await _read_for_response(
        store, request.device, is_fetch=request.fetch, is_unasked=request.unasked
    )
    return await response_to_get(store, request, document)


async def response_to_get(
    store: Store, request: pb.DevicesGetRequest, document: Document
) -> pb.DevicesGetResponse:
    if request.fetch:
        return views.response(document, request.view, None)
    run = await store.bridge_run() if views.needs_bridge_run(document, request.view) else 0
    return views.response(document, request.view, run)


async def delete(store: Store, request: pb.DevicesDeleteRequest) -> pb.DevicesDeleteResponse:
    if not store.home.seals and (field := new_field(request)):
        raise unfinished_upgrade(field)
    if request.uncached:
        return await _delete_uncached(store, request)
    while (document := await read_document(store, request.device)).key_revision:
        if request.created_ms not in (0, document.record.created_ms):
            break
        check_revision(document, ["desired"], expected_revision(request))
        check_version(document, request)
        if await _remove(store, document):
            return pb.DevicesDeleteResponse(deleted=True, version=document.version)
    is_conditional = request.created_ms or request.HasField("if_revision") or request.HasField("if_version")
    if store.has_tombstones and not is_conditional:  # a device that is not cached may have settings and a row
        removal = cache.Delete(removes=True, leaves_tombstone=True)
        result = await store.ask(cache.Operation(key=request.device.encode(), delete=removal))
        return pb.DevicesDeleteResponse(deleted=bool(result.deleted))
    return pb.DevicesDeleteResponse()


async def _remove(store: Store, document: Document) -> bool:
    """Deletes the document and its write-behind row. Returns False if the key has changed meanwhile."""
    if document.key_revision and document.version:
        await keep_version(store, document)
    removal = cache.Delete(
        if_revision=document.key_revision, removes=store.has_queues, leaves_tombstone=store.has_tombstones
    )
    try:
        await store.ask(cache.Operation(key=document.device.encode(), delete=removal))
    except ConditionFailedError:
        return False
    return True


async def _delete_uncached(store: Store, request: pb.DevicesDeleteRequest) -> pb.DevicesDeleteResponse:
    """Deletes a device for which the caller has found no document.

    A document that follows a delete is never partial. Only partial ones are touched, so a retry is harmless.
    """
    if request.HasField("if_revision") or request.HasField("if_version"):
        raise invalid("uncached", "cannot be given together with if_revision or if_version")
    is_done = False
    while not is_done:
        document = await read_document(store, request.device)
        if not store.has_tombstones:  # checked after the read, which provides the response's token
            break
        if document.key_revision and not document.record.is_partial:
            break
        if not document.key_revision or document.is_unknown("desired"):  # at most, the device has synced
            is_done = await _remove(store, document)
        else:  # a concurrent patch arrived, and counts as the later write
            document.make_known()
            document.record_intents(f"/{name}" for name in SECTIONS)
            is_done = bool(await write_document(store, document))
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
