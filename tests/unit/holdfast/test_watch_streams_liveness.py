"""A watch leaves a node that does not answer, although the node owes it nothing."""

import asyncio
import contextlib

import holdfast
import pytest

from tests.unit.holdfast.relay import Relay
from tests.unit.holdfast.scripted_node import ScriptedCluster, ScriptedNode

# Far below what the watches' own stream and gRPC's keepalive take to notice.
SOON_S = 10.0


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast._watch_streams.PROBE_AFTER_S", 0.05)


async def serving(cluster: ScriptedCluster) -> ScriptedNode:
    """Waits for the node that serves a watch."""
    waiting = [asyncio.ensure_future(n.until(lambda n=n: n.watchers)) for n in cluster.nodes]
    await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    for task in waiting:
        task.cancel()
    return next(node for node in cluster.nodes if node.watchers)


def test_a_watch_leaves_a_suspended_node():
    """It answers no ping, and no operation waits for it."""

    async def run():
        async with (
            ScriptedCluster(2) as cluster,
            holdfast.connect(cluster.endpoints) as client,
            client.watch(),
        ):
            frozen = await serving(cluster)
            other = next(node for node in cluster.nodes if node is not frozen)
            frozen.is_mute = True
            async with asyncio.timeout(SOON_S):
                await other.until(lambda: other.watchers)

    asyncio.run(run())


def test_a_watch_leaves_a_node_that_stops_before_its_welcome(monkeypatch):
    """The stream that would ping it is still being opened, on a connection that works."""
    monkeypatch.setattr("holdfast._shared.link.link.PROBED_WELCOME_S", 0.05)
    monkeypatch.setattr("holdfast._shared.link.link.WELCOME_S", 1000)

    async def run():
        async with (
            ScriptedCluster(2) as cluster,
            holdfast.connect(cluster.endpoints) as client,
            client.watch(or_snapshot=True) as watch,
        ):
            await anext(watch)
            frozen = await serving(cluster)
            other = next(node for node in cluster.nodes if node is not frozen)
            frozen.is_mute, frozen.is_busy = True, asyncio.Event()
            if stream := client._backend.streams.by_address.get(frozen.address):
                stream.abandon("the next probe opens another one")
            async with asyncio.timeout(SOON_S):
                await other.until(lambda: other.watchers)

    asyncio.run(run())


def test_a_watch_stays_where_pings_are_answered():
    """However long nothing changes."""

    async def run():
        async with (
            ScriptedCluster(2) as cluster,
            holdfast.connect(cluster.endpoints) as client,
            client.watch(),
        ):
            node = await serving(cluster)
            await node.until(lambda: node.pings > 5)
            return sum(len(node.watch_starts) for node in cluster.nodes)

    assert asyncio.run(run()) == 1


def test_a_watch_survives_a_gateway_that_drops_all_connections():
    """Packets of old connections are lost without an error, and only new connections work."""

    async def run():
        async with ScriptedCluster(3) as cluster, contextlib.AsyncExitStack() as stack:
            relays = [Relay(node.address) for node in cluster.nodes]
            for node, relay in zip(cluster.nodes, relays, strict=True):
                await relay.start()
                stack.push_async_callback(relay.close)
                node.address = relay.address  # what the map names
            client = await stack.enter_async_context(holdfast.connect(cluster.endpoints))
            watch = await stack.enter_async_context(client.watch(or_snapshot=True))
            await anext(watch)
            await anext(watch)
            for relay in relays:
                relay.forget_connections()
            async with holdfast.connect(cluster.endpoints) as other, asyncio.timeout(SOON_S):
                await other.put("k", "1")
                return (await anext(watch)).value

    assert asyncio.run(run()) == b"1"
