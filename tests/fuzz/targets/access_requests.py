"""Calls about users, history and backups at a node: an answer, or an error that is not a defect."""

from __future__ import annotations

from functools import partial
from typing import Any

import grpc
from holdfast.v1 import access_pb2 as access
from holdfast.v1 import backup_pb2 as backup
from holdfast.v1.cache_pb2 import HistoryRequest

from tests.fuzz.protobufs import pack, unpack
from tests.fuzz.served import in_loop, node

_RIGHT = {"permission": 1, "namespace": "default", "prefix": b"{user}/"}
_CALLS = [
    ("Access", access.SetRoleRequest(name="r", create=True, grant=[_RIGHT])),
    ("Access", access.SetUserRequest(name="u*", create=True, grant=["r"])),
    ("Access", access.CreateTokenRequest(user="u1", ttl_ms=9000, description="d")),
    ("Access", access.RevokeTokenRequest(id="0" * 16)),
    ("Access", access.ListUsersRequest(name="u*")),
    ("Access", access.SetNamespaceAccessRequest(namespace={"name": "default", "refuse_after_ms": 5000})),
    ("Access", access.DeleteUserRequest(name="u*")),
    ("Access", access.DeleteRoleRequest(name="r")),
    ("Cache", HistoryRequest(key={"namespace": "default", "key": b"k"}, limit=5)),
    ("Backup", backup.ReadShardRequest(group=2, load_percent=50)),
    ("Backup", backup.BeginRestoreRequest(id=1, namespaces=["n"])),
    ("Backup", backup.StageNamespaceRequest(id=1, namespace={"name": "n", "replicas": 1}, cuts=[b"m"])),
    (
        "Backup",
        backup.WriteRecordsRequest(
            id=1, group=5, revision=9, records={"places": [b"k"], "records": [bytes(18)]}
        ),
    ),
    ("Backup", backup.EndRestoreRequest(id=2, catalog={"access": {"user/a": b"\n\1a"}})),
]
SEEDS = [pack(bytes([number]), request.SerializeToString()) for number, (_, request) in enumerate(_CALLS)]


async def check(channel: Any, data: bytes) -> bool:
    """Accepted means decoded: whether a call succeeds depends on those before it."""
    parts = unpack(data)
    service, request = _CALLS[sum(parts[0]) % len(_CALLS)]
    method = f"/holdfast.v1.{service}/{type(request).__name__.removesuffix('Request')}"
    try:
        async for _ in channel.unary_stream(method)(parts[-1]):
            pass
    except grpc.aio.AioRpcError as failure:
        if (
            failure.code() is grpc.StatusCode.INTERNAL
            or "holdfast-error-bin" not in failure.trailing_metadata()
        ):
            raise
        return "are not a request" not in failure.details()
    return True


running = partial(in_loop, node, check)
