"""A cluster is created again under its old name, at its old addresses, while its clients keep running."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import holdfast
import pytest
from holdfast import Level, MarkKind, Reason
from holdfast._admin.clients import connected_cluster
from holdfast._shared import system
from holdfast_chaos.cluster import layout
from holdfast_node.feature_levels import LEVEL_MAX

from tests.virtual.cluster import VirtualNode
from tests.virtual.other_clusters import rebuild
from tests.virtual.scenarios import with_cluster
from tests.virtual.stubs import error_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow

EMPTY_SNAPSHOT = [MarkKind.SNAPSHOT_BEGINS, MarkKind.CAUGHT_UP]


async def next_two_kinds(watch):
    return [(await anext(watch)).kind for _ in range(2)]


@with_cluster(1)
async def test_a_client_continues_with_the_new_incarnation(cluster):
    """Its map and token are ahead of the new cluster. Watches start over or end, and skip nothing."""
    await cluster.carry_out("SplitShard", group=2, key=b"m")
    client = await cluster.client()
    await client.put_many({f"a{i}": "old" for i in range(9)})
    async with client.watch(prefix="b", or_snapshot=True) as restarting:
        assert await next_two_kinds(restarting) == EMPTY_SNAPSHOT
        points, token = restarting.points, client.token
        async with client.watch(prefix="b", from_=points) as ending:
            await rebuild(cluster)
            assert not await client.get("a1", level=Level.SESSION)
            with pytest.raises(holdfast.RefusedError) as ended:
                await anext(ending)
        assert ended.value.reason is Reason.COMPACTED
        assert await next_two_kinds(restarting) == EMPTY_SNAPSHOT
        await client.put("b", "new")
        assert (await anext(restarting)).value == b"new"
    with pytest.raises(holdfast.RefusedError, match="created again"):
        client.merge_token(token)


@with_cluster(1)
async def test_a_write_in_flight_is_not_repeated_in_the_new_incarnation(cluster):
    """A restored cluster may contain its effect without recognising it."""
    client = await cluster.client()
    await client.increment("n")
    cluster.nodes[1].pause()
    writing = asyncio.ensure_future(client.increment("n", timeout_s=100))
    with pytest.raises(holdfast.DeadlineError):
        await client.get("n", timeout_s=0.2)  # shares the frame of the write
    await rebuild(cluster)
    with pytest.raises(holdfast.UnknownOutcomeError, match="created again"):
        await writing
    assert not await client.get("n")


@with_cluster(1)
async def test_stubs_get_a_refusal_for_a_token_of_the_old_incarnation(cluster):
    """The new cluster has reached the same index, with other data."""
    token = (await cluster.stubs(1).put("k", "old")).header.token
    await rebuild(cluster)
    await cluster.stubs(1).put("k", "new")

    refusal = await error_of(cluster.stubs(1).get("k", level="LEVEL_SESSION", token=token))

    assert refusal.reason == Reason.BAD_TOKEN
    assert "created again" in refusal.message


@with_cluster(is_started=False)
async def test_a_new_cluster_starts_at_the_highest_level_with_a_majority(cluster):
    """Before that, clients learn what it waits for."""
    cluster.nodes[1].start(init=True)
    await cluster.logs(1, "node.ready")
    with pytest.raises(holdfast.HoldfastError, match="waits for a majority of its first nodes"):
        await (await cluster.client(endpoints=cluster.nodes[1].address, timeout_s=5)).get("k")
    with pytest.raises(holdfast.HoldfastError, match="waits for a majority of its first nodes"):
        await (await cluster.client(timeout_s=5)).get("k")  # the other endpoints refuse the connection

    cluster.nodes[2].start(init=True)
    await until(cluster.nodes[1].is_ready, "a majority")
    assert (await cluster.ask("GetUpgrade")).upgrade.active_level == LEVEL_MAX


@with_cluster(1)
async def test_points_of_two_incarnations_start_a_whole_snapshot(cluster):
    """They were saved while one part of a watch had started over and another had not."""
    client = await cluster.client()
    await client.put("z", "v")
    async with client.watch(prefix="a", or_snapshot=True) as watch:
        assert await next_two_kinds(watch) == EMPTY_SNAPSHOT
    new = watch.points[0]._replace(start=b"", end=b"m")
    old = new._replace(start=b"m", end=b"", incarnation=7)

    async with client.watch(prefix="", from_=[new, old], or_snapshot=True) as watch:
        assert (await anext(watch)).kind is MarkKind.SNAPSHOT_BEGINS
        assert (await anext(watch)).key == b"z"


@with_cluster(1)
async def test_clusters_of_one_name_that_start_in_the_same_millisecond_are_told_apart(cluster):
    """Otherwise one would accept the other's tokens, and could not mirror it."""
    nodes = []
    for number in (8, 9):
        spec = cluster._spec(number, number)
        nodes.append(VirtualNode(cluster.world, spec, layout.initial_config(spec, [spec], (), "")))
        cluster.at_end.callback(nodes[-1].kill)
    with patch.object(system, "wall", return_value=system.wall()):
        for node in nodes:
            node.start(init=True)
            await node.ready()
    clients = [await cluster.client(endpoints=node.address) for node in nodes]

    one, other = [(await connected_cluster(client)).incarnation for client in clients]

    assert one // 1000 == other // 1000
    assert one != other
