"""Unary calls that leave the cluster's shape alone, at a node: an answer, or an Error other than INTERNAL."""

from __future__ import annotations

from functools import partial
from typing import Any

import grpc
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import placement_pb2

from tests.fuzz.protobufs import pack, unpack
from tests.fuzz.samples import OPERATIONS, TOKEN
from tests.fuzz.served import NEW_SESSION, SOON_MS, freshened, in_loop, node
from tests.one_node import error_of


def _request(kind: str, key: bytes, fields: dict[str, Any]) -> Any:
    request_id = {"session": NEW_SESSION, "sequence": 1, "not_after_ms": SOON_MS}
    more = {"token": TOKEN, "text": True} if kind in ("get", "scan") else {"request_id": request_id}
    more |= {"key": {"key": key}} if key else {}
    return getattr(pb, kind.title().replace("_", "") + "Request")(**{kind: fields}, **more)


def _path(request: Any) -> str:
    service = "Cache" if request.DESCRIPTOR.file is pb.DESCRIPTOR else "Placement"
    return f"/holdfast.v1.{service}/{request.DESCRIPTOR.name.removesuffix('Request')}"


_REQUESTS = [
    *(_request(*each) for each in OPERATIONS),
    pb.PutRequest(key={"namespace": "hashed", "key_text": "k"}, value_text="v", text=True),
    pb.ScanRequest(namespace="hashed", start_text="a", end_text="z"),
    pb.DeleteRequest(key={"namespace": "hashed"}, prefix_text="b", delete={"paged": True}),
    pb.TxnRequest(txn_text={"then": [{"key_text": "k", "put": {}, "value_text": "v"}]}, text=True),
    placement_pb2.GetMapRequest(namespace="default"),
    placement_pb2.ListReplicasRequest(digests=1, groups=[2], digest_at={2: 1}),
    placement_pb2.TransferLeaderRequest(group=2, to_node=1, timeout_ms=10),
]
_PATHS = list(dict.fromkeys(map(_path, _REQUESTS)))
SEEDS = [pack(bytes([_PATHS.index(_path(each))]), each.SerializeToString()) for each in _REQUESTS]


async def check(channel: Any, data: bytes) -> bool:
    parts = unpack(data)
    try:
        await channel.unary_unary(_PATHS[sum(parts[0]) % len(_PATHS)])(freshened(parts[-1]))
    except grpc.aio.AioRpcError as failure:
        reason = error_of(failure).reason
        assert reason != Reason.INTERNAL
        return reason != Reason.INVALID
    return True


running = partial(in_loop, node, check)
