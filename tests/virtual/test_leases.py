"""Reads by a lease. tests/integration/test_leases.py has HTTP, the commands, recovery and upgrades."""

from __future__ import annotations

import asyncio

import holdfast
import pytest
from holdfast_chaos.cluster.layout import FIRST_GROUP
from holdfast_chaos.cluster.links import between

from tests.virtual.scenarios import paused, slow_disks, with_cluster
from tests.virtual.stubs import error_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow

LEASE_READS = 'holdfast_namespace_lease_reads_total{namespace="default"}'


async def lead_by_lease(cluster, number):
    """Returns when the node serves by a lease of its own."""
    await cluster.admin.use_leases()
    await cluster.lead(number)

    async def has_lease():
        header = (await cluster.stubs(number).get("k")).header
        return header.by_lease and header.node == number

    await until(has_lease, f"node {number} has a lease")


async def served_by_leases(client, *keys):
    async def are_all():
        return all(reading.served.by_lease for reading in await client.get_many(keys))

    await until(are_all, f"leases for {keys}")


@with_cluster()
async def test_a_forwarded_call_names_the_lease(cluster):
    """Two of the three nodes have no replica of this namespace."""
    await cluster.create("single", leases=True, replicas=1)
    client = await cluster.client("single")
    await served_by_leases(client, "k")
    holder = (await client.get("k")).served.node

    for number in cluster.nodes:
        header = (await cluster.stubs(number).get("k", namespace="single")).header
        assert (header.node, header.by_lease) == (holder, True)


@with_cluster()
async def test_the_metric_counts_each_read_that_a_lease_has_served(cluster):
    """Also those that share a frame, and no others."""

    async def lease_reads():
        lines = (await cluster.metrics()).splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(LEASE_READS))

    await lead_by_lease(cluster, 1)
    client, keys = await cluster.client(), [f"k{number}" for number in range(20)]
    before = await lease_reads()
    readings = [*await client.get_many(keys), *await client.get_many(keys, level=holdfast.Level.ANY)]

    assert await lease_reads() - before == sum(each.served.by_lease for each in readings) == len(keys)


@with_cluster()
async def test_leases_can_be_switched_off(cluster):
    """Reads then ask a majority again."""
    await lead_by_lease(cluster, 1)
    assert not (await cluster.ask("SetNamespace", name="default", leases=False)).namespace.leases

    await asyncio.sleep(1)
    assert [(await cluster.stubs(1).get("k")).header.by_lease for _ in range(20)] == [False] * 20


@with_cluster()
async def test_a_leader_that_was_frozen_serves_no_old_value(cluster):
    """It is also cut off, so only its clock tells it that the others may have a new leader."""
    client = await cluster.client(endpoints=cluster.nodes[2].address)
    await client.put("k", "old")
    await lead_by_lease(cluster, 1)

    with paused(cluster.nodes[1]):
        cluster.links.cut(between([1], [2, 3]))
        await client.put("k", "new")
        read = asyncio.create_task(cluster.stubs(1).get("k"))
        await asyncio.sleep(0.1)  # the read waits in its socket

    assert await error_of(read)


@with_cluster()
async def test_leases_serve_the_latest_value_after_all_nodes_were_killed_in_turn(cluster):
    """A node that has started again uses leases too."""
    client = await cluster.client()
    for old in cluster.nodes.values():
        await lead_by_lease(cluster, old.number)
        await client.put("k", "old")
        old.kill()
        await client.put("k", "new")
        assert (await client.get("k")).value == b"new"
        await cluster.start()
        await lead_by_lease(cluster, old.number)
        assert (await cluster.stubs(old.number).get("k")).item.value == b"new"


@with_cluster()
async def test_a_new_namespace_and_the_shards_of_its_split_have_leases(cluster):
    """Their replicas are made after the nodes have learned of the setting."""
    await cluster.create("split", leases=True)
    client = await cluster.client("split")
    await served_by_leases(client, "a")
    (shard,) = await cluster.shards("split")

    await cluster.carry_out("SplitShard", group=shard.group, key=b"m")

    await served_by_leases(client, "a", "z")


@with_cluster()
async def test_leases_return_in_a_new_term_after_a_transfer_has_failed(cluster):
    """The follower ignores the request to take over, because its disk lags."""
    await lead_by_lease(cluster, 1)
    with slow_disks(cluster.nodes[2], seconds=1.5):
        await asyncio.sleep(4)
    await error_of(cluster.ask("TransferLeader", at=1, group=FIRST_GROUP, to_node=2, timeout_ms=500))

    await served_by_leases(await cluster.client(), "k")
    assert await cluster.leader() == 1


@with_cluster()
async def test_a_stall_of_all_disks_ends_no_lease_for_good(cluster):
    await lead_by_lease(cluster, 1)
    with slow_disks(*cluster.nodes.values(), seconds=6):
        await asyncio.sleep(7)

    await served_by_leases(await cluster.client(), "k")
