"""An operator's merges, drains and old shard ids, on whole nodes."""

from __future__ import annotations

import asyncio

import grpc
import pytest
from holdfast.errors import InvalidError
from holdfast.v1 import backup_pb2, cluster_pb2
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.backup_pb2_grpc import BackupStub

from tests.virtual.scenarios import nodes_of, outside, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


@pytest.mark.extended
@with_cluster(5, within_s=300)
async def test_twenty_scripted_merges_succeed_while_the_planner_runs(cluster):
    """The script lists the shards only once, and never retries."""
    keys = [bytes([letter]) for letter in b"abcdefghijklmnopqrstu"]
    await cluster.create("shop", cuts=keys[1:])
    client, admin = await cluster.client("shop"), await cluster.admin_client()
    for key in keys:
        await client.put(key, key * 1000)
    first, *others = await admin.list_shards("shop")
    await cluster.ask("SetPlanning", resume=pb.Planning.Policy.values()[1:])

    for shard in others:
        await admin.wait_for_plan((await admin.merge_shards(first.group, shard.group)).id)

    assert [(shard.start, shard.end) for shard in await cluster.shards("shop")] == [(b"", b"")]
    assert [(await client.get(key)).value for key in keys] == [key * 1000 for key in keys]
    reasons = [plan.reason for plan in await admin.list_plans(include_ended=True)]
    assert any("to merge it with" in reason for reason in reasons), "no merge needed a move"
    assert any("its share of bytes" in reason for reason in reasons), "the planner did not interfere"


@with_cluster(4, splits=["m"])
async def test_a_queued_merge_outlives_its_caller_and_the_placement_leader(cluster):
    await cluster.hear_of(4)
    left, right = await cluster.shards()
    await cluster.carry_out("MoveShard", group=right.group, nodes=[*nodes_of(left)[:2], outside(left)])
    preview = (await cluster.ask("MergeShards", group=left.group, other=right.group, dry_run=True)).plan
    assert (preview.id, " moves to nodes " in preview.progress) == (0, True)

    plan = (await cluster.ask("MergeShards", group=left.group, other=right.group)).plan
    replicas = await cluster.admin.all_replicas()
    cluster.nodes[next(each.node for each in replicas if each.is_placement and each.is_leader)].kill()
    await asyncio.sleep(5)
    await cluster.start()

    assert (await cluster.admin.wait_for_plan(plan.id)).phase == "done"
    await cluster.verify()
    assert len(await cluster.shards()) == 1


@with_cluster(4)
async def test_a_drain_names_a_cordon_and_old_ids_lead_to_the_new_shards(cluster):
    await cluster.hear_of(4)
    admin, (shard,) = await cluster.admin_client(), await cluster.shards()
    drained, free = nodes_of(shard)[-1], outside(shard)
    await cluster.ask("SetNode", node=free, cordon_ms=600_000)
    answer = await cluster.ask("SetNode", node=drained, draining=True)
    assert f"node {free} is cordoned" in answer.explanation
    await cluster.finds(f"node {free} is cordoned", kind="drain-stuck")

    async def is_drained():
        return drained not in nodes_of((await cluster.shards())[0]) and not await admin.list_plans()

    await cluster.ask("SetNode", node=free, cordon_ms=0)
    await until(is_drained, "the drain")
    (moved,) = await cluster.shards()
    led = await cluster.ask("TransferLeader", at=drained, group=shard.group, to_node=free)
    assert (led.group, led.leader) == (moved.group, free)
    await admin.wait_for_plan((await admin.split_shard(shard.group, at="m")).id)

    halves = [half.group for half in await cluster.shards()]
    assert [each.group for each in await admin.get_successors(shard.group)] == halves
    for call in (admin.transfer_leader(shard.group), admin.move_shard(shard.group, [1, 2, 3])):
        with pytest.raises(InvalidError, match=f"shard {shard.group} is now shards {halves[0]}, {halves[1]}"):
            await call
    backup = BackupStub(cluster.stubs(drained).channel)
    with pytest.raises(grpc.RpcError, match=f"shard {shard.group} is now shards"):
        await backup.ReadShard(backup_pb2.ReadShardRequest(group=shard.group)).read()
    request = cluster_pb2.ListEventsRequest(group=shard.group, kinds=["plan"])
    split, move = (await cluster.stubs(drained).cluster.ListEvents(request)).events
    assert f"as shard {moved.group}:" in move.text
    assert f"into {halves[0]} and {halves[1]}:" in split.text
