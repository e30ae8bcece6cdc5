"""Reads the documents of a whole namespace at the node, for the calls that no single selection can serve."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from holdfast._shared.documents.document import Document
from holdfast._shared.documents.search import Search
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.documents.settings import Conditions, Settings
from holdfast._shared.documents.store import Store
from holdfast._shared.documents.walk import SCAN_KEYS, Walk, visit_all
from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast.v1.device_record_pb2 import DeviceSearch
from holdfast.v1.devices_pb2 import DevicesCountResponse, DeviceSelection

from holdfast_node.rollouts.survey import document_in


async def visit_fleet(store: Store, visit: Callable[[Document], Awaitable[None]]) -> None:
    async def visit_shard(places: KeyRange) -> None:
        query = DeviceSearch()
        with Walk(store, query, Search(query), places, SCAN_KEYS) as walk:
            while True:
                part = await walk.next_part(SCAN_KEYS)
                for item in part.items:
                    document = document_in(item.key, item.value, item.revision, store.now_ms, store.home)
                    if document:
                        await visit(document)
                if not part.next:
                    return

    await visit_all(store.ranges_of(""), visit_shard)


async def is_narrow(store: Store, selection: DeviceSelection) -> bool:
    """Returns whether a search for a selection spares the other devices, as far as its first scan tells."""
    if not selection.labels:
        return not store.is_hashed
    query = DeviceSearch(selection=selection)
    with Walk(store, query, Search(query), EVERYWHERE, SCAN_KEYS) as walk:
        return not DevicesCountResponse.FromString((await walk.next_part(1)).tally).scan.devices


async def count_heirs(store: Store, group: str) -> int:
    """Counts the devices that have values of a group which the namespace does not know."""
    count = 0

    async def visit(document: Document) -> None:
        nonlocal count
        document.groups = store.groups
        with suppress(HoldfastError, *DAMAGE):
            if group in Settings(document, Conditions()).notes.inherited.values():
                count += 1

    await visit_fleet(store, visit)
    return count
