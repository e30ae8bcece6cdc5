"""Requests of a watch stream at a node: the stream survives and answers the next request."""

from __future__ import annotations

from functools import partial
from typing import Any

from holdfast.errors import Reason
from holdfast.v1 import cache_pb2 as pb

from tests.fuzz.protobufs import pack, unpack
from tests.fuzz.served import in_loop, node

_STARTS = [
    {"range": {"prefix": b"l"}, "or_snapshot": True, "with_previous": True},
    {"start_text": "a", "end_text": "z", "text": True, "from": {"group": 2, "cluster_id": "test"}},
    {"prefix_text": "l", "keys_only": True, "from": {"group": 2, "revision": 1, "incarnation": 1}},
    {"namespace": "hashed", "range": {"start": b"a", "places": {"start": b"\1", "end": b"\2"}}},
]
_CANCEL = pb.WatchRequest(watch=1, cancel={}, packed=True).SerializeToString()
SEEDS = [pack(pb.WatchRequest(watch=1, start=start).SerializeToString(), _CANCEL) for start in _STARTS]
_LAST = pb.WatchRequest(watch=987_654_321)


async def check(channel: Any, data: bytes) -> bool:
    method = channel.stream_stream("/holdfast.v1.Watch/Watch", None, pb.WatchResponse.FromString)
    call, reasons = method(iter([*unpack(data)[:8], _LAST.SerializeToString()])), set()
    try:
        while True:
            first = await call.read()
            for response in (first, *first.also):
                if response.watch == _LAST.watch:
                    return Reason.INVALID not in reasons
                assert response.cancelled.reason != Reason.INTERNAL
                reasons.add(response.cancelled.reason)
    finally:
        call.cancel()


running = partial(in_loop, node, check)
