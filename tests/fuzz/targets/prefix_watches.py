"""WatchPrefix at a node, with a corrected checksum: it catches up, or is refused with a cause."""

from __future__ import annotations

from functools import partial
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from holdfast.keys import KeyRange
from holdfast.units import ORDERED, Units
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.rpc.prefix.point import CRC_BYTES, Subject, encode, sealed

from tests.fuzz.served import in_loop, node

_ORDERED = Subject("test", 0, "default", b"l", ORDERED)
_HASHED = Subject("test", 0, "hashed", b"", Units(hashed=True))
_PARTS = [(KeyRange(b"l", b"le"), (2, 0)), (KeyRange(b"le", b"m"), (2, 1))]
_REQUESTS = [
    {"prefix_text": "l", "text": True, "or_snapshot": True},
    {"namespace": "hashed", "prefix": b"a", "keys_only": True},
    {"prefix": b"l", "with_previous": True, "point": encode(_ORDERED, _PARTS)[:-CRC_BYTES]},
    {"namespace": "hashed", "or_snapshot": True, "point": encode(_HASHED, _PARTS)[:-CRC_BYTES]},
]
SEEDS = [pb.WatchPrefixRequest(**fields).SerializeToString() for fields in _REQUESTS]


def _with_checksum(data: bytes) -> bytes:
    try:
        request = pb.WatchPrefixRequest.FromString(data)
    except DecodeError:
        return data
    request.point = request.point and sealed(request.point)
    return request.SerializeToString()


async def check(channel: Any, data: bytes) -> bool:
    method = channel.unary_stream("/holdfast.v1.Watch/WatchPrefix", None, pb.WatchPrefixResponse.FromString)
    call = method(_with_checksum(data))
    try:
        while not (await call.read()).caught_up:
            pass
    except grpc.aio.AioRpcError as failure:
        if failure.code().name not in ("INVALID_ARGUMENT", "NOT_FOUND", "OUT_OF_RANGE"):
            raise
        return failure.code() is not grpc.StatusCode.INVALID_ARGUMENT
    finally:
        call.cancel()
    return True


running = partial(in_loop, node, check)
