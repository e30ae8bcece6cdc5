"""A watch gets a current snapshot if some replica has one, and calls no other one complete."""

from __future__ import annotations

import asyncio

import holdfast
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2
from holdfast_chaos.cluster.links import CLIENTS, between

from tests.virtual.one_address import cut_off, load_balancer, tunnel_to
from tests.virtual.scenarios import nodes_of, with_cluster

pytestmark = pytest.mark.slow

NEW = {b"k": b"new"}


async def snapshot_of(client, timeout_s=15):
    values = {}
    async with client.watch(or_snapshot=True) as watch, asyncio.timeout(timeout_s):
        async for item in watch:
            if isinstance(item, holdfast.Event):
                values[item.key] = item.value
            elif item.kind is holdfast.MarkKind.SNAPSHOT_BEGINS:  # also after an interrupted one
                values = {key: value for key, value in values.items() if not item.holds(key)}
            else:
                break
    return values


async def client_of_node_1(cluster, namespace="default"):
    return await cluster.client(namespace, endpoints=cluster.endpoints.split(",")[0])


async def leave_node_1_behind(cluster, for_s=5):
    await cluster.lead(2)
    await cluster.stubs(2).put("k", "old")
    await asyncio.sleep(1)
    cluster.links.cut(between([1], [2, 3]))
    await cluster.stubs(2).put("k", "new")
    await asyncio.sleep(for_s)


# ---- a majority lives ----


@pytest.mark.parametrize("cut_for_s", [0, 1, 5])
@with_cluster()
async def test_the_sdk_takes_no_snapshot_from_a_replica_that_is_cut_off(cluster, cut_for_s):
    client = await client_of_node_1(cluster)
    await leave_node_1_behind(cluster, cut_for_s)

    assert await snapshot_of(client) == NEW


@pytest.mark.parametrize("ago_s", [0, 1, 30])
@with_cluster()
async def test_the_sdk_also_asks_replicas_that_it_has_failed_to_reach(cluster, ago_s):
    client = await client_of_node_1(cluster)
    await leave_node_1_behind(cluster)
    cluster.links.cut(to_majority := between([CLIENTS], [2, 3]))
    with pytest.raises(holdfast.HoldfastError):
        await client.get("k", timeout_s=4)
    cluster.links.restore(to_majority)
    await asyncio.sleep(ago_s)

    assert await snapshot_of(client) == NEW


@with_cluster()
async def test_behind_a_load_balancer_the_sdk_connects_again_for_a_current_snapshot(cluster):
    with load_balancer(cluster, 1) as endpoint:
        client = await cluster.client(endpoints=endpoint)
        await client.put("k", "old")
        await asyncio.sleep(1)
        await (await cut_off(cluster, 1)).put("k", "new")

        assert await snapshot_of(client) == NEW


@pytest.mark.parametrize("behind", range(3))
@with_cluster(4)
async def test_a_node_that_relays_a_watch_takes_no_snapshot_from_a_replica_that_is_cut_off(cluster, behind):
    await cluster.create("far", replicas=3)
    nodes = nodes_of((await cluster.shards("far"))[0])
    (stranger,) = set(cluster.numbers) - set(nodes)
    client = await cluster.client("far", endpoints=tunnel_to(cluster, stranger))
    await client.put("k", "old")
    await asyncio.sleep(1)
    cluster.links.cut(between([nodes[behind]], set(nodes) - {nodes[behind]}))
    await asyncio.sleep(5)
    await client.put("k", "new")

    assert [await snapshot_of(client) for _ in range(6)] == [NEW] * 6


@with_cluster()
async def test_a_refused_snapshot_does_not_cost_a_watch_the_last_place_of_its_namespace(cluster):
    await cluster.create("few", replicas=3, limits={"watches": 1})
    await cluster.lead(2, (await cluster.shards("few"))[0].group)
    await (await cluster.client("few")).put("k", "new")
    await asyncio.sleep(1)
    client = await client_of_node_1(cluster, "few")
    cluster.links.cut(between([1], [2]))

    assert await snapshot_of(client) == NEW


# ---- no majority ----


def break_nodes(cluster, numbers, fault):
    for number in numbers:
        if fault == "killed":
            cluster.nodes[number].kill()
        elif fault == "frozen":
            cluster.nodes[number].pause()
        else:
            cluster.links.cut(between([number], set(cluster.numbers) - {number}))


@pytest.mark.parametrize("fault", ["killed", "frozen", "apart"])
@with_cluster()
async def test_without_a_majority_the_sdk_does_not_catch_up(cluster, fault):
    client = await cluster.client()
    await leave_node_1_behind(cluster)
    break_nodes(cluster, [2, 3], fault)
    await asyncio.sleep(3)

    with pytest.raises(TimeoutError):
        await snapshot_of(client)


@pytest.mark.parametrize("is_relayed", [False, True])
@with_cluster(4)
async def test_a_snapshot_from_an_outage_ends_with_every_acknowledged_write(cluster, is_relayed):
    await cluster.create("far", replicas=3)
    behind, *others = nodes_of((await cluster.shards("far"))[0])
    (stranger,) = set(cluster.numbers) - {behind, *others}
    endpoints = tunnel_to(cluster, stranger) if is_relayed else cluster.endpoints
    client = await cluster.client("far", endpoints=endpoints)
    await client.put_many({"k": "old", "deleted": "old"})
    await asyncio.sleep(1)
    cluster.links.cut(apart := between([behind], others))
    await asyncio.sleep(5)
    await client.put("k", "new")
    await client.delete("deleted")
    for number in others:
        cluster.nodes[number].pause()

    snapshot = asyncio.ensure_future(snapshot_of(client, 90))
    await asyncio.sleep(30)
    assert not snapshot.done()
    cluster.links.restore(apart)
    for number in others:
        cluster.nodes[number].resume()

    assert {key: value for key, value in (await snapshot).items() if value is not None} == NEW


@pytest.mark.parametrize("has_replica", [True, False])
@pytest.mark.parametrize("fault", ["killed", "frozen", "apart"])
@with_cluster(4)
async def test_a_prefix_watch_gets_its_keys_at_any_moment_of_an_outage(cluster, fault, has_replica):
    """Also if the node notices that it is cut off while it looks for a current snapshot."""
    await cluster.create("far", replicas=3)
    last, *others = nodes_of((await cluster.shards("far"))[0])
    (stranger,) = set(cluster.numbers) - {last, *others}
    await (await cluster.client("far")).put("k", "new")
    await asyncio.sleep(1)
    break_nodes(cluster, others, fault)

    async def first_keys(after_s):
        await asyncio.sleep(after_s)
        request = pb.WatchPrefixRequest(namespace="far", or_snapshot=True)
        call = cluster.stubs(last if has_replica else stranger).watch.WatchPrefix(request)
        while not (response := await call.read()).events:
            pass
        call.cancel()
        return [event.key for event in response.events]

    assert await asyncio.gather(*map(first_keys, (0, 0.5, 1, 1.5, 2, 6))) == [[b"k"]] * 6


@with_cluster()
async def test_without_a_majority_a_client_gets_no_snapshot_that_calls_itself_complete(cluster):
    """It does not have to ask for that."""
    await cluster.stubs(1).put("k", "v")
    await asyncio.sleep(1)
    for node in cluster.others(1):
        node.kill()
    await asyncio.sleep(3)

    call = cluster.stubs(1).watch.Watch()
    await call.write(pb.WatchRequest(watch=1, start=pb.WatchStart(range=pb.KeyRange(), or_snapshot=True)))
    response = await call.read()
    call.cancel()
    assert (response.cancelled.reason, response.caught_up) == (types_pb2.REASON_NO_QUORUM, False)
