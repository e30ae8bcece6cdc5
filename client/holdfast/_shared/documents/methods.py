"""The methods of holdfast.v1.Devices. Permissions, overload and waiting for changes are the caller's job."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from holdfast._shared.documents import listing, patches, schema, views
from holdfast._shared.documents.deleting import Delete
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.importing import Import
from holdfast._shared.documents.notes import Note
from holdfast._shared.documents.refused_rows import RefusedRow
from holdfast._shared.documents.settings import Conditions, Settings
from holdfast._shared.documents.store import SCHEMA_KEY, Store, read_document, stored_schema
from holdfast._shared.documents.syncing import Fetch, Sync, changes_since, record_read
from holdfast._shared.documents.update import Update
from holdfast._shared.documents.writing import Write
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import devices_pb2 as pb


def _update_or_note(request: pb.DevicesUpdateRequest) -> Write:
    if request.HasField("row") and request.row.refusal:
        return RefusedRow(request)
    has_patch = request.desired or request.reported or request.labels
    is_update = (
        request.HasField("row") or request.reset_paths or (has_patch and not request.HasField("connection"))
    )
    if is_update:
        return Update(request)
    return Note(request)


WRITE_OF: Final[dict[type, Callable[[Any], Write]]] = {
    pb.DevicesUpdateRequest: _update_or_note,
    pb.DevicesSyncRequest: Sync,
    pb.DevicesImportRequest: Import,
    pb.DevicesDeleteRequest: Delete,
    pb.DevicesGetRequest: Fetch,
}
"""For each type of request, the function that makes a `Write` from the request."""


async def write(store: Store, request: Any) -> Any:
    return await store.write(request)


async def _read_for_response(store: Store, request: pb.DevicesGetRequest) -> Document:
    """Reads a document, after its writer has stored a fetch, its defaults, or a copy's new version."""
    document = await read_document(store, request.device)
    while not store.age_ms and _needs_writer(store, document, request):
        options: Any = {"fetch": request.fetch, "unasked": request.unasked, "view": views.DESIRED}
        sent = (await store.write(pb.DevicesGetRequest(device=request.device, **options))).document.desired
        if sent.point == document.point("desired") and not document.has_leapt:
            return document
        revision = document.key_revision
        document = await read_document(store, request.device)
        if sent.point == document.point("desired") and not document.has_leapt:
            return document
        if document.key_revision == revision:  # the cluster is full
            if request.fetch and sent.point != document.point("desired"):
                document.show_instead(patches.loads(sent.json))
            return document
    if request.fetch and document.is_unfetched():
        document.show_instead(Settings(document, Conditions()).unstored() or {})
    return document


def _needs_writer(store: Store, document: Document, request: pb.DevicesGetRequest) -> bool:
    """Only its shard is sure to know the latest groups, which a fetch must obey."""
    if record_read(document, request):
        return True
    if not (request.fetch and document.key_revision):
        return False
    return bool(document.groups.live) or document.record.HasField("inheritance") or store.lacks_groups


async def missed(
    store: Store, request: pb.DevicesWatchRequest, *, for_device: bool = True
) -> pb.DevicesWatchResponse:
    """Returns a watch response with the changes since the request's point.

    Set `for_device` if the caller may be the device or its gateway.
    """
    section = request.section or "desired"
    read = pb.DevicesGetRequest(device=request.device, fetch=for_device and section == "desired")
    document = await _read_for_response(store, read)
    changes = changes_since(document, section, request.since)
    return pb.DevicesWatchResponse(missing=not document.key_revision, **changes)


async def get(store: Store, request: pb.DevicesGetRequest) -> pb.DevicesGetResponse:
    return await response_to_get(store, request, await _read_for_response(store, request))


async def response_to_get(
    store: Store, request: pb.DevicesGetRequest, document: Document
) -> pb.DevicesGetResponse:
    if request.fetch:
        return views.response(document, request.view, None)
    run = 0
    if views.needs_bridge_run(document, request.view):
        run = await store.bridge_run()
    return views.response(document, request.view, run)


async def get_schema(store: Store, _: object = None) -> pb.DevicesGetSchemaResponse:
    text = await stored_schema(store)
    if text is None:
        text = store.rules.schema
    return pb.DevicesGetSchemaResponse(schema=text)


async def set_schema(store: Store, request: pb.DevicesSetSchemaRequest) -> pb.DevicesSetSchemaResponse:
    kind: Any = {"delete": {}}
    if request.schema:
        await schema.check_new(request.schema, store.take_turn)
        kind = {"put": {"value": request.schema.encode()}}
    await store.ask(cache.Operation(key=SCHEMA_KEY, **kind))
    return pb.DevicesSetSchemaResponse()


WRITES: Final = frozenset(("Update", "Sync", "Delete", "Import"))
SEARCHES: Final = frozenset(("List", "Find", "Count"))
UNARY: Final[dict[str, Callable[[Store, Any], Awaitable[Any]]]] = {
    **dict.fromkeys(WRITES, write),
    "Get": get,
    "List": listing.list_page,
    "Find": listing.find,
    "Count": listing.count,
    "GetSchema": get_schema,
    "SetSchema": set_schema,
}
