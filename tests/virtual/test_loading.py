"""Cache.Load and Cache.Fill as a bare stub uses them, and the proofs of WatchPrefix."""

from __future__ import annotations

import asyncio

import pytest
from holdfast import NearCache
from holdfast._shared.cached_values import LOADING, RESERVED
from holdfast.errors import Reason
from holdfast.patterns import Cached, cached
from holdfast.v1 import cache_pb2 as pb
from holdfast_chaos.cluster.layout import FIRST_GROUP
from holdfast_chaos.cluster.links import between

from tests.virtual.scenarios import paused, slow_disks, with_cluster
from tests.virtual.stubs import error_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow

State = pb.LoadResponse


def load(cluster, key="k", *, at=1, namespace="", **fields):
    request = pb.LoadRequest(key={"namespace": namespace, "key_text": key}, **fields)
    return cluster.stubs(at).cache.Load(request, timeout=30)


async def fill(cluster, claim, key="k", *, namespace="", ttl_ms=60_000, **fields):
    request = pb.FillRequest(
        key={"namespace": namespace, "key_text": key}, ticket=claim.ticket, ttl_ms=ttl_ms, **fields
    )
    return (await cluster.stubs(2).cache.Fill(request, timeout=30)).stored


@with_cluster()
async def test_one_caller_loads_and_the_others_get_its_value_at_any_node(cluster):
    async def get_or_load(number):
        response = await load(cluster, at=1 + number % 3)
        if response.state == State.STATE_LOAD:
            await asyncio.sleep(1)
            assert await fill(cluster, response, value=LOADING)  # A value may look like a marker.
        return response.value

    assert sorted(await asyncio.gather(*map(get_or_load, range(90)))) == [b"", *[LOADING] * 89]


@with_cluster()
async def test_a_delete_voids_a_ticket_even_if_the_key_is_claimed_again(cluster):
    first = await load(cluster)
    await (await cluster.client()).delete("k")
    second = await load(cluster)
    for result in ({"value": b"old"}, {"renew": True}, {"give_up": True}):
        assert not await fill(cluster, first, **result)
    assert await fill(cluster, second, absent=True)
    assert (await load(cluster)).state == State.STATE_ABSENT


@with_cluster()
async def test_a_claim_lasts_while_it_is_renewed(cluster):
    first = await load(cluster)
    for _ in range(4):
        assert (await load(cluster, wait_ms=2000)).state == State.STATE_WAIT
        assert await fill(cluster, first, renew=True)
    assert (await load(cluster)).state == State.STATE_LOAD
    assert not await fill(cluster, first, value=b"late")


@with_cluster()
async def test_one_load_holds_up_others_for_30_s_but_can_still_store(cluster):
    now, first = asyncio.get_running_loop().time, await load(cluster)
    began = now()
    while (response := await load(cluster, wait_ms=900)).state == State.STATE_WAIT and now() < began + 60:
        assert await fill(cluster, first, renew=True)
    assert 26 < now() - began < 30
    for _ in range(10):
        await asyncio.sleep(1)
        assert await fill(cluster, first, renew=True)
        assert (await load(cluster, wait_ms=0)).state == State.STATE_LOAD
    assert not await fill(cluster, response, give_up=True)
    assert await fill(cluster, first, value=b"slow")
    assert not await fill(cluster, response, value=b"later")


@pytest.mark.parametrize("is_python", [False, True], ids=["a stub waits", "the same process waits"])
@with_cluster()
async def test_a_loader_of_python_holds_up_others_for_30_s(cluster, is_python):
    cache = Cached(await cluster.client(), prefix="k", ttl=600)
    hanging = asyncio.create_task(cache.get_or_set("", asyncio.Event().wait))
    await asyncio.sleep(20)

    async def row():
        return 1

    async with asyncio.timeout(10):
        if is_python:
            assert await cache.get_or_set("", row) == 1
        else:
            assert (await load(cluster)).state == State.STATE_LOAD
    hanging.cancel()


@with_cluster()
async def test_a_caller_waits_for_at_most_two_loads_that_fail(cluster):
    now = asyncio.get_running_loop().time

    async def load_in_vain(number):
        claim = await load(cluster, at=1 + number % 3)
        await asyncio.sleep(1)
        await fill(cluster, claim, give_up=True)

    await load(cluster, "connected")
    began = now()
    await asyncio.gather(*map(load_in_vain, range(10)))
    assert 3 <= now() - began < 5


@with_cluster()
async def test_a_marker_without_a_claim_lasts_no_longer_than_its_caller_asks(cluster):
    first, second = [await load(cluster, without_claim=True, ticket_ms=5000) for _ in range(2)]
    other = await load(cluster, "other", without_claim=True, ticket_ms=5000)
    assert first.ticket == second.ticket
    assert await fill(cluster, first, value=b"1")
    await asyncio.sleep(6)
    assert not (await (await cluster.client()).get("other")).found
    assert not await fill(cluster, other, "other", value=b"1")


@with_cluster()
async def test_a_rate_limit_refuses_no_fill(cluster):
    await cluster.create("slow", limits={"operations_per_s": 2})
    await cluster.verify()
    claim = await load(cluster, namespace="slow")
    gets = [
        cluster.stubs(at).cache.Get(pb.GetRequest(key={"namespace": "slow", "key_text": "k"}))
        for at in (1, 2, 3) * 10
    ]
    rush = asyncio.gather(*gets, return_exceptions=True)
    await asyncio.sleep(0.05)
    assert await fill(cluster, claim, namespace="slow", value=b"1")
    assert any(isinstance(each, Exception) for each in await rush)


@pytest.mark.parametrize(
    "result", [{"give_up": True}, {"value": bytes(2**20 + 1)}], ids=["failed", "too large"]
)
@with_cluster()
async def test_a_load_that_stores_nothing_frees_the_key(cluster, result):
    assert not await fill(cluster, await load(cluster), **result)
    assert (await load(cluster, wait_ms=0)).state == State.STATE_LOAD


@with_cluster()
async def test_a_caller_that_leaves_during_its_claim_holds_nobody_up(cluster):
    await load(cluster, "connected")
    with slow_disks(*cluster.nodes.values(), seconds=0.1):
        leaving = asyncio.create_task(load(cluster))
        await asyncio.sleep(0.05)
        leaving.cancel()
    assert (await load(cluster, wait_ms=1000)).state == State.STATE_LOAD


@with_cluster()
async def test_nobody_waits_for_a_ticket_without_a_claim(cluster):
    kept, overtaken = [await load(cluster, key, without_claim=True) for key in ("k", "other")]
    assert (await load(cluster, "other", wait_ms=0)).state == State.STATE_LOAD
    await asyncio.sleep(10)
    assert await fill(cluster, kept, value=b"1")
    assert not await fill(cluster, overtaken, "other", value=b"1")


@with_cluster()
async def test_a_ticket_does_not_fit_the_same_revision_in_a_recreated_namespace(cluster):
    claims = []
    for is_first in (True, False):
        await cluster.create("shop")
        await cluster.verify()
        claims.append(await load(cluster, namespace="shop"))
        if is_first:
            await cluster.ask("DeleteNamespace", name="shop", confirm="shop")
    assert not await fill(cluster, claims[0], namespace="shop", value=b"old")


@with_cluster()
async def test_mistakes_are_refused_by_name(cluster):
    claim = await load(cluster)
    for field, call in (
        ("ticket", fill(cluster, claim, "another key", value=b"1")),
        ("ticket", fill(cluster, State(ticket="é"), value=b"1")),
        ("result", fill(cluster, claim, absent=False)),
        ("ttl_ms", fill(cluster, claim, value=b"1", ttl_ms=0)),
        ("jitter", fill(cluster, claim, value=b"1", jitter=float("nan"))),
    ):
        assert (await error_of(call)).field == field
    for name in ("entry:", "typed:", "tagged:"):
        await (await cluster.client()).put("k", RESERVED + name.encode())
        refusal = await error_of(load(cluster))
        assert refusal.reason == Reason.WRONG_TYPE
        assert "only the Python SDK reads" in refusal.message
        assert name not in refusal.message  # It is a part of the value.


@pytest.mark.parametrize("is_refused", [False, True])
@with_cluster()
async def test_a_row_is_not_loaded_before_write_behind_has_dealt_with_its_change(cluster, is_refused):
    client = await cluster.client()
    await client.changes.create("rows", stores=True)
    await client.remove("k")
    assert (await load(cluster, wait_ms=0)).state == State.STATE_ROW_IS_BEHIND
    waiting = asyncio.create_task(load(cluster))
    await client.changes.confirm(
        await client.changes.take("rows"), {b"k": "a constraint"} if is_refused else None
    )
    response = await waiting
    assert (response.state, bool(response.ticket)) == (State.STATE_LOAD, not is_refused)
    if not is_refused:
        assert await fill(cluster, response, renew=True)
        assert await fill(cluster, response, value=b"row")
        assert not (await client.changes.take("rows")).changes


@with_cluster()
async def test_a_full_namespace_lets_callers_load_without_storing(cluster):
    await cluster.create("full", eviction="EVICTION_NOEVICT", limits={"keys": 1})
    await (await cluster.client("full")).put("only", "1")
    responses = await asyncio.gather(*(load(cluster, namespace="full") for _ in range(3)))
    assert {(each.state, each.ticket) for each in responses} == {(State.STATE_LOAD, "")}


@with_cluster(1)
async def test_a_session_hears_of_a_rate_limit_before_it_is_refused(cluster):
    await cluster.create("slow", replicas=1, limits={"operations_per_s": 2})
    await cluster.verify()
    stream = cluster.stubs(1).cache.Stream()
    gets = [{"sequence": number, "key": b"k", "get": {}} for number in range(1, 30)]
    await stream.write(
        pb.StreamRequest(hello={"session": bytes(range(16))}, namespace="slow", operations=gets)
    )
    while not (response := await stream.read()).throttled:
        assert not any(result.error.field for answers in response.answers for result in answers.results)


@with_cluster()
async def test_python_waits_out_a_rate_limit_instead_of_bypassing_a_warm_cache(cluster):
    await cluster.create("slow", hashed=True, shards=8, limits={"operations_per_s": 20})
    client, loads = await cluster.client("slow"), []
    await client.put_many({f"row/{number}": "1" for number in range(60)}, ttl=600)

    @cached(client, ttl=600, prefix="row/", key=str)
    async def row(number):
        loads.append(number)

    assert (await asyncio.gather(*map(row, range(60))), loads) == ([1] * 60, [])


@with_cluster()
async def test_two_releases_that_share_a_busy_key_both_hit_and_obey_a_plain_delete(cluster):
    client, rows, loads = await cluster.client(), ["old"], []

    def release(name):
        async def read(number):
            row = rows[-1]
            loads.append(name)
            await asyncio.sleep(0.5)
            return f"{name} {row}"

        return cached(client, ttl=None, prefix="contested/")(read)

    async def use(name):
        for _ in range(20):
            assert await releases[name](1) == f"{name} {rows[-1]}"
            await asyncio.sleep(0.2)

    releases = {name: release(name) for name in "ab"}
    await asyncio.gather(*map(use, "ababab"))
    assert len(loads) <= 4

    rows.append("new")
    loads.clear()
    await client.delete("contested/1")
    await asyncio.gather(*map(use, "ababab"))
    assert sorted(loads) == ["a", "b"]

    await asyncio.sleep(61)
    assert [item.key async for item in client.scan()] == [b"contested/1"]


@with_cluster()
async def test_a_loader_of_python_gets_no_stale_hit(cluster):
    client = await cluster.client(near_cache=NearCache(prefixes=["inner/"]))
    inner, outer = (Cached(client, prefix=prefix, ttl=600, bound_ms=1000) for prefix in ("inner/", "outer/"))
    await inner.set(1, "row")

    async def source():
        return (await inner.fetch(1)).source

    await asyncio.sleep(1)
    await source()
    assert (await source(), await outer.get_or_set(1, source)) == ("memory", "cluster")


@with_cluster(splits=["m"])
async def test_a_proof_never_runs_ahead_of_the_changes(cluster):
    """The watching node is cut off and frozen, and a shard is split, while both shards are written."""
    now, client = asyncio.get_running_loop().time, await cluster.client()
    for shard in await cluster.shards():
        await cluster.lead(1, shard.group)
    acknowledged, received, proofs = {}, set(), [0.0]
    sent_at, call = now(), cluster.stubs(3).watch.WatchPrefix(pb.WatchPrefixRequest(with_proofs=True))
    await call.read()

    async def follow():
        async for response in call:
            received.update(event.key for event in response.events)
            if response.proven_ms:
                proofs.append(sent_at + response.proven_ms / 1000)
                assert {key for key, at in acknowledged.items() if at < proofs[-1]} <= received

    async def write(count=40):
        for _ in range(count):
            key = b"%c%d" % (b"az"[len(acknowledged) % 2], len(acknowledged))
            await client.put(key, "v")
            acknowledged[key] = now()
            await asyncio.sleep(0.02)

    async with asyncio.TaskGroup() as group:
        following = group.create_task(follow())
        await write()
        cluster.links.cut(between({3}, {1, 2}))
        await write(10)
        cluster.links.heal()
        with paused(cluster.nodes[3]):
            await write()
        await asyncio.gather(write(), cluster.admin.split(FIRST_GROUP, b"a5"))
        await until(lambda: proofs[-1] > max(acknowledged.values()), "a proof covers all writes")
        await asyncio.sleep(20)
        assert now() - proofs[-1] < 0.75, "sleeping shards prove their age too"
        following.cancel()
