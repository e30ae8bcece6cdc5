"""Limits on rates and watches, and fair sharing, with real nodes. The unit tests have the times."""

from __future__ import annotations

import asyncio
import contextlib

import grpc
import holdfast
import pytest
from holdfast import Compare, Level, Step
from holdfast._shared.protocol import wire
from holdfast.errors import BusyError, Reason
from holdfast.patterns import Lock
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub, WatchStub
from holdfast_node.node.forwarder import FORWARDED_KEY

from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import command
from tests.one_node import error_of, opened_stream, results_of
from tests.repo.sources import ROOT

pytestmark = pytest.mark.slow

NAMESPACES = {
    "slow": "--max-rate 200",
    "burst": "--max-rate 15",
    "narrow": "--max-bandwidth 1KiB",
    "stubs": "--max-bandwidth 1KiB",
    "header": "--max-bandwidth 1KiB",
    "ordered": "--max-bandwidth 1KiB",
    "locks": "--max-bandwidth 1KiB --noevict",
    "fleet": "--max-watches 1 --noevict",
    "watched": "--max-watches 4",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("rates")) as started:
        for name, options in NAMESPACES.items():
            command(started, f"namespace create {name} {options}")
        for node in started.nodes.values():
            eventually(lambda node=node: 'namespace="watched"' in node.ask("/metrics")[1], "the limits")
        yield started


def run(cluster, namespace, act):
    async def main():
        async with holdfast.connect(cluster.endpoints, timeout_s=60, namespace=namespace) as client:
            await act(client)

    asyncio.run(main())


def test_an_sdk_gets_everything_through_a_limit(cluster):
    """Columns are divided on the way, and what is refused is sent again."""

    async def act(client):
        await asyncio.gather(*(client.put(f"k{n}", f"{n}") for n in range(200)))
        readings = await asyncio.gather(*(client.get(f"k{n}") for n in range(100)))
        assert [reading.value for reading in readings] == [b"%d" % n for n in range(100)]

    run(cluster, "slow", act)


def test_a_stub_with_the_service_config_gets_a_burst_through_a_limit(cluster):
    """Its five attempts would be over after 3 s if all callers were told the same wait."""
    config = (ROOT / "proto/holdfast/v1/service_config.json").read_text()
    target = "ipv4:" + ",".join(node.address for node in cluster.nodes.values())
    with grpc.insecure_channel(target, [("grpc.service_config", config)]) as channel:
        keys = [pb.Key(namespace="burst", key=b"%d" % number) for number in range(80)]
        calls = [CacheStub(channel).Put.future(pb.PutRequest(key=key, value_text="v")) for key in keys]

        assert sorted(call.result().revision for call in calls) == list(range(1, 81))


def test_a_tenant_at_its_bytes_is_told_the_limit_and_keeps_its_leases(cluster):
    """A value of many minutes' worth passes. After it only renewals and deletes do."""

    async def act(client):
        lease = await client.put("lease", "mine", ttl_ms=60_000)
        await client.put("large", bytes(900_000))
        with pytest.raises(
            BusyError, match="namespace narrow is at its limit of 1024 bytes a second"
        ) as busy:
            await client.put("more", "x")
        assert (busy.value.field, busy.value.retry_after_ms > 60_000) == ("limits.bytes_per_s", True)
        renewal = [Compare.revision("lease", lease.revision)], [Step.touch("lease", ttl_ms=60_000)]
        assert (await client.txn(*renewal)).succeeded
        await client.delete("large")
        assert (await client.txn([], [Step.delete("lease"), Step.delete("more")])).succeeded

    run(cluster, "narrow", act)


def test_unary_calls_count_where_they_arrive_also_their_answers(cluster):
    """Each node has its own debt, although only one of them has carried out the put."""
    key = pb.Key(namespace="stubs", key=b"k")
    first, second = (cluster.nodes[number].channel() for number in (1, 2))
    with first, second:
        CacheStub(first).Put(pb.PutRequest(key=key, put=pb.Put(value=bytes(500_000))), timeout=30)
        assert CacheStub(second).Get(pb.GetRequest(key=key), timeout=30).found
        for channel in (first, second):
            with pytest.raises(grpc.RpcError) as refused:
                CacheStub(channel).Get(pb.GetRequest(key=key), timeout=30)
            assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            assert error_of(refused.value).field == "limits.bytes_per_s"
    assert 'limit="bytes_per_s"' in cluster.nodes[2].ask("/metrics")[1]


def test_a_client_cannot_claim_that_its_call_is_forwarded(cluster):
    """Only the calls that a node forwards have been charged elsewhere."""
    request = pb.PutRequest(key=pb.Key(namespace="header", key=b"k"), put=pb.Put(value=bytes(500_000)))
    with cluster.nodes[1].channel() as channel:
        CacheStub(channel).Put(request, timeout=30)
        with pytest.raises(grpc.RpcError) as refused:
            CacheStub(channel).Put(request, timeout=30, metadata=[(FORWARDED_KEY, "1")])
    assert error_of(refused.value).field == "limits.bytes_per_s"


def test_deletes_and_renewals_do_not_overtake_a_refused_write_of_their_frame(cluster):
    """Those of other keys are passed on to the shard, also if a refused value contains their key."""
    kinds = [
        (b"large", {"put": pb.Put(value=bytes(500_000))}),
        (b"a", {"put": pb.Put(value=b"other")}),
        (b"a", {"touch": pb.Touch(ttl_ms=60_000)}),
        (b"a", {"delete": pb.Delete()}),
        (b"other", {"delete": pb.Delete()}),
    ]

    async def act(_):
        address = cluster.nodes[1].address
        async with grpc.aio.insecure_channel(address) as channel, opened_stream(channel) as (call, welcome):
            not_after_ms = max(stamp.stamp_ms for stamp in welcome.stamps) + 60_000
            parts = [
                pb.Operation(sequence=n, key=key, not_after_ms=not_after_ms, **kind)
                for n, (key, kind) in enumerate(kinds, 1)
            ]
            await call.write(pb.StreamRequest(namespace="ordered", operations=parts).SerializeToString())
            results = await results_of(call, len(parts))
        assert [n for n in sorted(results) if results[n].error.field == "limits.bytes_per_s"] == [2, 3, 4]

    run(cluster, "ordered", act)


def test_a_client_keeps_its_lock_behind_its_own_throttled_flood(cluster):
    """Its stream is hardly read, for longer than the lease lasts."""

    async def act(client):
        async with Lock(client, "mine", ttl=3).hold() as lease:
            flood = [asyncio.create_task(client.put(f"k{n}", bytes(900_000))) for n in range(60)]
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(3):
                    await asyncio.shield(lease._keeper)
            assert lease.is_held
            for put in flood:
                put.cancel()
            await asyncio.gather(*flood, return_exceptions=True)

    run(cluster, "locks", act)


def test_a_read_sees_the_writes_of_its_frame_in_an_earlier_piece(cluster):
    """Another namespace is active, so the frame starts in pieces."""
    last, count = b"piece/last", 400

    async def act(client):
        await client.put("led", "1")
        address = cluster.leader().address
        async with grpc.aio.insecure_channel(address) as channel, opened_stream(channel) as (call, welcome):
            not_after = wire.not_after(max(stamp.stamp_ms for stamp in welcome.stamps) + 60_000)
            parts = [wire.operation(1, last, not_after, wire.plain_put(b"new"))]
            parts += [wire.operation(n, last, b"", wire.get(Level.ANY)) for n in range(2, count + 1)]
            await CacheStub(channel).Get(pb.GetRequest(key=pb.Key(namespace="watched", key=b"k")))
            await call.write(wire.frame("default", parts, b"", 1, 60_000))
            results = await results_of(call, count)
        assert {results[n].value for n in range(2, count + 1)} == {b"new"}

    run(cluster, "default", act)


def test_watches_are_limited_over_all_nodes_but_may_resume(cluster):
    """A prefix watch counts as one. A new watch of the SDK fails, and does not wait in silence."""
    with contextlib.ExitStack() as stack:
        stubs = [WatchStub(stack.enter_context(node.channel())) for node in cluster.nodes.values()]

        def watch(stub, **more):
            start = pb.WatchStart(namespace="watched", prefix_text="a", **more)
            call = stub.Watch(iter([pb.WatchRequest(watch=1, start=start)]), timeout=60)
            stack.callback(call.cancel)
            return call, next(call)

        prefix = stubs[0].WatchPrefix(pb.WatchPrefixRequest(namespace="watched"), timeout=60)
        next(prefix)
        opened = [watch(stub) for stub in stubs]
        assert all(response.started for _, response in opened)

        def is_refused(stub=stubs[0]):
            call, response = watch(stub)
            call.cancel()
            return response.cancelled.reason == Reason.BUSY

        eventually(lambda: all(map(is_refused, stubs)), "a refusal at every node")
        assert watch(stubs[1], **{"from": opened[0][1].point})[1].started

        async def act(client):
            with pytest.raises(BusyError, match="limit of 4 watches"):
                async with asyncio.timeout(30), client.watch(prefix="a") as changes:
                    await anext(changes)

        run(cluster, "watched", act)
        prefix.cancel()
        opened[1][0].cancel()
        eventually(lambda: not is_refused(), "a free place")


def test_a_new_watch_of_a_device_fails_at_the_limit(cluster):
    """It does not wait in silence."""

    async def act(client):
        async with client.devices.watch("a") as first, client.devices.watch("b") as second:
            await anext(first)
            with pytest.raises(BusyError, match="limit of 1 watches"):
                await asyncio.wait_for(anext(second), 20)

    run(cluster, "fleet", act)
