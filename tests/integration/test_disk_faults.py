"""Real nodes whose disk hangs, or whose data directory is gone."""

from __future__ import annotations

import asyncio
import contextlib
import shutil

import grpc
import holdfast
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from holdfast.v1 import placement_pb2, placement_pb2_grpc
from holdfast_chaos.cluster.control_client import command
from holdfast_node.process.server import EXIT_DISK_FAILED

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, running, verified

pytestmark = pytest.mark.slow


def tell(node: NodeProcess, do: str, **facts: str) -> None:
    asyncio.run(command(int(node.address.rpartition(":")[2]), do, **facts))


def led_by(node: NodeProcess) -> list[int]:
    leader = placement_pb2.ReplicaStatus.ROLE_LEADER
    return [each.shard.group for each in (*node.placement(), *node.replicas()) if each.role == leader]


def leader_of_all(cluster: ProcessCluster) -> NodeProcess:
    """The node to which the shard and the placement group were given."""
    node = cluster.leader()

    def has_both() -> bool:
        with node.channel() as channel, contextlib.suppress(grpc.RpcError):
            request = placement_pb2.TransferLeaderRequest(group=1, to_node=node.number)
            placement_pb2_grpc.PlacementStub(channel).TransferLeader(request, timeout=5)
        return len(led_by(node)) == 2

    eventually(has_both, "one node leads both groups")
    return node


def check_out_of_service(cluster: ProcessCluster, node: NodeProcess, why: str) -> None:
    """It leads nothing and says why everywhere, while the others take writes."""
    eventually(lambda: why in node.ask("/readyz")[1] and not led_by(node), "the node gives up")
    assert node.ask("/readyz")[0] == 503
    assert "holdfast_disk_fault 1" in node.ask("/metrics")[1]
    assert why in node.log()
    with node.channel() as channel:
        ask, stopped = health_pb2_grpc.HealthStub(channel).Check, health_pb2.HealthCheckResponse.NOT_SERVING
        eventually(lambda: ask(health_pb2.HealthCheckRequest()).status == stopped, "gRPC health says so")
    done = Holdfast(cluster.endpoints)("cluster", "health", "-o", "json")
    found = [each for each in done.json()["findings"] if each["kind"] == "disk-fault"]
    assert (done.status, [each["node"] for each in found]) == (1, [node.number])
    assert why in found[0]["text"]
    listed = Holdfast(cluster.endpoints).json("node", "list")
    assert [each["id"] for each in listed if each["disk"] == "fault"] == [node.number]
    with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as client:
        client.put("k", why)


def test_a_node_whose_disk_hangs_steps_aside_recovers_and_can_be_stopped(tmp_path):
    """Log, readiness, metric and health name the cause, while the others take writes."""
    with running(tmp_path, module="holdfast_chaos.node") as cluster:
        node = leader_of_all(cluster)
        tell(node, "slow", seconds="inf")

        check_out_of_service(cluster, node, "the disk hangs")

        tell(node, "healed")
        cluster.wait_ready()
        verified(cluster)

        tell(node, "slow", seconds="inf")
        eventually(lambda: not node.is_ready(), "the disk hangs again")
        assert node.stop() == EXIT_DISK_FAILED


def test_a_node_whose_directory_is_replaced_steps_aside_and_ends_when_it_is_back(tmp_path):
    """It writes nothing into the new directory, and starts again on its own."""
    with running(tmp_path) as cluster:
        node = leader_of_all(cluster)
        data = node.config.with_name("data")
        aside = data.rename(data.with_name("aside"))
        data.mkdir()

        check_out_of_service(cluster, node, "the data directory is lost")

        assert not list(data.iterdir())
        shutil.rmtree(data)
        aside.rename(data)
        assert node.reap() == EXIT_DISK_FAILED
        cluster.start()
        verified(cluster)
