"""Server reflection: tools like grpcurl and `buf curl` ask a node for its services and messages.

The protocol exists as grpc.reflection.v1 and, older, as v1alpha. Tools ask for either. The library implements
v1alpha only; v1 has the same messages in another package, so the same servicer answers both.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import cache
from typing import Any

from google.protobuf import text_format
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection, reflection_pb2
from holdfast._shared.network.direct import EOF
from holdfast.errors import Reason, error
from holdfast.v1 import (
    access_pb2,
    backup_pb2,
    cache_pb2,
    changes_pb2,
    cluster_pb2,
    devices_pb2,
    group_rules_pb2,
    groups_pb2,
    mirrors_pb2,
    placement_pb2,
    recovery_pb2,
    rollouts_pb2,
    tables_pb2,
    tracing_pb2,
)

from holdfast_node.requests.call import Call
from holdfast_node.requests.methods import Method
from holdfast_node.rpc import convert

METHOD = "ServerReflectionInfo"
OLD_SERVICE = "grpc.reflection.v1alpha.ServerReflection"
SERVICE = "grpc.reflection.v1.ServerReflection"
REQUEST_BYTES_MAX = 1024
"""The maximum size of a reflection request, which names only one file or symbol.

The library keeps each request until the next one arrives.
"""


@cache
def _servicer() -> Any:
    """Returns the library's servicer for the public services. It is built at the first request."""
    pool = DescriptorPool()  # not the default pool, which also has the messages between nodes
    ours = (
        cache_pb2,
        changes_pb2,
        cluster_pb2,
        devices_pb2,
        placement_pb2,
        access_pb2,
        backup_pb2,
        recovery_pb2,
        mirrors_pb2,
        rollouts_pb2,
        group_rules_pb2,
        groups_pb2,
        tables_pb2,
        tracing_pb2,
    )
    files = [module.DESCRIPTOR for module in (*ours, health_pb2, reflection_pb2)]
    for file in files:
        _add(pool, file)
    pool.AddSerializedFile(_current_version().SerializeToString())
    names = [service.full_name for file in files for service in file.services_by_name.values()]
    library: Any = reflection  # its types do not have the servicer for asyncio
    return library.aio.ReflectionServicer((*names, SERVICE), pool=pool)


def methods() -> list[Method]:
    """Returns the reflection methods of both versions, which describe all public services of a node."""

    async def serve(_: None, call: Call) -> None:
        async for response in _servicer().ServerReflectionInfo(_requests(call), None):
            await call.send(response)

    paths = (f"/{service}/{METHOD}" for service in (SERVICE, OLD_SERVICE))
    return [Method(path, serve, None, takes_stream=True, gives_stream=True) for path in paths]


async def _requests(call: Call) -> AsyncIterator[Any]:
    while (data := await call.stream.read()) is not EOF:
        if len(data) > REQUEST_BYTES_MAX:
            message = f"a request for reflection may have {REQUEST_BYTES_MAX} bytes, this one has {len(data)}"
            raise error(Reason.INVALID, message)
        yield convert.parsed(reflection_pb2.ServerReflectionRequest, data)


def _add(pool: DescriptorPool, file: FileDescriptor) -> None:
    """Adds a proto file to the descriptor pool, after its imports. Adding it twice has no effect."""
    for imported in file.dependencies:
        _add(pool, imported)
    pool.AddSerializedFile(file.serialized_pb)


def _current_version() -> FileDescriptorProto:
    """Derives the descriptor of grpc.reflection.v1 from the v1alpha descriptor."""
    old = FileDescriptorProto.FromString(reflection_pb2.DESCRIPTOR.serialized_pb)
    old.name = "grpc/reflection/v1/reflection.proto"
    old.options.ClearField("deprecated")
    return text_format.Parse(str(old).replace("v1alpha", "v1"), FileDescriptorProto())
