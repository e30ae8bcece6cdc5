"""Clients of a cluster that was replaced by another one."""

import asyncio

import holdfast
import pytest
from holdfast import ClientUnusableError
from holdfast._session.cluster_identity import ClusterIdentity
from holdfast.errors import RefusedError
from holdfast.token import Token

from tests.unit.holdfast import scripted_node
from tests.unit.holdfast.scripted_node import ScriptedCluster


def test_a_cluster_is_replaced_when_most_of_its_nodes_are():
    """One node of another cluster may be a wrong address. If most are, the cluster was replaced."""
    identity, token, nodes = ClusterIdentity(), Token("old"), {1: "a:1", 2: "b:1", 3: "c:1"}
    errors = []
    for address in ("a:1", "b:1"):
        with pytest.raises(RefusedError):
            identity.check(token, "new", address)
        errors.append(identity.replacement_error(token, lambda: nodes))
    identity.check(token, "old", "c:1")

    assert errors[0] is None
    assert "make a new client" in errors[1].message
    assert identity.replacement_error(token, lambda: nodes) is None


def test_calls_fail_immediately_if_the_cluster_was_replaced(monkeypatch):
    """The error has cause and remedy. No call waits for its deadline."""

    async def run():
        async with ScriptedCluster(3) as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("k", "v")
            monkeypatch.setattr(scripted_node, "CLUSTER", "rebuilt")
            for node in cluster.nodes:
                await node.stop()
                await node.start()
            for call in (client.get, client.increment):
                with pytest.raises(ClientUnusableError, match=r"'rebuilt' at .*: make a new client"):
                    await call("n", timeout_s=600)

    asyncio.run(run())


@pytest.mark.parametrize(("name", "incarnation"), [("other", 5), ("ours", 9)])
def test_behind_a_tunnel_another_cluster_at_the_addresses_of_the_map_replaces_nothing(name, incarnation):
    """Until the tunnel leads to it too."""
    identity, token, nodes = ClusterIdentity(), Token("ours", incarnation=5), {1: "a:1", 2: "b:1", 3: "c:1"}
    identity.endpoints = ["tunnel:1"]

    def is_replaced_after(address):
        with pytest.raises(RefusedError):
            identity.check(token, name, address, incarnation)
        return identity.is_successor(token, address, nodes) or identity.replacement_error(
            token, lambda: nodes
        )

    assert not any(map(is_replaced_after, nodes.values()))
    assert is_replaced_after("tunnel:1")
