"""The tokens of watches and of Devices, and the read levels of Devices.Get."""

from __future__ import annotations

import asyncio
import itertools
from unittest.mock import patch

import pytest
from holdfast._shared.protocol import wire
from holdfast.errors import Reason
from holdfast.keys import position
from holdfast.token import Token
from holdfast.types import Level
from holdfast.v1 import access_pb2, devices_pb2, types_pb2
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast_chaos.cluster.links import between
from holdfast_node.rpc import watch_service

from tests.virtual.devices import SPACE, WITH_DEVICE_PORT, call, device_stubs, fleet
from tests.virtual.scenarios import nodes_of, outside, with_cluster
from tests.virtual.stubs import error_of

pytestmark = pytest.mark.slow


def state_at(token, key, namespace="default"):
    """The group and index that a token demands for a key."""
    at = position(namespace, key)
    (entry,) = [entry for entry in token.entries if entry.start <= at < entry.end]
    return entry.group, entry.index


def watch_prefix(cluster, node, **fields):
    return cluster.stubs(node).watch.WatchPrefix(pb.WatchPrefixRequest(**{"with_token": True} | fields))


async def until_caught_up(watch):
    responses = [await watch.read()]
    while not responses[-1].caught_up:
        responses.append(await watch.read())
    return responses


async def next_events(watch):
    while not (response := await watch.read()).events:
        pass
    return response


def isolate(cluster, node):
    cluster.links.cut(between([node], cluster.nodes.keys() - {node}))


# ---- watches ----


@with_cluster()
async def test_a_watch_gets_the_state_of_its_replica_only_if_it_asks(cluster):
    """The large event leaves apart from the rest of its message."""
    stream = cluster.stubs(await cluster.follower()).watch.Watch()
    await stream.write(pb.WatchRequest(watch=1, start={"or_snapshot": True, "with_token": True}))
    empty = await stream.read()
    await stream.write(pb.WatchRequest(watch=2, start={}))
    assert not (await stream.read()).HasField("token")
    assert empty.caught_up
    assert empty.token.index

    for value in ("small", "large" * 2000):
        (written,) = (await cluster.stubs(1).put("k", value)).header.token.entries
        by_watch = {response.watch: response for response in [await next_events(stream) for _ in range(2)]}

        assert by_watch[1].token == written
        assert not by_watch[2].HasField("token")


@with_cluster(4, splits=["m"])
async def test_the_token_of_a_prefix_covers_its_events_through_a_split_and_a_merge(cluster):
    """At every node, and for a client that replays the history of groups which have ended."""
    watches = [watch_prefix(cluster, node) for node in cluster.nodes]
    for watch in watches:
        point = (await until_caught_up(watch))[-1].point
    written, numbers = {}, itertools.count()

    def check(response):
        assert response.token.cluster_id
        for event in response.events:
            assert state_at(response.token, event.key) >= state_at(written[event.value], event.key)

    async def write_and_check():
        for key in ("a", "g", "z"):
            value = str(next(numbers))
            header = (await cluster.stubs(1).put(key, value)).header
            written[value.encode()] = header.token
            for watch in watches:
                response = await next_events(watch)
                check(response)
                assert len(response.token.entries) == 1, "only the shard of the event"
                assert response.token.incarnation == header.token.incarnation

    await write_and_check()
    await cluster.carry_out("SplitShard", group=(await cluster.shards())[0].group, key=b"d")
    await write_and_check()
    left, right, _ = await cluster.shards()
    await cluster.carry_out("MergeShards", group=left.group, other=right.group)
    await write_and_check()

    replayed = await until_caught_up(watch_prefix(cluster, 2, point=point))
    assert sum(len(response.events) for response in replayed) == len(written)
    for response in replayed:
        check(response)


@with_cluster(4, splits=["m"])
async def test_caught_up_after_an_empty_snapshot_covers_the_deletions_in_all_shards(cluster):
    client, deleted = await cluster.client(), {}
    for key in (b"a", b"z"):
        await client.put(key, b"1")
        response = await cluster.stubs(1).cache.Delete(pb.DeleteRequest(key={"key": key}))
        deleted[key] = state_at(response.header.token, key)

    for node in cluster.nodes:
        everything = await until_caught_up(watch_prefix(cluster, node, or_snapshot=True))
        *_, one_shard = await until_caught_up(watch_prefix(cluster, node, prefix=b"z", or_snapshot=True))
        unasked = await until_caught_up(watch_prefix(cluster, node, or_snapshot=True, with_token=False))

        assert all(response.token.cluster_id for response in everything)
        assert all(state_at(everything[-1].token, key) >= state for key, state in deleted.items())
        assert len(one_shard.token.entries) == 1
        assert not any(response.HasField("token") for response in unasked)


@with_cluster(splits=["m"])
async def test_a_response_has_no_token_if_a_replica_has_sent_none(cluster):
    with_token = watch_service._Watch.with_token

    def only_in_first_shard(watch, part):
        return part if watch.shard.entry.range.start else with_token(watch, part)

    with patch.object(watch_service._Watch, "with_token", only_in_first_shard):
        watch = watch_prefix(cluster, 1)
        assert not (await until_caught_up(watch))[-1].HasField("token")
        for key, has_token in (("a", True), ("z", False)):
            await cluster.stubs(1).put(key, "1")
            assert (await next_events(watch)).HasField("token") is has_token


@with_cluster()
async def test_a_replica_that_has_missed_a_split_serves_no_scan_into_the_newer_half(cluster):
    behind = await cluster.follower()
    stubs = cluster.stubs(await cluster.leader())
    await stubs.put("z", "old")
    await cluster.verify()
    isolate(cluster, behind)
    token = (await stubs.put("z", "new")).header.token
    token.entries[0].start = position("default", b"m")  # as after a split at this key
    token.entries[0].group += 2

    scan = pb.ScanRequest(scan={"level": Level.SESSION}, token=token)
    before_it = pb.ScanRequest(scan={"level": Level.SESSION, "range": {"end": b"m"}}, token=token)

    assert (await error_of(cluster.stubs(behind).cache.Scan(scan, timeout=1))).reason
    assert not (await cluster.stubs(behind).cache.Scan(before_it)).page.items


# ---- devices ----


TOO_OLD = (Reason.NO_QUORUM, Reason.LAGGING)


def desired(response):
    return response.document.desired.json


@with_cluster(4, settings=WITH_DEVICE_PORT)
async def test_a_session_get_of_a_device_is_never_older_than_a_token_of_any_method(cluster):
    """The replica that is cut off still serves what it has."""
    await fleet(cluster)
    (shard,) = await cluster.shards(SPACE)
    leader = await cluster.leader(shard.group)
    behind = min(set(nodes_of(shard)) - {leader})
    stubs = dict(zip(cluster.nodes, device_stubs(cluster), strict=True))
    far, stale = stubs[outside(shard)], stubs[behind]
    old = await call(far, "Update", "lamp", desired='{"a":1}', with_token=True)
    await call(far, "Update", "gone", desired='{"a":1}')
    await cluster.verify()
    watch = call(stubs[leader], "Watch", "lamp", with_token=True)
    await watch.read()
    isolate(cluster, behind)

    change = {"desired": '{"a":2}', "with_token": True}
    responses = [
        await call(far, "Update", "lamp", request_id="x", **change),
        await call(far, "Update", "lamp", request_id="x", **change),
        await call(stubs[leader], "Update", "lamp", **change),
        await call(far, "Get", "lamp", with_token=True),
        await watch.read(),
        await call(far, "Delete", "gone", with_token=True),
        await call(far, "Delete", "gone", with_token=True),
    ]

    assert responses[1].repeated
    assert desired(await call(stale, "Get", "lamp", level=Level.SESSION, token=old.token)) == '{"a":1}'
    for response in responses:
        session = {"level": Level.SESSION, "token": response.token}
        assert wire.token_from_bytes(response.token).entries
        assert desired(await call(far, "Get", "lamp", **session)) == '{"a":2}'
        assert (await error_of(call(stale, "Get", "lamp", **session))).reason in TOO_OLD


@with_cluster()
async def test_a_minority_serves_a_device_at_the_levels_that_allow_it(cluster):
    await fleet(cluster)
    (shard,) = await cluster.shards(SPACE)
    alone = cluster.others(await cluster.leader(shard.group))[0].number
    stub = cluster.stubs(alone).devices
    await call(stub, "Update", "lamp", desired='{"a":1}')
    await call(stub, "Update", "lamp", connection={"run": 1, "number": 1, "connected": True})
    strong = await call(stub, "Get", "lamp")
    nothing_seen = types_pb2.Token(cluster_id=(await cluster.stubs(1).get("k")).header.token.cluster_id)
    await cluster.verify()
    isolate(cluster, alone)
    await asyncio.sleep(5)

    for served in (
        {"level": Level.ANY},
        {"level": Level.BOUNDED, "bound_ms": 60_000},
        {"level": Level.SESSION, "token": nothing_seen.SerializeToString()},
    ):
        assert await call(stub, "Get", "lamp", **served) == strong
        assert not (await call(stub, "Get", "none", **served)).HasField("document")
    for refused in (
        {"level": Level.SESSION},
        {"level": Level.BOUNDED, "bound_ms": 1000},
        {"level": Level.ANY, "fetch": True},
    ):
        assert (await error_of(call(stub, "Get", "lamp", **refused))).reason in TOO_OLD


@with_cluster(1)
async def test_a_get_at_any_level_fixes_the_version_of_a_copy(cluster):
    client, stub = await fleet(cluster), cluster.stubs(1).devices
    await call(stub, "Update", "lamp", desired='{"a":1}')
    await client.put("lamp", (await client.get("lamp")).value)

    first = await call(stub, "Get", "lamp", level=Level.ANY)
    await asyncio.sleep(1)

    assert first.document.version > 1
    assert await call(stub, "Get", "lamp") == first


@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster(1)
async def test_the_token_of_a_device_names_no_key_but_its_own(cluster):
    await cluster.create(SPACE, cuts=[b"other"], eviction="EVICTION_NOEVICT")
    access, right = (
        AccessStub(cluster.stubs(1).channel),
        {"permission": "PERMISSION_DEVICE", "namespace": SPACE},
    )
    await access.SetRole(access_pb2.SetRoleRequest(name="devices", create=True, grant=[right]))
    await access.SetUser(access_pb2.SetUserRequest(name="lamp", create=True, grant=["devices"]))
    secret = (await access.CreateToken(access_pb2.CreateTokenRequest(user="lamp", never_expires=True))).secret
    await access.EnableAccess(access_pb2.EnableAccessRequest())
    stub, metadata = cluster.stubs(1).devices, [("authorization", f"Bearer {secret}")]
    asked = {"namespace": SPACE, "device": "lamp", "with_token": True}

    for response in (
        await stub.Get(devices_pb2.DevicesGetRequest(**asked), metadata=metadata),
        await stub.Watch(devices_pb2.DevicesWatchRequest(**asked), metadata=metadata).read(),
    ):
        (entry,) = wire.token_from_bytes(response.token).entries
        assert (entry.start, entry.end) == (position(SPACE, b"lamp"), position(SPACE, b"lamp\0"))


BAD_GETS = [
    ({"level": 5}, Reason.INVALID, "level"),
    ({"level": Level.BOUNDED}, Reason.INVALID, "bound_ms"),
    ({"bound_ms": 5}, Reason.INVALID, "bound_ms"),
    ({"level": Level.SESSION, "token": b"\xff"}, Reason.BAD_TOKEN, "token"),
    ({"level": Level.SESSION, "token": wire.token_bytes(Token("other"))}, Reason.BAD_TOKEN, "token"),
]


@pytest.mark.parametrize("fetch", [False, True])
@with_cluster(1)
async def test_a_bad_level_or_token_of_a_device_is_refused(cluster, fetch):
    await fleet(cluster)
    for fields, reason, field in BAD_GETS:
        request = devices_pb2.DevicesGetRequest(namespace=SPACE, device="lamp", fetch=fetch, **fields)

        problem = await error_of(cluster.stubs(1).devices.Get(request))

        assert (problem.reason, problem.field) == (reason, field)
