"""Of several hosts that ask for a cordon at once, only those get it that can stop together."""

from __future__ import annotations

import asyncio

import pytest
from holdfast._admin.connection import Connection
from holdfast._shared.hosts import host_of
from holdfast.errors import HoldfastError
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.placement.cluster import PLACEMENT_GROUP
from holdfast_node.status import cordons

from tests.virtual.scenarios import nodes_of, slow_disks, with_cluster
from tests.virtual.stubs import failure_of

pytestmark = pytest.mark.slow

GRANTED = "granted"


async def cordon(cluster, number, timeout_s=10, **fields):
    """Returns GRANTED, or the text of the error."""
    address = cluster.nodes[number].address
    request = pb.CordonHostRequest(**{"host": host_of(address), "cordon_ms": 600_000} | fields)
    async with Connection([address], timeout_s) as admin:
        try:
            await admin.cordon_host(request)
        except HoldfastError as error:
            return error.message
    return GRANTED


async def cordoned(cluster):
    return [node.id for node in (await cluster.ask("ListNodes")).nodes if node.cordoned_until_ms]


async def uncordon_all(cluster):
    for number in cluster.nodes:
        await cluster.ask("SetNode", node=number, cordon_ms=0)


@with_cluster()
async def test_exactly_one_of_three_hosts_wins_and_the_others_are_told_why(cluster):
    for host in (1, 2, 3):
        await cluster.join(host)

    results = await asyncio.gather(*(cordon(cluster, number) for number in (1, 2, 3)))

    winner = results.index(GRANTED) + 1
    assert await cordoned(cluster) == [winner, winner + 3]
    assert sum(f"node {winner} (" in text and "is cordoned" in text for text in results) == 2
    assert await cordon(cluster, winner) == GRANTED, "it can extend its cordon"


@with_cluster()
async def test_hosts_that_share_no_shard_stop_together(cluster):
    await cluster.join()

    assert await asyncio.gather(cordon(cluster, 1), cordon(cluster, 4)) == [GRANTED] * 2


@with_cluster()
async def test_one_host_wins_whenever_the_leader_changes(cluster):
    async def ask_three_times(number):
        return GRANTED in [await cordon(cluster, number) for _ in range(3)]

    for delay_ms in range(0, 24, 2):
        successor = await cluster.leader(PLACEMENT_GROUP) % 3 + 1
        requests = asyncio.gather(*map(ask_three_times, (1, 2, 3)))
        await asyncio.sleep(delay_ms / 1000)
        await cluster.lead(successor, PLACEMENT_GROUP)

        assert sum(await requests) == 1
        await uncordon_all(cluster)


@with_cluster()
async def test_a_node_that_has_just_frozen_prevents_a_cordon_unless_it_is_forced(cluster):
    await cluster.lead(1, PLACEMENT_GROUP)
    cluster.nodes[3].pause()

    assert f"node 3 ({cluster.nodes[3].address}) is not up" in await cordon(cluster, 2)
    assert await cordon(cluster, 2, force=True, dry_run=True) == GRANTED
    assert await cordoned(cluster) == []
    assert await cordon(cluster, 2, force=True) == GRANTED
    assert await cordoned(cluster) == [2]


@with_cluster()
async def test_a_cordon_of_a_draining_node_counts_until_it_expires(cluster):
    await cluster.ask("SetNode", node=3, draining=True, cordon_ms=2000)

    assert "is cordoned" in await cordon(cluster, 1)
    await asyncio.sleep(2)
    assert await cordon(cluster, 1) == GRANTED


@with_cluster()
async def test_a_shard_that_is_moving_needs_a_majority_of_its_new_nodes(cluster):
    for _ in range(2):
        await cluster.hear_of((await cluster.join()).id)
    await cluster.ask("SetPlanning", limits={"copy_bytes_per_s": 65_536})
    client = await cluster.client()
    for number in range(20):
        await client.put(f"k{number}", cluster.world.rng_of(f"value {number}").randbytes(100_000))
    await cluster.ask("MoveShard", group=(await cluster.shards())[0].group, nodes=[1, 4, 5])

    assert await cordon(cluster, 4) == GRANTED
    assert "is cordoned" in await cordon(cluster, 5)
    assert (await cluster.ask("ListPlans")).plans[0].phase == pb.Plan.PHASE_PREPARE


@with_cluster()
async def test_a_cordon_needs_a_known_host_and_a_duration(cluster):
    assert "there is no node at elsewhere" in await cordon(cluster, 1, host="elsewhere")
    assert "must be 1.." in await cordon(cluster, 1, cordon_ms=0)


@with_cluster()
async def test_requests_that_time_out_on_stalled_disks_do_not_block_each_other(cluster):
    """Their entries commit later. If two hosts were left cordoned, neither could ever be granted."""

    async def ask_in_vain(number):
        await asyncio.sleep(number / 2)
        return await cordon(cluster, number, timeout_s=3)

    with slow_disks(*cluster.nodes.values(), seconds=7):
        assert GRANTED not in await asyncio.gather(*map(ask_in_vain, (1, 2, 3)))
    await asyncio.sleep(15)

    assert [await cordon(cluster, number) for number in (1, 2, 3)].count(GRANTED) == 1


@with_cluster()
async def test_a_shard_does_not_shrink_onto_hosts_that_may_stop(cluster):
    for _ in range(2):
        await cluster.hear_of((await cluster.join()).id)
    await cluster.create("wide", replicas=5, cuts=[b"c", b"g", b"p"])
    assert [await cordon(cluster, number) for number in (2, 4)] == [GRANTED] * 2
    admin = await cluster.admin_client()

    with pytest.raises(HoldfastError, match="nodes 2, 4 are cordoned"):
        await admin.move_shard((await cluster.shards("wide"))[0].group, [1, 2, 4])
    await cluster.ask("SetNamespace", name="wide", replicas=3)
    await cluster.ask("SetPlanning", resume=["POLICY_BALANCE"])
    await asyncio.sleep(10)

    for shard in await cluster.shards("wide"):
        assert 2 * len({2, 4}.intersection(nodes_of(shard))) < len(shard.replicas)


@with_cluster()
async def test_an_exclusive_request_takes_over_no_cordon_or_drain(cluster):
    results = await asyncio.gather(*(cordon(cluster, 1, exclusive=True) for _ in range(2)))
    assert results.count(GRANTED) == 1

    await cluster.ask("SetNode", node=1, cordon_ms=0, draining=True)
    assert "already cordoned or draining" in await cordon(cluster, 1, exclusive=True)


@with_cluster()
async def test_a_cordon_by_id_is_refused_like_that_of_a_host_unless_it_is_forced(cluster):
    assert "Warning" not in (await cluster.ask("SetNode", node=1, cordon_ms=600_000)).explanation

    for at, fields in ((1, {}), (2, {"dry_run": True}), (3, {"force": False})):
        request = cluster.ask("SetNode", at=at, node=2, cordon_ms=600_000, weight=7, **fields)
        assert "is cordoned, so it may stop too. Bring" in (await failure_of(request)).details()
    assert await cordoned(cluster) == [1]
    assert 7 not in [node.weight for node in (await cluster.ask("ListNodes")).nodes]

    forced = await cluster.ask("SetNode", node=2, cordon_ms=600_000, weight=7, force=True)
    assert (forced.explanation.count("Warning: without"), forced.node.weight) == (1, 7)
    assert await cordoned(cluster) == [1, 2]


@with_cluster()
async def test_one_of_several_cordons_by_id_or_host_is_granted(cluster):
    by_id = [cluster.ask("SetNode", node=number, cordon_ms=600_000) for number in (1, 2)]

    await asyncio.gather(*by_id, cordon(cluster, 3), return_exceptions=True)

    assert len(await cordoned(cluster)) == 1


@with_cluster()
async def test_a_cordon_with_an_invalid_setting_is_not_stored(cluster):
    failure = await failure_of(cluster.ask("SetNode", node=1, cordon_ms=600_000, weight=1 << 30))

    assert "weight" in failure.details()
    assert await cordoned(cluster) == []


@with_cluster()
async def test_before_its_level_a_cordon_by_id_is_refused_only_for_a_client_that_knows_force(
    cluster, monkeypatch
):
    monkeypatch.setattr(cordons, "SAFE_DEFAULTS_LEVEL", LEVEL_MAX + 1)
    await cluster.ask("SetNode", node=1, cordon_ms=600_000)

    await failure_of(cluster.ask("SetNode", node=2, cordon_ms=600_000, force=False))
    assert "Warning: without" in (await cluster.ask("SetNode", node=2, cordon_ms=600_000)).explanation
