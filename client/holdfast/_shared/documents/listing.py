"""Implements List, Find and Count as loops of scans. search.py examines each scan's page."""

from __future__ import annotations

import itertools
from contextlib import suppress
from typing import Any

from holdfast._shared.documents import connections
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.exporting import line_of_stored
from holdfast._shared.documents.search import Search, Tally
from holdfast._shared.documents.store import Store, shown
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import DeadlineError, InvalidError, Reason, RefusedError, error
from holdfast.keys import KeyRange
from holdfast.shardmap import ShardMap
from holdfast.units import EVERYWHERE
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceSearch

PAGE_DEFAULT, PAGE_MAX, PAGE_BYTES = 100, 1000, 1 << 20
PAGE_SCANS, PAGE_MS = 20, 250
SCAN_KEYS, SEARCH_KEYS = 100, 500
"""How many keys one scan returns, and how many it examines at a shard. Other work runs between two scans."""


def shard_ranges(known: ShardMap, namespace: str, prefix: str) -> list[KeyRange]:
    """Divides all places at the shard boundaries within a prefix, giving a `page` and an `until` for each."""
    places = known.units_of(namespace).places_of(KeyRange.of_prefix(prefix.encode())) or EVERYWHERE
    starts = [shard.range.start for shard in known.overlapping(namespace, places)]
    cuts = [start for start in starts if start > places.start]
    return [KeyRange(start, end) for start, end in itertools.pairwise([b"", *cuts, b""])]


def scanned_range(store: Store, prefix: str, until: bytes) -> dict[str, Any]:
    """Returns Scan.range for the devices with a prefix, before the place `until` if that is not empty."""
    if not until:
        return {"prefix": prefix.encode()}
    if store.is_hashed:
        return {"prefix": prefix.encode(), "places": {"end": until}}
    keys = KeyRange.of_prefix(prefix.encode()).intersect(KeyRange(b"", until))
    return {"start": keys.start, "end": keys.end}


async def _search_of(store: Store, query: DeviceSearch) -> Search:
    """Builds the search for a query, and fills in the query's `run` if it reads connections."""
    if not (search := Search(query)).reads_connections:
        return search
    if not store.has_connections:
        raise connections.unfinished_upgrade("where" if query.selection.where else "by")
    query.run = await store.bridge_run()
    return Search(query)


async def _scan(
    store: Store, query: DeviceSearch, search: Search, start: bytes, tally: Tally, until: bytes = b""
) -> tuple[list[cache.KeyValue], bytes]:
    """Examines the next documents, and returns the matches and a cursor, which is empty at the end.

    The cursor is a place in the namespace rather than in a shard, so no split, merge or retry makes a key
    count twice.
    """
    scan: Any = {
        "range": scanned_range(store, query.selection.prefix, until),
        "limit": SCAN_KEYS,
        "from": start,
    }
    if is_at_shard := store.searches_at_shards:
        scan["device_search"] = query.SerializeToString()
        scan["limit"] = SCAN_KEYS if query.limit and search.selection.is_open else SEARCH_KEYS
    try:
        page = (await store.ask(cache.Operation(sequence=1, scan=scan))).page
    except InvalidError as exc:
        if exc.field == "scan.from":
            raise invalid("page", "must be the `next` of the previous page, with the same prefix") from None
        if until and exc.field.startswith("scan.range"):
            raise invalid("until", "must be the end of a shard that has keys of the prefix") from None
        raise
    items = page.items[:]
    if is_at_shard:
        tally.add(pb.DevicesCountResponse.FromString(page.device_tally))
        return items, page.next
    result = search.run([(item.key, item.value) for item in items], store.now_ms, query.limit)
    tally.add(result.tally)
    rest = items[result.examined :]
    return [items[at] for at in result.matches], store.place_of(rest[0].key) if rest else page.next


def _add_line(store: Store, item: cache.KeyValue, response: pb.DevicesFindResponse) -> int:
    """Adds a document as a line of an export, and returns its size."""
    line = line_of_stored(item.key.decode(), item.value, item.revision, store.now_ms, store.home)
    response.exported.append(line)
    return len(line.encode())


async def _add(
    store: Store, item: cache.KeyValue, request: pb.DevicesFindRequest, response: pb.DevicesFindResponse
) -> int:
    """Adds a document as a message, and returns its size."""
    document = Document(item.key.decode(), item.value, item.revision, store.now_ms, store.home)
    response.documents.append(message := await shown(store, document, with_fields=request.with_fields))
    return message.ByteSize()


async def find(store: Store, request: pb.DevicesFindRequest) -> pb.DevicesFindResponse:
    if request.limit > PAGE_MAX:
        raise invalid("limit", f"may be {PAGE_MAX}, is {request.limit}")
    search, tally = await _search_of(store, query := DeviceSearch(selection=request.selection)), Tally()
    response, size, limit = pb.DevicesFindResponse(next=request.page), 0, request.limit or PAGE_DEFAULT
    found = 0
    for scans in itertools.count(1):
        query.limit = min(SCAN_KEYS, limit - found)
        items, response.next = await _scan(store, query, search, response.next, tally, request.until)
        for item in items:
            if size >= 2 * PAGE_BYTES:  # with their fields, documents can be far larger than they are stored
                response.next = store.place_of(item.key)
                break
            with suppress(RefusedError):  # it is damaged
                size += (
                    _add_line(store, item, response)
                    if request.as_export
                    else await _add(store, item, request, response)
                )
                found += 1
        is_full = found >= limit or size >= PAGE_BYTES
        # Even an empty shard costs a scan, so the number of scans alone never ends an empty page.
        is_due = store.elapsed_ms >= PAGE_MS or (scans >= PAGE_SCANS and size > 0)
        if is_full or is_due or not response.next:
            break
    response.doubts.extend(tally.message().doubts)
    return response


async def list_page(store: Store, request: pb.DevicesListRequest) -> pb.DevicesListResponse:
    selection = pb.DeviceSelection(
        prefix=request.prefix, labels=request.labels, differs=request.differs, silent_ms=request.silent_ms
    )
    paging: Any = {"limit": request.limit, "page": request.page, "with_fields": request.with_fields}
    response = await find(store, pb.DevicesFindRequest(selection=selection, **paging))
    return pb.DevicesListResponse(documents=response.documents, next=response.next)


async def count(store: Store, request: pb.DevicesCountRequest) -> pb.DevicesCountResponse:
    search = await _search_of(store, query := DeviceSearch(selection=request.selection, by=request.by))
    start, tally = request.page, Tally()
    while True:
        try:
            _, start = await _scan(store, query, search, start, tally)
        except DeadlineError:
            if request.paged or start == request.page:
                raise
            message = f"the deadline passed after {tally.total} devices: give it more time, or set `paged`"
            raise error(Reason.DEADLINE, message) from None
        if not start or (request.paged and store.elapsed_ms >= PAGE_MS):
            response = tally.message()
            response.next = start
            return response
