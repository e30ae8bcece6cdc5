"""Clusters that take the place of the one that a client knows."""

from __future__ import annotations

from contextlib import contextmanager
from unittest.mock import patch

from holdfast_chaos.cluster import layout

from tests.virtual.cluster import VirtualNode
from tests.virtual.network import Network

OURS, OTHER = "chaos", "other"


async def make_fleet(cluster, node):
    admin = await cluster.admin_client(endpoints=node.address)
    await admin.create_namespace("fleet", eviction="noevict")


async def second_cluster(cluster, name):
    """Starts a cluster of one node, which has a later incarnation, and returns that node."""
    spec = cluster._spec(9, 9)
    config = layout.initial_config(spec, [spec], (), "").replace(f'"{OURS}"', f'"{name}"')
    node = VirtualNode(cluster.world, spec, config)
    node.start(init=True)
    cluster.at_end.callback(node.kill)
    await node.ready()
    await make_fleet(cluster, node)
    await (await cluster.client("fleet", endpoints=node.address)).put("whose", "theirs")
    return node


@contextmanager
def redirected(nodes, target):
    """New connections of clients to these nodes lead to the target."""
    addresses, connect = {node.address for node in nodes}, Network.connect

    def redirect(network, loop, address):
        if not loop.party and "{}:{}".format(*address) in addresses:
            address = target.spec.public_host, target.spec.port
        return connect(network, loop, address)

    with patch.object(Network, "connect", redirect):
        yield


async def client_of(cluster, **settings):
    await make_fleet(cluster, cluster.nodes[1])
    client = await cluster.client("fleet", **settings)
    await client.put("whose", "ours")
    return client


async def rebuild(cluster):
    for node in cluster.nodes.values():
        cluster.wipe(node)
    await cluster.start(init=True)
