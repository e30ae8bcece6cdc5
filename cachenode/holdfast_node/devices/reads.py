"""Reads documents: single ones on the short path of gets, and those of a search by pages."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from functools import lru_cache, partial

from holdfast._shared.documents.search import Search
from holdfast.errors import HoldfastError
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2

from holdfast_node.cache.results import Page
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import Answered, Asked
from holdfast_node.rpc.cache.call_gets import Asking, CallGets, Get, Origin
from holdfast_node.shard.gets import Found, How

Reading = asyncio.Future[tuple[bytes, int, Origin]]
"""Value, revision and what else the shard has answered."""


@lru_cache(maxsize=256)
def asking_at(namespace: str, level: Level, bound_ms: int = 0) -> Asking:
    """For reads without a token. Those that get the same object share their batches."""
    return Asking(
        namespace, How(level, bound_ms), pb.Get(level=types_pb2.Level.ValueType(level), bound_ms=bound_ms)
    )


class DeviceReads(CallGets):
    """The request of a `Get` is its `Asking` and its `Reading`."""

    def __init__(self, context: NodeContext, gateway: Gateway) -> None:
        super().__init__(context, gateway, header_of=lambda _: b"")

    def read(self, asking: Asking, key: bytes, call: Call) -> Reading:
        """Ends by the deadline of the call. Fails with HoldfastError."""
        reading: Reading = asyncio.get_running_loop().create_future()
        get = Get(key, call, (asking, reading))
        context = self._context
        # The callers of a batch all count as this node, but each was cleared at its own time.
        is_in_doubt = context.gate.is_active and not call.caller.readable(asking.namespace)
        # A batch waits in the tenant's queue as a whole.
        if is_in_doubt or (call.is_admitted and context.tenants.of(asking.namespace).rates.buckets):
            self._pass_on(get)
        else:
            self.add(asking, get)
        return reading

    def _answer(self, _: Asking, rows: list[Get], found: Iterable[Found], __: bytes, origin: Origin) -> None:
        for get, (revision, value, _ttl_ms) in zip(rows, found, strict=True):
            _asking, reading = get.request
            if not reading.done():
                reading.set_result((value, revision, origin))

    def _pass_on(self, get: Get) -> None:
        asking, reading = get.request
        asked = Asked(asking.namespace, pb.Operation(key=get.key, get=asking.get), token=asking.token)
        try:
            self._gateway.submit(asked, get.call, partial(_end, reading))
        except HoldfastError as refusal:
            _end(reading, refusal.with_traceback(None))

    def _fail(self, get: Get, problem: HoldfastError) -> None:
        _asking, reading = get.request
        _end(reading, problem)


def _end(reading: Reading, found: Answered | HoldfastError) -> None:
    if reading.done():
        return
    if isinstance(found, HoldfastError):
        reading.set_exception(found)
    else:
        reading.set_result((found.result.value, found.result.revision, found.answers))


def searched_page(query: bytes, page: Page, now_ms: int, key_offset: int) -> Page:
    """The page with only the devices that the search finds, and their tally. It is a shard's `FilterPage`."""
    search, items = Search(query), page.items
    found = search.run(items, now_ms, search.limit, key_offset)
    return Page(
        tuple([items[at] for at in found.matches]),
        items[found.examined].key if found.examined < len(items) else page.next,
        found.tally.SerializeToString(),
        len(query) + found.work,
        is_count=not search.limit,
    )
