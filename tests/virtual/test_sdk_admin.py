"""`holdfast.admin`. tests/integration/test_sdk_admin.py has TLS, rights, forks and the blocking client."""

from __future__ import annotations

import asyncio
import dataclasses

import holdfast
import pytest
from holdfast.admin import Limits

from tests.virtual.scenarios import paused, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


@with_cluster()
async def test_every_node_knows_a_namespace_when_its_creation_returns(cluster):
    """So a client can use it at once, whichever node it asks."""
    admin = await cluster.admin_client()
    views = [await cluster.admin_client(endpoints=node.address) for node in cluster.nodes.values()]
    for name in (f"fresh-{number}" for number in range(3)):
        await admin.create_namespace(name)
        assert all(await asyncio.gather(*(view.list_shards(name) for view in views)))
        async with await cluster.client(name) as client:
            await client.put("k", "v")
        await admin.delete_namespace(name)


@with_cluster()
async def test_a_namespace_is_created_changed_and_deleted(cluster):
    """A change keeps the settings that it does not name, and `limits` replaces all limits."""
    admin = await cluster.admin_client()
    made = await admin.create_namespace(
        "shop", eviction="noevict", hashed=True, shards=2, unit_parts=1, limits=Limits(keys=9, watches=2)
    )
    assert (made.eviction, made.hashed, made.shards, made.unit_parts) == ("noevict", True, 2, 1)
    assert (await admin.change_namespace("shop", eviction="lru")).limits == Limits(keys=9, watches=2)
    await admin.change_namespace("shop", limits=Limits(keys=5))

    found = await admin.get_namespace("shop")
    assert (found.eviction, found.limits, found.replicas) == ("lru", Limits(keys=5), 3)
    assert (await admin.change_namespace("shop", limits=Limits())).limits == Limits()
    with pytest.raises(dataclasses.FrozenInstanceError):
        found.name = "other"

    await admin.delete_namespace("shop")
    assert await admin.get_namespace("shop") is None
    with pytest.raises(holdfast.RefusedError, match="UNKNOWN_NAMESPACE"):
        await admin.delete_namespace("shop")
    with pytest.raises(holdfast.RefusedError, match="UNKNOWN_NAMESPACE"):
        await admin.list_shards("missing")


@with_cluster()
async def test_a_second_creation_is_refused_unless_it_is_accepted(cluster):
    """The namespace keeps its settings, so it must have the guarantees that are asked for."""
    admin = await cluster.admin_client()
    await admin.create_namespace("twice", eviction="lfu")

    with pytest.raises(holdfast.InvalidError, match="already exists: pass exist_ok=True"):
        await admin.create_namespace("twice")
    assert (await admin.create_namespace("twice", eviction="lru", exist_ok=True)).eviction == "lfu"
    for asked in ({"eviction": "noevict"}, {"strict_ttl": True}, {"hashed": True}, {"unit_parts": 1}):
        with pytest.raises(holdfast.InvalidError, match="already exists without"):
            await admin.create_namespace("twice", exist_ok=True, **asked)


@with_cluster()
async def test_shards_are_split_merged_and_moved_by_plans(cluster):
    """A plan names the shards that it creates."""
    admin = await cluster.admin_client()

    async def done(starting):
        ended = await admin.wait_for_plan((await starting).id)
        assert (ended.phase, ended.has_ended) == ("done", True)
        return ended

    await admin.create_namespace("shaped", replicas=1, cuts=["t"])
    first, _ = await admin.list_shards("shaped")
    left, right = (await done(admin.split_shard(first.group, at="m"))).targets
    assert [shard.range.start for shard in await admin.list_shards("shaped")] == [b"", b"m", b"t"]

    (merged,) = (await done(admin.merge_shards(left.group, right.group))).targets
    other = next(node.id for node in await admin.list_nodes() if node.id != merged.replicas[0].node)
    move = await done(admin.move_shard(merged.group, [other]))

    moved, _ = await admin.list_shards("shaped")
    assert [replica.node for replica in moved.replicas] == [other]
    assert [plan.kind for plan in await admin.list_plans(include_ended=True)][:3] == [
        "move",
        "merge",
        "split",
    ]
    assert await admin.list_plans() == []
    with pytest.raises(holdfast.InvalidError):
        await admin.get_plan(move.id + 1000)


@with_cluster()
async def test_any_node_can_be_made_the_leader(cluster):
    """The client follows the node that names the present one."""
    admin = await cluster.admin_client()
    (shard,) = await admin.list_shards("default")

    assert [await admin.transfer_leader(shard.group, node) for node in (1, 2, 3)] == [1, 2, 3]


@with_cluster()
async def test_a_move_to_a_frozen_node_is_cancelled(cluster):
    """The calls pass by that node, although it was the last to answer."""
    admin = await cluster.admin_client()
    await admin.create_namespace("stuck", replicas=1)
    (shard,) = await admin.list_shards("stuck")
    home = shard.replicas[0].node
    frozen = cluster.others(home)[0]
    await admin.transfer_leader((await cluster.admin.placement_group()).group, home)
    await cluster.hear_of(frozen.id)

    own = await cluster.admin_client(endpoints=frozen.address)
    with paused(frozen):
        move = await own.move_shard(shard.group, [frozen.id])
        assert (await own.cancel_plan(move.id)).phase == "cancelled"

    assert [each.group for each in await admin.list_shards("stuck")] == [shard.group]
    with pytest.raises(holdfast.ConditionFailedError, match="cancelled by an administrator"):
        await admin.wait_for_plan(move.id)


@with_cluster()
async def test_work_goes_on_when_the_only_endpoint_is_lost(cluster):
    """The client has learnt the other nodes."""
    admin = await cluster.admin_client(endpoints=cluster.nodes[3].address)
    cluster.nodes[3].kill()

    async def is_down():
        return [node.is_up for node in await admin.list_nodes()] == [True, True, False]

    await until(is_down, "node 3 is listed as down")
    assert await admin.list_plans() == []
