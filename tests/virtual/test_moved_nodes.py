"""Nodes that restart with their data at another address are found by the cluster."""

from __future__ import annotations

import re

import pytest
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.placement import node_messages

from tests.virtual.scenarios import with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


def place_of(cluster, host):
    """The addresses of the node that begins on this host, or free ones."""
    return cluster._spec(host, host)


def tell(node, *, old, new):
    """Replaces the addresses of places in the node's configuration, all in one step."""
    addresses = {}
    for before, after in zip(old, new, strict=True):
        addresses[before.public_address] = after.public_address
        addresses[before.public_http_address] = after.public_http_address
    node.config = re.sub(r'"([^"]*)"', lambda found: f'"{addresses.get(found[1], found[1])}"', node.config)


async def move(cluster, hosts, *, told=None):
    """Stops nodes, and gives them other hosts, by number. told: of whose moves each hears; None: of all."""
    for number in hosts:
        assert await cluster.nodes[number].stop() == 0
    for number, host in hosts.items():
        node = cluster.nodes[number]
        known = sorted(hosts if told is None else {number, *told})
        tell(
            node, old=[place_of(cluster, n) for n in known], new=[place_of(cluster, hosts[n]) for n in known]
        )
        node.spec = place_of(cluster, host)._replace(number=number, folder=node.spec.folder)
        node.address = node.spec.public_address


async def follows(cluster):
    """Starts all nodes, and waits until each is connected to the others and its map has their addresses."""
    addresses = {node.number: node.address for node in cluster.nodes.values()}

    async def are_known():
        for number in cluster.nodes:
            shards = (await cluster.ask("GetMap", at=number)).map.shards
            nodes = (await cluster.ask("ListNodes", at=number)).nodes
            if {replica.node: replica.address for shard in shards for replica in shard.replicas} != addresses:
                return False
            if {node.id: node.address for node in nodes if node.state == pb.Node.STATE_UP} != addresses:
                return False
        return True

    await cluster.start()
    await until(are_known, "all are connected and know all addresses")
    await cluster.verify()


@pytest.mark.parametrize("number", [1, 2, 3])
@with_cluster()
async def test_the_cluster_finds_a_node_at_its_new_address(cluster, number):
    """Only its own configuration has it. Another node that restarts with the old list finds it too."""
    await move(cluster, {number: 9})
    await follows(cluster)

    await cluster.nodes[number % 3 + 1].stop()
    await follows(cluster)


@with_cluster()
async def test_followers_name_a_moved_leader_by_its_new_address(cluster):
    """Their replicas were opened when it had the old one."""
    await move(cluster, {1: 9})
    await follows(cluster)
    await cluster.lead(1)
    await cluster.verify()

    session = await cluster.stubs(2).session()
    (refused,) = await session.ask([session.operation(b"k", put={"value": b"1"})])

    assert refused.error.leader == cluster.nodes[1].address


@pytest.mark.parametrize(
    "hosts",
    [{1: 7, 2: 8, 3: 9}, {1: 2, 2: 3, 3: 9}, {1: 2, 2: 1, 3: 9}],
    ids=["free ones", "each takes the next one's", "exchanged"],
)
@with_cluster()
async def test_all_nodes_can_change_their_addresses_together(cluster, hosts):
    """Addresses in the configuration have priority over those that the last run stored."""
    await move(cluster, hosts)
    await follows(cluster)
    wanted = [(node.address, node.spec.public_http_address) for node in cluster.nodes.values()]

    def is_published():
        known = DataDirectory.peek_metadata(cluster.nodes[1].spec.data)
        nodes = node_messages.decode(known).nodes if known else ()  # its first run may have stored none
        return [(node.address, node.http) for node in nodes] == wanted

    await until(is_published, "the placement group has the new addresses")


@pytest.mark.parametrize("number", [1, 3])
@with_cluster()
async def test_a_peer_port_is_found_by_old_and_new_nodes(cluster, number):
    """Only the node's own configuration has it. A node that joins has one too."""
    moved = cluster.nodes[number]
    await moved.stop()
    moved.config = f"peer_port = 9001\n{moved.config}"
    await follows(cluster)
    cluster._settings = "peer_port = 9002"
    joined = await cluster.join(through=2)

    async def are_connected():
        nodes = (await cluster.ask("ListNodes", at=joined.number)).nodes
        return {node.peer_port for node in nodes if node.state == pb.Node.STATE_UP} == {0, 9001, 9002}

    await until(are_connected, "all are connected")


@pytest.mark.parametrize("hub", [1, 2, 3])
@with_cluster()
async def test_one_correct_address_is_enough(cluster, hub):
    """All nodes have moved. Each configuration has the new addresses of the node itself and of one other."""
    await move(cluster, {1: 7, 2: 8, 3: 9}, told=[hub])
    await follows(cluster)


@with_cluster()
async def test_the_address_of_a_node_that_is_down_is_not_given_away(cluster):
    """It would get an address at which it never was, and a new node there would replace it."""
    await follows(cluster)
    await move(cluster, {2: 3, 3: 2})
    cluster.nodes[2].start()

    await cluster.logs(2, "is the address of node 3")
