"""Work of several steps never continues in a cluster that has replaced the one in which it began."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext

import holdfast
import pytest
from holdfast import Step
from holdfast._bulk import many
from holdfast._shared.documents import listing
from holdfast.patterns import LeaseLostError, Lock
from holdfast.patterns._locks.claims import Claim, Permits
from holdfast_cli.commands import Options
from holdfast_cli.data.client import open_client

from tests.virtual.other_clusters import OTHER, client_of, rebuild, redirected, second_cluster
from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow


def fails_as_replaced():
    return pytest.raises(holdfast.HoldfastError, match="was replaced")


@pytest.mark.parametrize("first_step", ["renewal", "fenced write", "release"])
@with_cluster(1)
async def test_a_lease_does_not_touch_the_lock_of_the_same_revision_in_a_new_cluster(cluster, first_step):
    """The first step is in progress while the client moves."""
    other, node = await second_cluster(cluster, OTHER), cluster.nodes[1]
    client, theirs = await client_of(cluster), await cluster.client("fleet", endpoints=other.address)
    claim = Claim(client, Permits(b"job", [b"job"], 600_000))
    lease = await claim.acquire(0)
    assert (await theirs.put("job", "theirs", ttl=100)).revision == lease.token
    node.kill()
    await asyncio.sleep(3 if first_step == "renewal" else 0.1)

    with redirected([node], other):
        if first_step == "renewal":
            await asyncio.sleep(5)
            assert not lease.is_held
        if first_step != "release":
            assert not await client.txn([lease.fence], [Step.put("job", "ours")])
        claim.end()
        await claim.wait_released(None)

    found = await theirs.get("job")
    assert (found.value, found.ttl_ms <= 100_000, claim.was_lost) == (b"theirs", True, True)


@with_cluster(1)
async def test_a_holder_is_interrupted_and_can_take_the_lock_again_in_the_new_cluster(cluster):
    other, node = await second_cluster(cluster, OTHER), cluster.nodes[1]
    lock = Lock(await client_of(cluster), "job", ttl=600)
    with redirected([node], other):
        with pytest.raises(LeaseLostError):  # noqa: PT012
            async with lock.hold():
                node.kill()
                await asyncio.sleep(10)
        async with lock.hold() as lease:
            await asyncio.sleep(5)
            assert lease.is_held


@with_cluster(1)
async def test_a_scan_and_a_list_of_devices_fail_unless_they_begin_in_the_new_cluster(cluster, monkeypatch):
    monkeypatch.setattr("holdfast.client.SCAN_LIMIT_MAX", 1)
    monkeypatch.setattr(listing, "PAGE_MAX", 1)
    other, node = await second_cluster(cluster, OTHER), cluster.nodes[1]
    client, idle = await client_of(cluster), await cluster.client("fleet")
    for name in ("door", "lamp"):
        await client.devices.update(name, {"on": True})
    begun = [client.scan(), client.devices.list()]
    for pages in begun:
        await anext(pages)
    node.kill()

    with redirected([node], other):
        assert [item.value async for item in idle.scan()] == [b"theirs"]
        for pages in begun:
            with fails_as_replaced():
                await anext(pages)


@with_cluster(1)
async def test_a_list_of_writes_is_not_split_between_two_clusters(cluster, monkeypatch):
    monkeypatch.setattr(many, "IN_FLIGHT_MAX", 1)
    client = await cluster.client(timeout_s=60)
    keys = [f"k{number}" for number in range(100)]
    writing = asyncio.ensure_future(client.put_many(dict.fromkeys(keys, "v")))
    while not await client.get("k1"):
        pass
    await rebuild(cluster)

    with pytest.raises(holdfast.HoldfastError):
        await writing
    assert not any(await client.get_many(keys))


@with_cluster()
async def test_a_shell_follows_only_between_commands(cluster):
    client = await cluster.client(timeout_s=30)

    def command():
        options = Options(lambda *_, **__: nullcontext(client))
        options.given, options.run_coroutine = {"endpoints": cluster.endpoints}, asyncio.run
        return open_client(options, "default")

    async with command():
        await client.put("first", "v")
        await rebuild(cluster)
        with fails_as_replaced():
            await client.put("second", "v")
    async with command():
        assert not await client.get("second")
