"""Networks in which a client reaches only one address, or one node."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import contextmanager
from unittest.mock import patch

from holdfast_chaos.cluster.links import CLIENTS, between

from tests.virtual.network import Network


def tunnel_to(cluster, number):
    """Makes all addresses of the map black holes, and returns another address of one node."""
    cluster.links.cut(between([CLIENTS], cluster.numbers))
    spec = cluster.nodes[number].spec
    return f"{spec.host}:{spec.port}"


@contextmanager
def load_balancer(cluster, first):
    """As `tunnel_to`, but the address leads to all nodes in turn."""
    cluster.links.cut(between([CLIENTS], cluster.numbers))
    nodes = itertools.cycle([cluster.nodes[first], *cluster.others(first)])
    connect = Network.connect

    def balanced(network, loop, address):
        if address == ("192.0.2.1", 7400):
            spec = next(nodes).spec
            address = spec.host, spec.port
        return connect(network, loop, address)

    with patch.object(Network, "connect", balanced):
        yield "192.0.2.1:7400"


async def cut_off(cluster, number, namespace="default"):
    """Returns a client of another node, once the cluster has noticed."""
    others = [node.number for node in cluster.others(number)]
    cluster.links.cut(between([number], others))
    await asyncio.sleep(5)
    return await cluster.client(namespace, endpoints=tunnel_to(cluster, others[0]))
