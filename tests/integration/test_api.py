"""The services as grpcio and HTTP clients meet them. tests/virtual/test_unary.py has the operations."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterator

import grpc
import pytest
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest
from grpc_reflection.v1alpha.reflection_pb2_grpc import ServerReflectionStub
from holdfast.v1 import types_pb2

from tests.integration.direct import Node
from tests.integration.process_cluster import FIRST_GROUP, ProcessCluster, eventually, running

pytestmark = pytest.mark.slow

SERVING = health_pb2.HealthCheckResponse.SERVING


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("api")) as found:
        yield found


def test_a_put_on_one_node_is_read_on_every_other(cluster: ProcessCluster) -> None:
    for number, place in enumerate(cluster.nodes.values()):
        with Node(place.address) as node:
            revision = node.put("shared", str(number)).revision
        for other in cluster.nodes.values():
            with Node(other.address) as node:
                found = node.get("shared")
                assert (found.item.value, found.item.revision) == (str(number).encode(), revision)
                assert found.header.level == types_pb2.LEVEL_LINEARIZABLE


def health_of(address: str, service: str) -> int:
    with grpc.insecure_channel(address) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        return stub.Check(health_pb2.HealthCheckRequest(service=service), timeout=5).status


def test_the_health_service_reports_each_shard(cluster: ProcessCluster) -> None:
    """The standard health service knows the names of the node and of each shard, and no other."""
    for node in cluster.nodes.values():
        for service in ("", f"shard/{FIRST_GROUP}"):
            eventually(lambda a=node.address, s=service: health_of(a, s) == SERVING, f"{service!r} serves")
        with pytest.raises(grpc.RpcError) as refusal:
            health_of(node.address, "shard/99")
        assert refusal.value.code() is grpc.StatusCode.NOT_FOUND


def symbols_of(container):
    """Yields the full name of all that a file or message declares, as protobuf's own descriptors spell it."""
    is_file = isinstance(container, FileDescriptor)
    for service in container.services_by_name.values() if is_file else ():
        yield from (each.full_name for each in (service, *service.methods))
    for enum in container.enum_types_by_name.values():
        yield enum.full_name
        yield from (f"{enum.full_name}.{value.name}" for value in enum.values)
    for message in container.message_types_by_name.values() if is_file else container.nested_types:
        yield from (each.full_name for each in (message, *message.fields, *message.oneofs))
        yield from symbols_of(message)


def test_reflection_describes_every_symbol_that_it_lists(cluster: ProcessCluster) -> None:
    """It gives the file of each service, method, message, field and enum value."""
    with grpc.insecure_channel(cluster.nodes[2].address) as channel:
        database = ProtoReflectionDescriptorDatabase(channel)
        pool = DescriptorPool(database)
        files = [pool.FindServiceByName(name).file for name in database.get_services()]
        files += [imported for file in files for imported in file.dependencies]
        expected = {symbol: file.name for file in files for symbol in symbols_of(file)}

        requests = (ServerReflectionRequest(file_containing_symbol=symbol) for symbol in expected)
        responses = ServerReflectionStub(channel).ServerReflectionInfo(requests)
        encoded = (each.file_descriptor_response.file_descriptor_proto[:1] or [b""] for each in responses)
        found = [FileDescriptorProto.FromString(first).name for (first,) in encoded]

    assert dict(zip(expected, found, strict=True)) == expected
    assert {"holdfast.v1.Cache.Get", "holdfast.v1.Put.ttl_ms", "grpc.health.v1.Health.Check"} < set(expected)


def test_http_pages(cluster: ProcessCluster) -> None:
    """/healthz and /readyz return 200 on a serving node, /metrics has metrics, other paths are 404."""
    node = cluster.nodes[1]
    assert json.loads(node.ask("/healthz")[1])["alive"] is True
    assert node.ask("/readyz")[0] == 200
    status, metrics = node.ask("/metrics")
    assert status == 200
    assert "# TYPE holdfast_" in metrics
    assert f'group="{FIRST_GROUP}"' in metrics or f'shard="{FIRST_GROUP}"' in metrics
    assert node.ask("/nothing")[0] == 404
    request = urllib.request.Request(f"http://{node.http}/metrics", method="HEAD")
    with urllib.request.urlopen(request, timeout=5) as answer:
        assert answer.status == 200
        assert answer.headers.get_param("version") == "0.0.4"
