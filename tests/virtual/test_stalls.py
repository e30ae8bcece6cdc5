"""The SDK's calls outlast a stall that is shorter than their timeout."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

import holdfast
import pytest
from holdfast import Level
from holdfast_chaos.cluster.links import CLIENTS, between
from holdfast_node.rollouts.methods import Methods
from holdfast_node.rpc.cache.stream import CacheStream

from tests.virtual.scenarios import paused, with_cluster

pytestmark = pytest.mark.slow

TIMEOUT_S = 60
WAKES_EARLIER_S = 1.5


def frozen_nodes(cluster):
    return paused(*cluster.nodes.values())


@contextmanager
def cut_link(cluster):
    cluster.links.cut(between([CLIENTS], cluster.numbers))
    try:
        yield
    finally:
        cluster.links.heal()


async def first_event(client):
    async with client.watch(prefix="k", or_snapshot=True) as watch:
        return await anext(watch)


@pytest.mark.parametrize("stall_s", [12, pytest.param(40, marks=pytest.mark.slow)])
@pytest.mark.parametrize("stall", [frozen_nodes, cut_link])
@with_cluster()
async def test_calls_of_every_kind_outlast_a_stall(cluster, stall, stall_s):
    await cluster.create("fleet", replicas=3, eviction="EVICTION_NOEVICT")
    client = await cluster.client("fleet", timeout_s=5)
    await client.devices.update("door", {"open": False})
    await client.changes.create("audit")
    await client.rollouts.start("first", {"a": 1}, all_devices=True)
    long = {"timeout_s": TIMEOUT_S}
    with stall(cluster):
        calls = asyncio.gather(
            client.put("k", "v", **long),
            client.increment("n", **long),
            client.get("k", **long),
            client.get("k", level=Level.SESSION, **long),
            client.put_many({"a": "1", "b": "2"}, **long),
            client.devices.update("door", {"open": True}, **long),
            client.devices.get("door", **long),
            client.devices.set_schema({"type": "object"}, **long),
            client.changes.create("second", **long),
            client.changes.take("audit", **long),
            client.rollouts.pause("first", **long),
            client.rollouts.start("second", {"b": 1}, all_devices=True, dry_run=True, **long),
            cluster.client(**long),
            first_event(client),
            return_exceptions=True,
        )
        await asyncio.sleep(stall_s)
    assert not [(at, each) for at, each in enumerate(await calls) if isinstance(each, Exception)]
    assert (await client.increment("n")).value == 2


@with_cluster()
async def test_a_stall_does_not_use_up_the_time_for_which_a_missing_majority_is_retried(cluster):
    """One node wakes a moment before the others."""
    client, follower = await cluster.client(timeout_s=TIMEOUT_S), await cluster.follower()
    await client.put("k", "v")
    with paused(*cluster.others(follower)):
        with paused(cluster.nodes[follower]):
            calls = asyncio.gather(client.get("k"), client.put("k", "v"))
            await asyncio.sleep(12)
        await asyncio.sleep(WAKES_EARLIER_S)
    await calls


@pytest.mark.parametrize(("stall", "stall_s"), [(frozen_nodes, 25), (cut_link, 11)])
@with_cluster(1)
async def test_a_change_without_deduplication_is_sent_once_and_awaited(cluster, stall, stall_s):
    """After a longer cut, the node itself would close the connection."""
    await cluster.create("fleet", replicas=1, eviction="EVICTION_NOEVICT")
    client = await cluster.client("fleet", timeout_s=TIMEOUT_S)
    await client.devices.update("door", {"open": False})
    await client.rollouts.start("first", {"a": 1}, all_devices=True)
    arrived, change = asyncio.Event(), Methods.change

    async def slow_change(*arguments):
        response = await change(*arguments)
        arrived.set()
        await asyncio.sleep(stall_s)
        return response

    with patch.object(Methods, "change", autospec=True, side_effect=slow_change) as changes:
        pausing = asyncio.ensure_future(client.rollouts.pause("first"))
        await arrived.wait()
        with stall(cluster):
            reading = asyncio.ensure_future(client.get("k"))  # gives up its own connection
            await asyncio.sleep(stall_s)
        await asyncio.gather(pausing, reading)
    assert changes.call_count == 1


@with_cluster(1)
async def test_a_new_namespace_is_not_reported_as_missing_during_a_stall(cluster):
    client = await cluster.client("new", timeout_s=TIMEOUT_S)
    await cluster.create("new", replicas=1)
    with frozen_nodes(cluster):
        calls = asyncio.gather(client.put("k", "v"), first_event(client))
        await asyncio.sleep(12)
    await calls


@pytest.mark.parametrize("is_first_connection", [True, False])
@with_cluster(1)
async def test_a_proxy_that_passes_on_no_welcome_is_dialled_again_within_the_default_timeout(
    cluster, is_first_connection
):
    """A proxy for HTTP/2 accepts the connection by itself, even if it has chosen a frozen node."""
    spec, greet = cluster.nodes[1].spec, CacheStream._greet
    cluster.links.cut(between([CLIENTS], cluster.numbers))
    client = await holdfast.connect(f"{spec.host}:{spec.port}", wait=not is_first_connection)
    silences = [None]

    def silent_once(*arguments):
        return silences.pop() if silences else greet(*arguments)

    async with client:
        with patch.object(CacheStream, "_greet", silent_once):
            cluster.world.network.reset(CLIENTS)
            await client.put("k", "v")
    assert not silences
