"""Nodes that restart with their data at another address are found by the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from holdfast.v1 import placement_pb2 as pb
from holdfast_chaos.cluster.layout import free_ports
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.placement import node_messages

from tests.integration.direct import Node, error_of
from tests.integration.process_cluster import ProcessCluster, eventually, running, verified
from tests.integration.relocation import move, new_places

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with running(tmp_path) as found:
        yield found


def follows(cluster: ProcessCluster) -> None:
    """Waits until every node is connected to the others and its map has every node's address."""
    addresses = {node.number: node.address for node in cluster.nodes.values()}

    def are_known() -> bool:
        for address in addresses.values():
            with Node(address) as node:
                shards = node.placement.GetMap(pb.GetMapRequest(), timeout=5).map.shards
                nodes = node.placement.ListNodes(pb.ListNodesRequest(), timeout=5).nodes
            if {replica.node: replica.address for shard in shards for replica in shard.replicas} != addresses:
                return False
            if {n.id: n.address for n in nodes if n.state == pb.Node.STATE_UP} != addresses:
                return False
        return True

    cluster.wait_ready()
    eventually(are_known, "all are connected and know all addresses")
    verified(cluster)


@pytest.mark.parametrize("number", [1, 2, 3])
def test_the_cluster_finds_a_node_at_its_new_address(cluster: ProcessCluster, number: int) -> None:
    """Only its own configuration has the new address.

    Another node that restarts with the old list finds it too.
    """
    moved, other = cluster.nodes[number], cluster.nodes[number % 3 + 1]
    moved.stop()
    move(moved, new_places(cluster, number))
    moved.start()
    follows(cluster)

    other.stop()
    other.start()
    follows(cluster)


def test_followers_name_a_moved_leader_by_its_new_address(cluster: ProcessCluster) -> None:
    """Their replicas were opened when it had the old one."""
    moved = cluster.nodes[1]
    moved.stop()
    move(moved, new_places(cluster, 1))
    moved.start()
    follows(cluster)

    def hint(node: Node) -> str:
        try:
            for shard in node.placement.GetMap(pb.GetMapRequest(), timeout=5).map.shards:
                if shard.leader != 1:
                    node.placement.TransferLeader(
                        pb.TransferLeaderRequest(group=shard.group, to_node=1), timeout=5
                    )
            node.get("k", ask_here=True)
        except grpc.RpcError as failure:
            return error_of(failure).leader if failure.trailing_metadata() else ""
        return ""

    with Node(cluster.nodes[2].address) as follower:
        eventually(lambda: hint(follower) == moved.address, "the hint has the new address")


def test_all_nodes_can_change_their_addresses_together(cluster: ProcessCluster) -> None:
    """Addresses in the configuration have priority over those that the last run stored."""
    places = new_places(cluster, 1, 2, 3)
    for node in cluster.nodes.values():
        node.stop()
        move(node, places)
    cluster.start()
    follows(cluster)


@pytest.mark.parametrize("order", [(2, 3, 0), (2, 1, 0)], ids=["each takes the next one's", "exchanged"])
def test_nodes_can_exchange_their_addresses(cluster: ProcessCluster, order: tuple[int, ...]) -> None:
    """As happens after `dev --base-port` with the next port. 0 in `order`: a free address."""
    free = new_places(cluster, 1)
    old = {node.number: (node.address, node.http) for node in cluster.nodes.values()}
    places: dict[str, str] = {}
    for number, taken in enumerate(order, 1):
        places |= zip(old[number], old[taken] if taken else free.values(), strict=True)
    for node in cluster.nodes.values():
        node.stop()
        move(node, places)
    cluster.start()
    follows(cluster)

    def is_published() -> bool:
        known = DataDirectory.peek_metadata(cluster.home / "node-1" / "data")
        nodes = node_messages.decode(known).nodes if known else ()  # its first run may have stored none
        return [(n.address, n.http) for n in nodes] == [(n.address, n.http) for n in cluster.nodes.values()]

    eventually(is_published, "the placement group has the new addresses")


@pytest.mark.parametrize("number", [1, 3])
def test_a_peer_port_is_found_by_old_and_new_nodes(cluster: ProcessCluster, number: int) -> None:
    """Only the node's own configuration has it. A node that joins has one too."""
    moved, (port, other) = cluster.nodes[number], free_ports(2)
    moved.stop()
    moved.config.write_text(f"peer_port = {port}\n{moved.config.read_text()}")
    moved.start()
    follows(cluster)
    cluster.environment["HOLDFAST_PEER_PORT"] = str(other)
    joined = cluster.join(through=2)

    def ports_of_connected() -> set[int]:
        with Node(joined.address) as node:
            nodes = node.placement.ListNodes(pb.ListNodesRequest(), timeout=5).nodes
        return {found.peer_port for found in nodes if found.state == pb.Node.STATE_UP}

    eventually(lambda: ports_of_connected() == {0, port, other}, "all are connected")


@pytest.mark.parametrize("hub", [1, 2, 3])
def test_one_correct_address_is_enough(cluster: ProcessCluster, hub: int) -> None:
    """All nodes have moved. Each configuration has the new addresses of the node itself and of one other."""
    places = new_places(cluster, 1, 2, 3)
    known = {place: places[place] for place in (cluster.nodes[hub].address, cluster.nodes[hub].http)}
    for node in cluster.nodes.values():
        node.stop()
        move(node, known | {place: places[place] for place in (node.address, node.http)})
    cluster.start()
    follows(cluster)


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


def test_the_address_of_a_node_that_is_down_is_not_given_away(cluster: ProcessCluster) -> None:
    """It would get an address at which it never was, and a new node there would replace it."""
    two, three = cluster.nodes[2], cluster.nodes[3]
    follows(cluster)
    for node in (two, three):
        node.stop()
    move(two, {two.address: three.address, three.address: two.address})
    two.start()

    eventually(lambda: "is the address of node 3" in two.log(), "the move is refused")
