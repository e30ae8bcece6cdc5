"""Clients refuse a cluster below the floor. tests/release/test_below_floor.py has real ones."""

from __future__ import annotations

import asyncio

import holdfast
import holdfast.admin
import pytest
from holdfast import Level, MethodNotSupportedError, Outcome
from holdfast._session import session
from holdfast._shared.floor import CURE, LEVEL_MIN

from tests.unit.holdfast.scripted_node import ScriptedCluster, served
from tests.waiting import waiting_until

BELOW = LEVEL_MIN - 1


def test_a_cluster_below_the_floor_is_refused_with_the_cure():
    with served() as cluster:
        (node,) = cluster.nodes
        node.feature_level = BELOW
        with pytest.raises(MethodNotSupportedError) as refused:
            holdfast.connect_blocking(cluster.endpoints)

    assert refused.value.outcome is Outcome.REFUSED
    assert refused.value.message == (
        f"the cluster at {node.address} is too old for this client (feature level {BELOW}): {CURE}"
    )


def test_a_client_that_did_not_wait_sends_nothing_until_the_cluster_is_finalized(monkeypatch):
    monkeypatch.setattr(session, "MISTAKE_PAUSE_S", 0.01)

    async def run():
        async with ScriptedCluster() as cluster:
            (node,) = cluster.nodes
            node.feature_level = BELOW
            async with holdfast.connect(cluster.endpoints, wait=False) as client:
                with pytest.raises(MethodNotSupportedError):
                    await client.put("k", "v")
                with pytest.raises(MethodNotSupportedError):
                    await anext(client.watch(prefix="k"))
                assert (node.frames, node.watch_starts) == ([], [])

                node.feature_level = LEVEL_MIN
                async with waiting_until("the client has connected"):
                    await client._backend._failures.first_connection.wait()
                await client.put("k", "v")

    asyncio.run(run())


def test_a_connected_client_is_refused_if_it_finds_only_nodes_below_the_floor_again():
    """The next call asks again."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            (node,) = cluster.nodes
            node.feature_level = BELOW
            node.cut()
            with pytest.raises(MethodNotSupportedError, match="too old"):
                await client.get("k")

            node.feature_level = LEVEL_MIN
            await client.put("k", "v")

    asyncio.run(run())


def test_a_node_that_has_missed_the_finalization_is_bypassed():
    async def run():
        async with ScriptedCluster(2) as cluster:
            leader, follower = cluster.nodes
            leader.feature_level = BELOW
            async with holdfast.connect(follower.address) as client:
                await client.put("k", "v")
                assert (await client.get("k", level=Level.LINEARIZABLE)).value == b"v"
                assert leader.frames == []

    asyncio.run(run())


def test_the_admin_client_asks_again_after_a_refusal():
    async def run():
        async with ScriptedCluster() as cluster:
            (node,) = cluster.nodes
            async with holdfast.admin.connect(cluster.endpoints) as admin:
                node.feature_level = BELOW
                await node.stop()
                await node.start()
                with pytest.raises(MethodNotSupportedError, match="too old"):
                    await admin.list_shards()

                node.feature_level = LEVEL_MIN
                assert await admin.list_shards()

    asyncio.run(run())
