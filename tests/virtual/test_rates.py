"""Limits on rates and watches, and fair sharing. The unit tests have the times."""

from __future__ import annotations

import asyncio

import grpc
import pytest
from holdfast import Compare, Step
from holdfast.errors import BusyError, Reason
from holdfast.patterns import Lock
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.node.forwarder import FORWARDED_KEY

from tests.virtual.scenarios import with_cluster
from tests.virtual.stubs import error_in, error_of, failure_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow

SPACE = "tenant"
LARGE = "v" * 500_000


async def limited(cluster, **limits):
    """Creates the namespace, and returns a client when all nodes have its limits."""
    await cluster.create(SPACE, eviction="EVICTION_NOEVICT", limits=limits)

    async def are_known():
        return all([f'namespace="{SPACE}"' in await cluster.metrics(number) for number in cluster.nodes])

    await until(are_known, "all nodes have the limits")
    return await cluster.client(SPACE, timeout_s=60)


@with_cluster()
async def test_an_sdk_gets_everything_through_a_limit(cluster):
    """Columns are divided on the way, and what is refused is sent again."""
    client = await limited(cluster, operations_per_s=200)

    await asyncio.gather(*(client.put(f"k{n}", f"{n}") for n in range(200)))
    readings = await asyncio.gather(*(client.get(f"k{n}") for n in range(100)))

    assert [reading.value for reading in readings] == [b"%d" % n for n in range(100)]


@with_cluster()
async def test_a_tenant_at_its_bytes_is_told_the_limit_and_keeps_its_leases(cluster):
    """A value of many minutes' worth passes. After it only renewals and deletes do."""
    client = await limited(cluster, bytes_per_s=1024)
    lease = await client.put("lease", "mine", ttl_ms=60_000)
    await client.put("large", LARGE)

    with pytest.raises(BusyError, match="namespace tenant is at its limit of 1024 bytes a second") as busy:
        await client.put("more", "x")
    assert (busy.value.field, busy.value.retry_after_ms > 60_000) == ("limits.bytes_per_s", True)
    renewal = [Compare.revision("lease", lease.revision)], [Step.touch("lease", ttl_ms=60_000)]
    assert (await client.txn(*renewal)).succeeded
    await client.delete("large")
    assert (await client.txn([], [Step.delete("lease"), Step.delete("more")])).succeeded


@with_cluster()
async def test_unary_calls_count_where_they_arrive_also_their_answers(cluster):
    """Each node has its own debt, although only one of them has carried out the put."""
    await limited(cluster, bytes_per_s=1024)
    await cluster.stubs(1).put("k", LARGE, namespace=SPACE)
    assert (await cluster.stubs(2).get("k", namespace=SPACE)).found

    for number in (1, 2):
        failure = await failure_of(cluster.stubs(number).get("k", namespace=SPACE))
        assert failure.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert error_in(failure).field == "limits.bytes_per_s"
    assert 'limit="bytes_per_s"' in await cluster.metrics(2)


@with_cluster()
async def test_a_client_cannot_claim_that_its_call_is_forwarded(cluster):
    """Only the calls that a node forwards have been charged elsewhere."""
    await limited(cluster, bytes_per_s=1024)
    put = cluster.stubs(1).cache.Put
    request = pb.PutRequest(key={"namespace": SPACE, "key": b"k"}, value_text=LARGE)
    await put(request)

    assert (await error_of(put(request, metadata=[(FORWARDED_KEY, "1")]))).field == "limits.bytes_per_s"


@with_cluster(1)
async def test_deletes_and_renewals_do_not_overtake_a_refused_write_of_their_frame(cluster):
    """Those of other keys are passed on to the shard, also if a refused value contains their key."""
    await limited(cluster, bytes_per_s=1024)
    session = await cluster.stubs(1).session()
    operations = [
        session.operation(b"large", put={"value": LARGE.encode()}),
        session.operation(b"a", put={"value": b"other"}),
        session.operation(b"a", touch={"ttl_ms": 60_000}),
        session.operation(b"a", delete={}),
        session.operation(b"other", delete={}),
    ]

    results = await session.ask(operations, namespace=SPACE)

    assert [each.sequence for each in results if each.error.field == "limits.bytes_per_s"] == [2, 3, 4]


@with_cluster(1)
async def test_a_client_keeps_its_lock_behind_its_own_throttled_flood(cluster):
    """Its stream is hardly read, for longer than the lease lasts."""
    client = await limited(cluster, bytes_per_s=1024)
    async with Lock(client, "mine", ttl=3).hold() as lease:
        flood = [asyncio.create_task(client.put(f"k{n}", bytes(900_000))) for n in range(60)]
        await asyncio.sleep(4)
        assert lease.is_held
        assert not lease._keeper.done()
        for put in flood:
            put.cancel()
        await asyncio.gather(*flood, return_exceptions=True)


@with_cluster()
async def test_a_read_sees_the_writes_of_its_frame_in_an_earlier_piece(cluster):
    """Another namespace is active, so the frame starts in pieces."""
    await limited(cluster, watches=4)
    leader = cluster.stubs(await cluster.leader())
    session = await leader.session()
    write = session.operation(b"k", put={"value": b"new"})
    reads = [session.operation(b"k", get={"level": "LEVEL_ANY"}) for _ in range(400)]
    await leader.get("k", namespace=SPACE)

    _, *results = await session.ask([write, *reads])

    assert {result.value for result in results} == {b"new"}


@with_cluster()
async def test_watches_are_limited_over_all_nodes_but_may_resume(cluster):
    """A prefix watch counts as one. A new watch of the SDK fails, and does not wait in silence."""
    client = await limited(cluster, watches=4)

    async def start(call, **more):
        await call.write(pb.WatchRequest(watch=1, start={"namespace": SPACE, "prefix_text": "a", **more}))
        return await call.read()

    async def is_refused(number):
        call = cluster.stubs(number).watch.Watch()
        response = await start(call)
        call.cancel()
        return response.cancelled.reason == Reason.BUSY

    async def has_room():
        return not await is_refused(1)

    prefix = cluster.stubs(1).watch.WatchPrefix(pb.WatchPrefixRequest(namespace=SPACE))
    await prefix.read()
    calls = {number: cluster.stubs(number).watch.Watch() for number in cluster.nodes}
    responses = [await start(call) for call in calls.values()]
    assert all(response.started for response in responses)

    for number in cluster.nodes:
        await until(lambda number=number: is_refused(number), f"a refusal at node {number}")
    assert (await start(cluster.stubs(2).watch.Watch(), **{"from": responses[0].point})).started
    with pytest.raises(BusyError, match="limit of 4 watches"):
        async with asyncio.timeout(30), client.watch(prefix="a") as changes:
            await anext(changes)

    prefix.cancel()
    calls[2].cancel()
    await until(has_room, "a free place")


@with_cluster()
async def test_a_new_watch_of_a_device_fails_at_the_limit(cluster):
    """It does not wait in silence."""
    client = await limited(cluster, watches=1)
    async with client.devices.watch("a") as first, client.devices.watch("b") as second:
        await anext(first)
        with pytest.raises(BusyError, match="limit of 1 watches"):
            await asyncio.wait_for(anext(second), 20)
