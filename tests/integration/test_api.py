"""The services as grpcio and HTTP clients meet them. tests/virtual/test_unary.py has the operations."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterator

import grpc
import pytest
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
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


def test_reflection_lists_the_services_with_their_descriptors(cluster: ProcessCluster) -> None:
    """Server reflection returns all public services with the fields of their messages."""
    with grpc.insecure_channel(cluster.nodes[2].address) as channel:
        database = ProtoReflectionDescriptorDatabase(channel)
        services = set(database.get_services())
        assert {
            "holdfast.v1.Cache",
            "holdfast.v1.Watch",
            "holdfast.v1.Placement",
            "grpc.health.v1.Health",
        } <= services
        pool = DescriptorPool(database)
        for name in services:
            assert pool.FindServiceByName(name).methods
        put = pool.FindMessageTypeByName("holdfast.v1.Put")
        assert "ttl_ms" in put.fields_by_name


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
