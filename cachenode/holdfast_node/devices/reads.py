"""Reads documents: those that the calls of one turn need as columns, and those of a search by pages."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

from holdfast._shared.documents.search import Search
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.results import Page
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import General
from holdfast_node.requests.request import Answered, Asked
from holdfast_node.rpc.cache.plain_calls import PlainGets, Row

_LINEARIZABLE: Final = pb.Get()
_REST: Final = pb.GetRequest(get=_LINEARIZABLE).SerializeToString()

Reading = asyncio.Future[tuple[bytes, int, pb.Answers]]
"""Value, revision and what else the shard has answered."""


class DeviceReads(PlainGets):
    """In place of a request, a row has its namespace, its key and its `Reading`."""

    def __init__(self, context: NodeContext, gateway: Gateway) -> None:
        super().__init__(context, gateway, header=lambda _: b"")

    def read(self, namespace: str, key: bytes, call: Call) -> Reading:
        """Ends by the deadline of the call. Fails with HoldfastError."""
        reading: Reading = self._loop.create_future()
        shared, row = (namespace, _REST, call.caller.claim), (key, (namespace, key, reading), call)
        if (rows := self._rows.get(shared)) is not None:
            rows.append(row)
        else:
            self._begin(shared, row, self._read_alone)
        return reading

    def _read_alone(self, request: Any, call: Call) -> None:
        namespace, key, reading = request
        asked = Asked(namespace, pb.Operation(key=key, get=_LINEARIZABLE))
        try:
            self._gateway.submit(asked, call, partial(_end, reading))
        except HoldfastError as refusal:
            _end(reading, refusal.with_traceback(None))

    def _fail(self, problem: HoldfastError, request: Any, _: Call, /) -> None:
        _end(request[2], problem)

    def _answer(self, rows: list[Row], general: General, found: Answered | HoldfastError) -> None:
        values: list[bytes] = []
        if isinstance(found, Answered):
            many, answers = found.result.many, found.answers
            values = many.values[:]
            for (_, (_, _, reading), _), value, revision in zip(
                rows, values, many.revisions[:], strict=False
            ):
                if not reading.cancelled():
                    reading.set_result((value, revision, answers))
        for _, request, call in rows[len(values) :]:  # a GetMany ends with the value that reaches 1 MiB
            general(request, call)


def _end(reading: Reading, found: Answered | HoldfastError) -> None:
    if reading.cancelled():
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
