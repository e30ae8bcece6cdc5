"""Streams to nodes that join and leave."""

import asyncio
import socket

import holdfast
import pytest
from holdfast import Level
from holdfast._session import router
from holdfast._session.streams import stream, stream_pool
from holdfast._shared.network import channels

from tests.unit.holdfast.reshaped_cluster import ReshapedCluster


async def until(holds) -> None:
    """Waits for something that the session does by itself."""
    async with asyncio.timeout(5):
        while not holds():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.001)


async def connected(client, nodes: int) -> None:
    """Waits until each node has a stream: a later welcome would bring the map."""
    await client.get("k", level=Level.ANY)
    await until(lambda: len(client._backend.router.ready) == nodes)


def test_the_stream_to_a_departed_node_closes_after_a_while(monkeypatch):
    """Its channel too, once no shard names the node."""
    monkeypatch.setattr(stream_pool, "DEPARTED_GRACE_S", 0.1)

    async def run():
        async with ReshapedCluster(3) as cluster, holdfast.connect(cluster.endpoints) as client:
            await connected(client, 3)
            cluster.move(10, (2, 3), aware=(2, 3))
            await client.put("k", "1")
            before = sorted(client._backend.streams.by_node)
            await until(lambda: not cluster.nodes[0].streams)
            session = client._backend
            await until(lambda: cluster.endpoints[0] not in session.channels.addresses())
            asked = [node.maps_asked for node in cluster.nodes]
            await client.put("k", "2")
            return before, sorted(session.streams.by_node), asked

    assert asyncio.run(run()) == ([1, 2, 3], [2, 3], [0, 0, 0])


def test_a_stream_with_unanswered_calls_stays_open(monkeypatch):
    """A departed node finishes its operations."""
    monkeypatch.setattr(stream_pool, "DEPARTED_GRACE_S", 0.05)

    async def run():
        async with ReshapedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            await connected(client, 2)
            node = cluster.nodes[0]
            node.held = asyncio.Event()
            waiting = asyncio.ensure_future(client.put("a", "1"))
            await node.until(lambda: any(operation.HasField("put") for operation in node.operations))
            cluster.move(10, (2,), aware=(2,))
            client._backend.learn_shards(
                [holdfast._shared.protocol.wire.shard(cluster.shard_message(cluster.groups[0]))]
            )
            await asyncio.sleep(0.2)
            still = len(node.streams)
            node.held.set()
            await waiting
            await until(lambda: not node.streams)
            return still

    assert asyncio.run(run()) == 1


def test_the_last_stream_is_kept(monkeypatch):
    """Even a node without replicas can send the map."""
    monkeypatch.setattr(stream_pool, "DEPARTED_GRACE_S", 0.02)

    async def run():
        async with ReshapedCluster(2) as cluster:
            cluster.groups[0].nodes = (2,)
            cluster.lead(2)
            async with holdfast.connect(cluster.endpoints[:1]) as client:
                await asyncio.sleep(0.1)
                kept = sorted(client._backend.streams.by_node)
                await client.put("k", "1")
                client._backend.streams.close_departed_later()
                await until(lambda: not cluster.nodes[0].streams)
                return kept, sorted(client._backend.streams.by_node)

    assert asyncio.run(run()) == ([1], [2])


def test_a_new_node_at_an_old_address_is_recognised():
    """A call for the old node never gets a stream that has ended."""

    async def run():
        async with ReshapedCluster(2) as cluster, holdfast.connect(cluster.endpoints[1:]) as client:
            session = client._backend
            node = cluster.nodes[0]
            node.number = 7  # a new node took the place
            opened_at = session._loop.time()  # the suspicion lasts only a moment
            stream = session.streams.open(node.address, 1)
            await until(lambda: stream.ready)
            named = sorted(session.streams.by_node)
            stream.abandon("for the test")
            await stream.ended.wait()
            return named, sorted(session.streams.by_node), session.router.is_suspect(1, opened_at)

    assert asyncio.run(run()) == ([2, 7], [2], True)


def test_a_slow_welcome_causes_no_new_connection(monkeypatch):
    """The node has accepted the connection. Starting over would only add load."""
    monkeypatch.setattr("holdfast._shared.link.link.CONNECT_S", 0.2)
    monkeypatch.setattr("holdfast._session.streams.stream.BACKLOG_S", 0.01)
    monkeypatch.setattr(stream_pool, "STAGGER_S", 0.01)

    async def run():
        async with ReshapedCluster(1) as cluster:
            node = cluster.nodes[0]
            node.is_busy = asyncio.Event()
            connecting = asyncio.ensure_future(holdfast.connect(cluster.endpoints)._make)
            await node.until(lambda: node.hellos)
            await asyncio.sleep(0.5)
            node.is_busy.set()
            async with await connecting as client:
                await client.put("k", "1")
            return len(node.hellos)

    assert asyncio.run(run()) == 1


def test_calls_do_not_wait_for_a_slow_welcome(monkeypatch):
    """Another node may lead by now."""
    monkeypatch.setattr("holdfast._session.streams.stream.BACKLOG_S", 0.02)

    async def run():
        async with ReshapedCluster(2) as cluster, holdfast.connect(cluster.endpoints[1:]) as client:
            cluster.nodes[0].is_busy = asyncio.Event()
            cluster.lead(2)  # unknown to the client
            await client.put("k", "1")
            return len(cluster.nodes[0].operations), len(cluster.nodes[1].operations)

    assert asyncio.run(run()) == (0, 1)


@pytest.mark.parametrize("hint", ["new address", "old address"])
def test_a_moved_leader_is_found_while_its_old_address_is_silent(monkeypatch, hint):
    """The hint of a follower is enough: no attempt to connect has to time out."""
    monkeypatch.setattr("holdfast._shared.link.link.CONNECT_S", 600)
    monkeypatch.setattr(stream, "BACKLOG_S", 600)
    monkeypatch.setattr(channels, "TIMEOUTS", channels.TIMEOUTS._replace(connect_s=600))

    async def run(old_address):
        async with ReshapedCluster(2) as cluster:
            moved = cluster.nodes[1]
            new_address, moved.address = moved.address, old_address
            async with holdfast.connect(cluster.endpoints[0], timeout_s=10) as client:
                await client.get("k", level=Level.ANY)  # begins to connect to all replicas
                if hint == "old address":
                    cluster.address = lambda _: old_address
                    client._backend.router.mark_lost(2, 0.0)  # as when it stopped
                moved.address = new_address
                cluster.lead(2)
                await client.put("k", "v")
                return len(moved.operations)

    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert asyncio.run(run(f"127.0.0.1:{silent.getsockname()[1]}")) == 1


def test_a_cluster_that_is_down_is_not_dialled_for_each_retry(monkeypatch):
    """Otherwise every worker of a service spends an eighth of a core on its outage."""
    monkeypatch.setattr(router, "RECONNECT_PAUSE_S", 600.0)

    async def run():
        async with ReshapedCluster(3) as cluster, holdfast.connect(cluster.endpoints) as client:
            await connected(client, 3)
            for node in cluster.nodes:
                await node.stop()
            await asyncio.gather(*(client.get("k", timeout_s=0.5) for _ in range(9)), return_exceptions=True)
            return max(map(client._backend.router.failures_in_a_row, (1, 2, 3)))

    assert asyncio.run(run()) <= 3
