"""Splits, merges and moves under a steady load cause no error and lose nothing."""

from __future__ import annotations

import asyncio
import random

import grpc
import holdfast
import pytest
from holdfast._shared import system
from holdfast.types import EventKind, MarkKind
from holdfast_chaos.cluster.admin import RETIRE

from tests.integration.steady_writes import under_way
from tests.virtual.scenarios import nodes_of, with_cluster
from tests.virtual.stubs import failure_of

pytestmark = pytest.mark.slow

WATCHED = 90


@with_cluster()
async def test_a_split_a_merge_and_a_move_cause_no_error(cluster):
    """Steady writes, a counter and a watch continue through all three, and no write is lost."""
    client, joined = await cluster.client(), await cluster.join()
    await cluster.hear_of(joined.id)

    async def put_seen(numbers):
        for number in numbers:
            await client.put(f"seen/{number}", str(number))

    async with (
        under_way(client, per_second=200) as load,
        client.watch(prefix="seen/", or_snapshot=True) as watch,
    ):
        assert [(await anext(watch)).kind for _ in range(2)] == [MarkKind.SNAPSHOT_BEGINS, MarkKind.CAUGHT_UP]
        reader = asyncio.create_task(puts_seen_by(watch))
        await put_seen(range(30))
        (whole,) = await cluster.shards()
        await cluster.carry_out("SplitShard", group=whole.group, key=b"seen/5")
        await put_seen(range(30, 60))
        left, right = await cluster.shards()
        await cluster.carry_out("MergeShards", group=left.group, other=right.group)
        (whole,) = await cluster.shards()
        await cluster.carry_out(
            "MoveShard", group=whole.group, from_node=nodes_of(whole)[0], to_node=joined.id
        )
        await put_seen(range(60, WATCHED))
        watched = await asyncio.wait_for(reader, 20)

    assert [write.error for write in load.all if write.error] == []
    assert await load.problems(client) == []
    assert sorted(watched) == sorted((b"seen/%d" % number, number) for number in range(WATCHED))
    await cluster.verify()


async def puts_seen_by(watch):
    seen = []
    while len(seen) < WATCHED:
        event = await anext(watch)
        if isinstance(event, holdfast.Event) and event.kind is EventKind.PUT:
            seen.append((event.key, int(event.value)))
    return seen


@with_cluster()
async def test_impossible_plans_are_refused_with_the_reason(cluster):
    """A split outside the shard, a merge of shards that are not neighbours, a move to the current nodes."""
    (shard,) = await cluster.shards()
    first, second, _ = nodes_of(shard)
    refused = (
        ("SplitShard", {"group": shard.group, "key": b""}),
        ("SplitShard", {"group": 99, "key": b"m"}),
        ("MergeShards", {"group": shard.group, "other": shard.group}),
        ("MoveShard", {"group": shard.group, "from_node": first, "to_node": second}),
        ("RemoveNode", {"node": first}),
        ("CancelPlan", {"id": 10_000}),
    )
    for method, fields in refused:
        failure = await failure_of(cluster.ask(method, **fields))
        assert failure.details(), "a refusal has a reason"
        assert failure.code() is not grpc.StatusCode.INTERNAL
    assert await cluster.shards() == [shard]


async def start_random_plan(cluster, kind):
    shards = await cluster.shards()
    if kind == "split":
        key = b"w/%05d" % random.randrange(100_000)  # among the keys of the load
        return await cluster.admin.split(next(each for each in shards[::-1] if each.start < key).group, key)
    if kind == "merge":
        at = random.randrange(len(shards) - 1)
        return await cluster.admin.merge(shards[at].group, shards[at + 1].group)
    shard = random.choice(shards)
    (free,) = cluster.nodes.keys() - nodes_of(shard)
    return (await cluster.admin.move(shard.group, random.choice(nodes_of(shard)), free)).id


@pytest.mark.parametrize("kind", ["split", "merge", "move"])
@with_cluster(splits=("w/2", "w/5", "w/8"))
async def test_a_plan_survives_a_crash_of_any_node(cluster, kind):
    """After a kill at a random moment, the plan continues or is cancelled, and no write is lost."""
    if kind == "move":
        await cluster.hear_of((await cluster.join()).id)
    client = await cluster.client()
    async with under_way(client, per_second=100) as load:
        for victim in random.sample(list(cluster.nodes.values()), 3):
            await load.acknowledged_after(system.monotonic(), count=20)
            for node in cluster.nodes:
                await cluster.hear_of(node)
            plan = await start_random_plan(cluster, kind)
            await asyncio.sleep(random.choice((0.0, 0.003, 0.01, 0.03, 0.1)))
            victim.kill()
            await cluster.start()
            await cluster.admin.wait_for_plan(plan)
    assert await load.problems(client) == []
    await cluster.verify()


@with_cluster()
async def test_a_node_that_has_missed_a_new_shard_and_its_split_gets_the_parts(cluster):
    """The map no longer has the shard that the node must create first, to learn of its end."""
    admin = await cluster.admin_client()
    await cluster.hear_of(3)
    cluster.nodes[3].lose_power()
    await cluster.create("new")
    client = await cluster.client("new")
    await client.put("key", "value")
    (whole,) = await admin.list_shards("new")
    plan = await admin.split_shard(whole.group, at="m")
    assert await cluster.admin.wait_for_phase(plan.id, [RETIRE], 30)

    await cluster.start()

    await admin.wait_for_plan(plan.id, timeout_s=10)
    await cluster.verify()
