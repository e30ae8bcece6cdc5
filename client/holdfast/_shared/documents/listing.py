"""Implements List, Find and Count as walks (walk.py). search.py examines each scan's page."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from holdfast._shared.documents import gate, rows
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.exporting import line_of_stored
from holdfast._shared.documents.paging import Paging
from holdfast._shared.documents.search import Search, Tally
from holdfast._shared.documents.selection import WITH_DELETED_ROWS, Selection
from holdfast._shared.documents.store import Store, shown
from holdfast._shared.documents.walk import SCAN_KEYS, Walk, visit_all
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import DeadlineError, Reason, RefusedError, error
from holdfast.keys import KeyRange
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceSearch

PAGE_DEFAULT = 100
PAGE_MAX = 1000
PAGE_BYTES = 1 << 20
PAGE_SCANS = 20
PAGE_MS = 250
SEARCH_KEYS: Final = 400
"""The most documents that one scan examines at a shard."""


def check_finalized(store: Store, selection: Selection) -> None:
    """Raises BUSY if a shard of release 0.7.0, which would select other devices, may get the selection."""
    if store.groups.is_adopted:
        return
    if selection.needs_groups:
        raise gate.not_finalized(store.namespace)
    if store.lacks_groups:  # the upgrade is finalized, and only groups are missing, as after a restore
        return
    if selection.comparisons:
        raise gate.not_finalized(
            store.namespace, f"{selection.comparisons[0].text[:80]!r} compares two fields"
        )
    if not selection.takes_live:
        raise gate.not_finalized(store.namespace, "this call selects only deleted rows")


async def _search_of(store: Store, query: DeviceSearch) -> Search:
    """Builds the search for a query, and fills in the query's `home` and `run` if it needs them."""
    if query.selection.differs:
        query.home = store.home.number
    search = Search(query)
    check_finalized(store, search.selection)
    if not search.reads_connections:
        return search
    query.run = await store.bridge_run()
    return Search(query)


def _add_line(store: Store, item: cache.KeyValue, response: pb.DevicesFindResponse) -> int:
    """Adds a document as a line of an export, and returns its size."""
    line = line_of_stored(
        item.key.decode(), item.value, item.revision, store.now_ms, store.home, store.groups
    )
    response.exported.append(line)
    return len(line.encode())


async def _add(
    store: Store, item: cache.KeyValue, request: pb.DevicesFindRequest, response: pb.DevicesFindResponse
) -> int:
    """Adds a document as a message, and returns its size."""
    document = Document(item.key.decode(), item.value, item.revision, store.now_ms, store.home)
    document.groups = store.groups
    message = await shown(store, document, with_fields=request.with_fields)
    if rows.is_deleted(document.record):  # earlier releases stored no such field
        message.row_deleted = True
    response.documents.append(message)
    return message.ByteSize()


async def find(store: Store, request: pb.DevicesFindRequest) -> pb.DevicesFindResponse:
    if request.limit > PAGE_MAX:
        raise invalid("limit", f"may be {PAGE_MAX}, is {request.limit}")
    query = DeviceSearch(selection=request.selection)
    if request.as_export and not query.selection.deleted_rows:
        query.selection.deleted_rows = WITH_DELETED_ROWS  # their versions keep older rows from returning
    search = await _search_of(store, query)
    keys = SCAN_KEYS if search.selection.is_open else SEARCH_KEYS
    asked = pb.DevicesFindRequest(selection=request.selection, as_export=request.as_export)
    paging = Paging(store, request, asked)
    with Walk(store, query, search, paging.places(), keys) as walk:
        response = await _page_of(store, request, walk)
    response.next = paging.next_at(response.next)
    return response


async def _page_of(store: Store, request: pb.DevicesFindRequest, walk: Walk) -> pb.DevicesFindResponse:
    response = pb.DevicesFindResponse()
    tally = Tally()
    limit = request.limit or PAGE_DEFAULT
    found = size = long_scans = 0
    ends = {places.end for places in store.ranges_of(request.selection.prefix)}
    while True:
        assert found < limit, "with a limit of 0, the walk would only count"
        items, counts, response.next = await walk.next_part(limit - found)
        tally.add(pb.DevicesCountResponse.FromString(counts))
        for item in items:
            if size >= 2 * PAGE_BYTES:  # with their fields, documents can be far larger than they are stored
                response.next = store.place_of(item.key)
                break
            with suppress(RefusedError):  # it is damaged
                if request.as_export:
                    size += _add_line(store, item, response)
                else:
                    size += await _add(store, item, request, response)
                found += 1
        if response.next not in ends:
            long_scans += 1
        is_full = found >= limit or size >= PAGE_BYTES
        is_due = store.elapsed_ms >= PAGE_MS or (long_scans >= PAGE_SCANS and size > 0)
        if is_full or is_due or not response.next:
            break
    summary = tally.message()
    response.MergeFrom(pb.DevicesFindResponse(doubts=summary.doubts, scan=_scan_in(summary)))
    return response


def _scan_in(response: Any) -> pb.DeviceScan | None:
    return response.scan if response.HasField("scan") else None


async def list_page(store: Store, request: pb.DevicesListRequest) -> pb.DevicesListResponse:
    selection = pb.DeviceSelection(
        prefix=request.prefix, labels=request.labels, differs=request.differs, silent_ms=request.silent_ms
    )
    search = pb.DevicesFindRequest(
        selection=selection, limit=request.limit, page=request.page, with_fields=request.with_fields
    )
    response = await find(store, search)
    return pb.DevicesListResponse(documents=response.documents, next=response.next, scan=_scan_in(response))


async def count(store: Store, request: pb.DevicesCountRequest) -> pb.DevicesCountResponse:
    query = DeviceSearch(selection=request.selection, by=request.by)
    search = await _search_of(store, query)
    paging = Paging(store, request, pb.DevicesCountRequest(selection=request.selection, by=request.by))
    whole = paging.places()
    tally = Tally()
    following = b""

    async def count_in(places: KeyRange) -> None:
        nonlocal following
        with Walk(store, query, search, places, SEARCH_KEYS) as walk:
            while True:
                _, counts, following = await walk.next_part(0)
                tally.add(pb.DevicesCountResponse.FromString(counts))
                if not following or (request.paged and store.elapsed_ms >= PAGE_MS):
                    return

    is_divided = not (request.paged or any(whole))
    try:
        await visit_all(store.ranges_of(request.selection.prefix) if is_divided else [whole], count_in)
    except DeadlineError:
        if request.paged or not (following or tally.total):
            raise
        message = f"the deadline passed at a count of {tally.total}: give it more time, or set `paged`"
        raise error(Reason.DEADLINE, message) from None
    response = tally.message()
    response.next = paging.next_at(following)
    return response
