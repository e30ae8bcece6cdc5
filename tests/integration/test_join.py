"""Nodes that join a running cluster: their identity, and what happens when they lose their disk."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1 import placement_pb2_grpc
from holdfast_chaos.cluster.layout import free_ports

from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import ProcessCluster, eventually, running


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with running(tmp_path) as found:
        yield found


def known(placement: Placement) -> dict[int, tuple[str, int]]:
    """The address and incarnation of each node that has not been removed, by id."""
    nodes = placement.patiently("ListNodes", pb.ListNodesRequest()).nodes
    return {node.id: (node.address, node.incarnation) for node in nodes}


def test_a_joined_node_keeps_its_id_over_a_restart(cluster: ProcessCluster) -> None:
    """The id is in its data directory. It needs no other node for it."""
    placement = Placement(cluster)
    joined = cluster.join()
    placement.hear_of(joined.number)
    before = known(placement)
    joined.kill()
    cluster.nodes[1].kill()  # the node through which it joined
    joined.start()
    eventually(joined.is_ready, "the node serves again")
    placement.hear_of(joined.number)

    assert known(placement)[joined.number] == before[joined.number]
    placement.close()


def test_other_nodes_use_the_advertised_address(cluster: ProcessCluster) -> None:
    """Not the address at which it listens. `node list` shows it too."""
    placement = Placement(cluster)
    joined = cluster.join(listens_on="localhost")
    placement.hear_of(joined.number)

    assert known(placement)[joined.number][0] == joined.address
    assert joined.address.startswith("127.0.0.1:")
    with grpc.insecure_channel(joined.address) as channel:
        by_itself = (
            placement_pb2_grpc.PlacementStub(channel).ListNodes(pb.ListNodesRequest(), timeout=5).nodes
        )
    assert {node.id: node.address for node in by_itself}[joined.number] == joined.address
    placement.close()


def test_a_node_that_lost_its_disk_is_a_new_node(cluster: ProcessCluster) -> None:
    """It gets a new id. The old id is removed, and its replicas are replaced."""
    placement = Placement(cluster)
    joined = cluster.join()
    placement.hear_of(joined.number)
    placement.pause()
    (shard,) = placement.shards()
    first = shard.replicas[0].node
    request = pb.MoveShardRequest(group=shard.group, from_node=first, to_node=joined.number)
    placement.finish(placement.patiently("MoveShard", request).plan.id)
    joined.kill()
    shutil.rmtree(joined.config.parent / "data")
    joined.start()
    eventually(joined.is_ready, "the node serves again")
    placement.hear_of(joined.number + 1)
    limits = pb.Planning(replace_after_ms=1000)
    placement.patiently("SetPlanning", pb.SetPlanningRequest(resume=[5], limits=limits))

    def healed() -> bool:
        (now,) = placement.shards()
        return joined.number not in {replica.node for replica in now.replicas}

    eventually(healed, "the lost replica is replaced")
    assert known(placement)[joined.number + 1][0] == joined.address
    placement.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "says"),
    [
        (("--http-address", "127.0.0.1:1"), "address: is required"),
        (("--address", "10.0.0.1:7400", "--http-address", "127.0.0.1:1"), "TLS is off"),
    ],
)
def test_a_node_that_cannot_join_prints_the_reason(
    cluster: ProcessCluster, tmp_path: Path, flags: tuple[str, ...], says: str
) -> None:
    """In one line, with exit status 1, and without leaving a data directory."""
    place = tmp_path / "new"
    command = [sys.executable, "-m", "holdfast_node", "--join", cluster.nodes[1].address, *flags]
    ended = subprocess.run(
        [*command, "--data-dir", str(place)], capture_output=True, text=True, timeout=60, check=False
    )

    assert ended.returncode == 1
    assert says in ended.stderr
    assert not place.exists()


@pytest.mark.slow
def test_joining_a_missing_cluster_is_an_error(tmp_path: Path) -> None:
    """The node prints that no node answers at the address, and exits."""
    nobody, own, http = free_ports(3)
    command = [sys.executable, "-m", "holdfast_node", "--join", f"127.0.0.1:{nobody}"]
    command += ["--address", f"127.0.0.1:{own}", "--http-address", f"127.0.0.1:{http}"]
    ended = subprocess.run(
        [*command, "--data-dir", str(tmp_path / "new")],
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )

    assert ended.returncode == 1
    assert f"127.0.0.1:{nobody}" in ended.stderr
