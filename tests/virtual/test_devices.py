"""Device documents through stubs and the SDK. With four nodes, each shard has one without a replica."""

from __future__ import annotations

import asyncio
import base64
import json

import grpc
import holdfast
import pytest
from holdfast import Outcome, Reason
from holdfast._shared.documents.store import DELETED_PREFIX
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.devices_pb2_grpc import DevicesStub

from tests.virtual.devices import SPACE, WITH_DEVICE_PORT, call, device_stubs, fleet
from tests.virtual.scenarios import paused, with_cluster
from tests.virtual.stubs import error_of

pytestmark = pytest.mark.slow


@with_cluster(4, settings=WITH_DEVICE_PORT)
async def test_all_nodes_update_and_watch_one_device_through_a_split(cluster):
    """No update is lost, and each watch gets each field once."""
    await fleet(cluster)
    stubs = device_stubs(cluster)
    point = (await call(stubs[0], "Sync", "shared")).point
    watches = [call(stub, "Watch", "shared", since=point) for stub in stubs]
    assert [(await watch.read()).patch for watch in watches] == [""] * 4

    async def update_and_watch(numbers):
        await asyncio.gather(
            *(call(stubs[n % 4], "Update", "shared", desired=f'{{"f{n}":{n}}}') for n in numbers)
        )
        for watch in watches:
            seen = []
            while len(seen) < len(numbers):
                seen += json.loads((await watch.read()).patch).values()
            assert sorted(seen) == list(numbers)

    await update_and_watch(range(8))
    (shard,) = await cluster.shards(SPACE)
    await cluster.carry_out("SplitShard", group=shard.group, place=b"\x80")
    await update_and_watch(range(8, 16))


@pytest.mark.parametrize("is_hashed", [True, False])
@with_cluster(1)
async def test_a_page_that_no_response_has_given_is_refused(cluster, is_hashed):
    """It would leave out the devices before it. Only a caller that sets `until` may begin anywhere."""
    for namespace in ("lamps", "fans"):
        await cluster.create(namespace, hashed=is_hashed, eviction="EVICTION_NOEVICT")
        devices = (await cluster.client(namespace)).devices
        for name in ("a", "b", "c"):
            await devices.update(name, {"on": True})
    stub = DevicesStub(cluster.stubs(1).channel)
    first = await stub.List(pb.DevicesListRequest(namespace="lamps", limit=1))
    of_fans = await stub.List(pb.DevicesListRequest(namespace="fans", limit=1))
    methods = {"List": pb.DevicesListRequest, "Find": pb.DevicesFindRequest, "Count": pb.DevicesCountRequest}

    for method, request in methods.items():
        for page in (b"2", base64.b64decode("1000"), b"page two, please", first.next[:-1], of_fans.next):
            with pytest.raises(grpc.aio.AioRpcError, match="page: is not the `next` of a page"):
                await getattr(stub, method)(request(namespace="lamps", page=page))

    with pytest.raises(grpc.aio.AioRpcError, match="page: is not the `next` of a page of this search"):
        await stub.List(pb.DevicesListRequest(namespace="lamps", labels={"site": "oslo"}, page=first.next))
    with pytest.raises(grpc.aio.AioRpcError, match="page: is not the `next` of a page of this search"):
        await stub.Count(pb.DevicesCountRequest(namespace="lamps", page=first.next))

    rest = await stub.List(pb.DevicesListRequest(namespace="lamps", page=first.next))
    assert sorted(each.device for each in (*first.documents, *rest.documents)) == ["a", "b", "c"]
    assert (await stub.Count(pb.DevicesCountRequest(namespace="lamps", page=b"\0", until=b""))).total == 3


async def displace_receipts(stub, device):
    """Counts `a` up to 69 with request ids. The SDK's updates need none, and so leave no receipts."""
    for number in range(2, 70):
        await call(stub, "Update", device, desired=f'{{"a":{number}}}', request_id=str(number))


@with_cluster(4, settings=WITH_DEVICE_PORT)
async def test_a_repeat_does_not_undo_a_later_update(cluster):
    """At another node it gets the first answer. When its receipt is gone, the outcome is unknown."""
    devices, stubs = (await fleet(cluster)).devices, device_stubs(cluster)
    request = {"desired": '{"a":0}', "request_id": "x", "if_revision": 0}
    first = await call(stubs[0], "Update", "twice", **request)
    for number in range(70):
        await devices.update("twice", {"a": -number})
    again = await call(stubs[1], "Update", "twice", **request)
    assert (again.revision, again.created, again.repeated) == (first.revision, True, True)
    assert await devices.get_desired("twice") == {"a": -69}

    await displace_receipts(stubs[1], "twice")
    with pytest.raises(grpc.RpcError, match="TOO_LATE"):
        await call(stubs[2], "Update", "twice", **request, waited_ms=58_000)
    answer = await call(stubs[3], "Sync", "twice", request_id="mine")
    assert (answer.patch, answer.request_id) == ('{"a":69}', "mine")


def repeat(stub, method, **fields):
    """As the retry policy of a gRPC client sends it."""
    request = getattr(pb, f"Devices{method}Request")(namespace=SPACE, device="lamp", **fields)
    return getattr(stub, method)(request, metadata=[("grpc-previous-rpc-attempts", "1")])


@with_cluster(1, settings=WITH_DEVICE_PORT)
async def test_the_repeat_of_a_retry_policy_is_served_only_if_it_cannot_count_twice(cluster):
    devices, (stub,) = (await fleet(cluster)).devices, device_stubs(cluster)
    update = {"desired": '{"a":0}', "request_id": "x", "first_attempt": True}
    await call(stub, "Update", "lamp", **update)
    await devices.update("lamp", {"a": 1})

    unsafe = [
        await error_of(repeat(stub, "Update", desired='{"a":0}')),
        await error_of(repeat(stub, "Sync", reported='{"a":0}')),
        await error_of(repeat(stub, "Import", overwrite=True)),
        await error_of(repeat(stub, "Delete")),
    ]
    assert [problem.field for problem in unsafe] == [*["request_id"] * 3, "created_ms"]
    assert {(problem.reason, problem.outcome) for problem in unsafe} == {(Reason.INVALID, Outcome.UNKNOWN)}
    assert (await repeat(stub, "Update", **update)).repeated
    assert (await repeat(stub, "Sync")).patch == '{"a":1}'
    failed = await error_of(repeat(stub, "Update", desired="{}", request_id="y", if_revision=99))
    assert (failed.reason, failed.outcome) == (Reason.CONDITION_FAILED, Outcome.UNKNOWN)

    await displace_receipts(stub, "lamp")
    assert (await error_of(repeat(stub, "Update", **update))).reason == Reason.TOO_LATE
    assert await devices.get_desired("lamp") == {"a": 69}
    assert (await repeat(stub, "Delete", created_ms=(await repeat(stub, "Get")).document.created_ms)).deleted


@with_cluster(1, settings=WITH_DEVICE_PORT)
async def test_bad_text_is_refused(cluster):
    """The SDK would not send it."""
    devices, (stub,) = (await fleet(cluster)).devices, device_stubs(cluster)
    for text in ("[]", "null", "{", '{"a":1,"a":2}', '{"a":1e999}', "[" * 9999, " " * 70_000):
        with pytest.raises(grpc.RpcError, match="INVALID: reported"):
            await call(stub, "Sync", "bad", reported=text)
        assert await devices.get("bad") is None


@with_cluster()
async def test_a_watch_leaves_a_frozen_node(cluster):
    """The client of the watch makes no other call that could notice."""
    devices = (await fleet(cluster)).devices
    (shard,) = await cluster.shards(SPACE)
    leader = cluster.nodes[await cluster.leader(shard.group)]
    watching = await cluster.client(SPACE)

    async with watching.devices.watch("frozen") as watch:
        assert (await anext(watch)).missing
        with paused(leader):
            await devices.update("frozen", {"a": 1})
            async with asyncio.timeout(10):  # the keepalive of a channel takes 15 s
                assert (await anext(watch)).patch == {"a": 1}


@with_cluster(1)
async def test_bytes_that_are_put_back_are_a_copy(cluster):
    """The shard has sealed the document with its revision. With a bridge, the version outlasts a deletion."""
    client = await fleet(cluster)
    devices = client.devices
    await devices.update("lamp", {"a": 1})
    point = (await devices.sync("lamp")).point
    assert not await devices.sync("lamp", point)
    saved = (await client.get("lamp")).value
    assert (await devices.update("lamp", {"a": 2}, if_version=1)).version == 2
    await client.put("lamp", saved)
    await client.put(DELETED_PREFIX, b"")  # as a bridge does

    found = await devices.sync("lamp", point)
    assert (found.full, found.patch, found.version > 2) == (True, {"a": 1}, True)
    assert await devices.delete("lamp")
    assert (await devices.sync("lamp")).version == found.version + 1


@with_cluster(4, settings=WITH_DEVICE_PORT)
async def test_a_count_and_a_watch_see_each_device_once_while_shards_change(cluster):
    """Between two pages, shards are split and merged, and a node is lost."""
    client, stubs = await fleet(cluster), device_stubs(cluster)
    devices = client.devices
    names = {f"d{n}": n % 3 for n in range(300)}
    for version in range(3):
        await devices.update("model", reported={"v": f"1.{9 + version}"})
        value = (await client.get("model")).value
        await client.put_many({name: value for name in names if names[name] == version})
    asked = {"namespace": SPACE, "selection": {"prefix": "d", "where": ['reported/v>"1.9"']}}
    found, request = [], pb.DevicesFindRequest(**asked, limit=45)

    async def find_page(stub):
        page = await stub.Find(request)
        found.extend(each.device for each in page.documents)
        request.page = page.next

    async def split():
        (whole,) = await cluster.shards(SPACE)
        await cluster.carry_out("SplitShard", group=whole.group, place=b"\x80")

    async def merge():
        left, right = await cluster.shards(SPACE)
        await cluster.carry_out("MergeShards", group=left.group, other=right.group)

    async def kill():
        cluster.nodes[4].kill()

    async with devices.watch_fleet("model") as watch:
        for number, step in enumerate([split, merge, kill, cluster.start]):
            await find_page(stubs[number % 3])
            await step()
            await devices.sync("model")
            await devices.update("model", {"step": number})
            assert (await anext(watch)).fields == {"desired/step": number}
            counts = await devices.count("d", by="reported/v")
            assert counts.groups == [("1.10", 100), ("1.11", 100), ("1.9", 100)]
    while request.page:
        await find_page(stubs[0])
    assert sorted(found) == sorted(name for name in names if names[name])
    for stub in stubs:
        assert (await stub.Count(pb.DevicesCountRequest(**asked))).total == 200


@with_cluster()
async def test_a_point_resumes_only_the_watch_of_its_own_fleet(cluster):
    """Not that of another prefix, nor that of a namespace which was created again."""
    devices = (await fleet(cluster)).devices

    async def first_change(prefix, point):
        async with devices.watch_fleet(prefix, point) as resumed:
            return await anext(resumed)

    async with devices.watch_fleet("model") as watch:
        await devices.update("model", {"a": 1})
        await anext(watch)
    await devices.delete("model")

    assert (await first_change("model", watch.point)).deleted
    with pytest.raises(holdfast.InvalidError, match="watch of this fleet"):
        await first_change("other", watch.point)
    admin = await cluster.admin_client()
    await admin.delete_namespace(SPACE)
    await admin.create_namespace(SPACE, eviction="noevict")
    with pytest.raises(holdfast.RefusedError, match="list the devices"):
        await first_change("model", watch.point)
