"""Processes that join a running cluster by their flags. tests/virtual/test_join.py has their identity."""

from __future__ import annotations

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
from tests.integration.process_cluster import ProcessCluster, running

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with running(tmp_path) as found:
        yield found


def known(placement: Placement) -> dict[int, tuple[str, int]]:
    """The address and incarnation of each node that has not been removed, by id."""
    nodes = placement.patiently("ListNodes", pb.ListNodesRequest()).nodes
    return {node.id: (node.address, node.incarnation) for node in nodes}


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
