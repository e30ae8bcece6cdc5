"""A node whose flags give it another address. tests/virtual/test_moved_nodes.py has the other moves."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from holdfast.v1 import placement_pb2 as pb
from holdfast_chaos.cluster.layout import free_ports

from tests.integration.direct import Node
from tests.integration.process_cluster import ProcessCluster, eventually, running

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with running(tmp_path) as found:
        yield found


def test_a_joined_node_can_change_its_address(cluster: ProcessCluster) -> None:
    """It has no list of nodes in its configuration, so it reports its own address."""
    joined = cluster.join()
    joined.stop()
    address, http = (f"127.0.0.1:{port}" for port in free_ports(2))
    joined.flags += ("--address", address, "--http-address", http)  # the last arguments have priority
    joined.start()

    def is_known() -> bool:
        with Node(cluster.nodes[1].address) as node:
            nodes = node.placement.ListNodes(pb.ListNodesRequest(), timeout=5).nodes
        return (address, pb.Node.STATE_UP) in {(found.address, found.state) for found in nodes}

    eventually(is_known, "it is up at its new address")
