"""Finalizing an upgrade on slow disks, and while the placement group changes its leader."""

from __future__ import annotations

import json
from contextlib import closing, contextmanager

import holdfast
import pytest
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast_node.feature_levels import LEVEL_MAX

from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import eventually, running

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path):
    with running(tmp_path, module="tests.integration.slow_disk_node") as found:
        yield found


@pytest.fixture
def placement(cluster):
    with closing(Placement(cluster)) as asked:
        eventually(lambda: not upgrade(asked).waits_for, "all nodes report")
        eventually(lambda: all(stored(node).get("cluster_incarnation") for node in nodes(cluster)), "formed")
        yield asked


def nodes(cluster):
    return cluster.nodes.values()


def upgrade(placement):
    return placement.patiently("GetUpgrade", pb.GetUpgradeRequest()).upgrade


def stored(node):
    return json.loads((node.config.parent / "data" / "node.json").read_text())


def hold(node):
    (node.config.parent / "held").unlink(missing_ok=True)
    (node.config.parent / "hold").touch()


def wait_until_held(node):
    eventually((node.config.parent / "held").exists, f"node {node.number} writes node.json")


def release(node):
    (node.config.parent / "hold").unlink()


def lead(placement, number):
    placement.patiently("TransferLeader", pb.TransferLeaderRequest(group=1, to_node=number))


@contextmanager
def finalizing(node):
    with node.channel() as channel:
        yield PlacementStub(channel).FinalizeUpgrade.future(pb.FinalizeUpgradeRequest(), timeout=60)


@pytest.mark.parametrize("asked", [1, 3], ids=["at the leader", "forwarded"])
def test_the_next_leader_finishes_the_same_call(cluster, placement, asked):
    """The leader changes while it waits for a node to store the level."""
    slow = cluster.nodes[3]
    lead(placement, 1)
    hold(slow)
    with finalizing(cluster.nodes[asked]) as call:
        wait_until_held(slow)
        lead(placement, 2)
        release(slow)
        answer = call.result()

    assert (answer.changed, answer.upgrade.active_level) == (True, LEVEL_MAX)


def test_nodes_serve_while_they_store_the_level_and_that_it_is_active(cluster, placement):
    """All nodes write at the same moment. If that held their loops, every group would lose its leader."""
    *others, last = nodes(cluster)
    hold(last)
    with finalizing(last) as call, holdfast.connect_blocking(cluster.endpoints) as client:
        wait_until_held(last)
        assert last.replicas()
        for node in others:
            eventually(lambda node=node: stored(node)["format"] == LEVEL_MAX + 1, "the level is stored")
            hold(node)
        release(last)
        for node in others:
            wait_until_held(node)
            assert node.replicas()
        client.put("key", "value")
        assert call.result().changed

    for node in others:
        release(node)
    eventually(
        lambda: {stored(node)["active_level"] for node in nodes(cluster)} == {LEVEL_MAX}, "all have stored it"
    )
