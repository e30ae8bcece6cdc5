"""Health, reflection and WatchMap at a node: an answer, NOT_FOUND or INVALID_ARGUMENT."""

from __future__ import annotations

from functools import partial
from typing import Any

import grpc
from grpc_health.v1.health_pb2 import HealthCheckRequest
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest
from holdfast.v1.placement_pb2 import WatchMapRequest

from tests.fuzz.protobufs import pack, unpack
from tests.fuzz.served import in_loop, node

_REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
_CALLS = [
    ("/grpc.health.v1.Health/Check", HealthCheckRequest(service="holdfast.v1.Cache")),
    ("/grpc.health.v1.Health/Watch", HealthCheckRequest(service="holdfast.v1.Cache")),
    ("/holdfast.v1.Placement/WatchMap", WatchMapRequest(namespace="default")),
    (_REFLECTION, ServerReflectionRequest(list_services="")),
    (_REFLECTION, ServerReflectionRequest(file_by_filename="holdfast/v1/types.proto")),
    (_REFLECTION, ServerReflectionRequest(file_containing_symbol="holdfast.v1.Token")),
    (_REFLECTION, ServerReflectionRequest(all_extension_numbers_of_type="holdfast.v1.Token")),
    (
        _REFLECTION,
        ServerReflectionRequest(file_containing_extension={"containing_type": "holdfast.v1.Token"}),
    ),
    ("/grpc.health.v1.Health/Check", HealthCheckRequest(service="\0" * 5000)),  # too long to quote
]
SEEDS = [pack(bytes([number]), request.SerializeToString()) for number, (_, request) in enumerate(_CALLS)]


async def check(channel: Any, data: bytes) -> bool:
    parts = unpack(data)
    call = channel.unary_stream(_CALLS[sum(parts[0]) % len(_CALLS)][0])(parts[-1])
    try:
        await call.read()
    except grpc.aio.AioRpcError as failure:
        if failure.code() not in (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.INVALID_ARGUMENT):
            raise
        return failure.code() is grpc.StatusCode.NOT_FOUND
    finally:
        call.cancel()
    return True


running = partial(in_loop, node, check)
