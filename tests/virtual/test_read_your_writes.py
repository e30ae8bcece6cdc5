"""A SESSION read of the SDK is never older than anything that its client was shown."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import holdfast
import pytest
from holdfast import Level
from holdfast._shared.protocol import wire
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow


async def level_of_read(client, key="k"):
    return (await client.get(key, level=Level.SESSION)).served.level


def reading_at(node):
    return patch("holdfast._session.router.Router.reader_of", return_value=node)


def seen_by(client, other):
    """Whether the token of a client has all that another one has seen."""
    return wire.token_from_bytes(client.token).covers(wire.token_from_bytes(other.token))


@with_cluster()
async def test_an_event_of_a_watch_is_in_the_token_when_it_is_shown(cluster):
    writer, reader = await cluster.client(), await cluster.client()
    async with reader.watch(prefix="k", or_snapshot=True) as watch:
        await anext(watch), await anext(watch)
        await writer.put("k", "v")
        await anext(watch)
        assert seen_by(reader, writer)
        assert await level_of_read(reader) is Level.SESSION


@with_cluster()
async def test_an_event_without_a_token_makes_the_next_read_linearizable(cluster):
    writer, reader = await cluster.client(), await cluster.client()
    await writer.put("k", "v")
    start = wire.watch_start
    with patch.object(wire, "watch_start", lambda *arguments, **_: start(*arguments)):
        async with reader.watch(prefix="k", or_snapshot=True) as watch:
            await anext(watch)
    assert [await level_of_read(reader) for _ in range(2)] == [Level.LINEARIZABLE, Level.SESSION]


@pytest.mark.parametrize("field", ["index", "group"])
@with_cluster()
async def test_a_false_token_costs_one_slow_read_and_is_then_forgotten(cluster, field):
    writer, reader = await cluster.client(), await cluster.client()
    await writer.put("k", "v")
    false = types.Token.FromString(writer.token)
    setattr(false.entries[0], field, 10**9)
    reader.merge_token(false.SerializeToString())
    assert types.Token.FromString(reader.token) == false

    assert await level_of_read(reader) is Level.LINEARIZABLE
    assert getattr(types.Token.FromString(reader.token).entries[0], field) < 10**9
    for _ in range(4):
        assert await level_of_read(reader) is Level.SESSION
        await asyncio.sleep(0.05)


@with_cluster(splits=["g", "p"])
async def test_a_frame_has_only_the_entries_of_the_places_that_it_reads(cluster):
    client = await cluster.client()
    await client.put_many(dict.fromkeys("akz", "v"))
    with patch.object(wire, "frame", side_effect=wire.frame) as frames:
        await client.get("k", level=Level.SESSION)
        assert [item async for item in client.scan(prefix="z", level=Level.SESSION)]

    tokens = [pb.StreamRequest.FromString(wire.frame(*call.args)).token for call in frames.call_args_list]
    assert [[entry.start for entry in token.entries] for token in tokens] == [
        [b"default\0g"],
        [b"default\0p"],
    ]
    assert all(token.cluster_id and token.incarnation for token in tokens)


@pytest.mark.parametrize("way", ["update", "get", "watch", "condition", "list", "import"])
@with_cluster()
async def test_a_replica_that_is_behind_does_not_serve_an_older_device(cluster, way):
    await cluster.create("things", eviction="EVICTION_NOEVICT")
    (shard,) = await cluster.shards("things")
    leader = await cluster.leader(shard.group)
    behind = cluster.others(leader)[0].number
    writer, reader = await cluster.client("things"), await cluster.client("things")
    stranger = await cluster.client("things")
    await writer.devices.update("door", {"n": 1})
    await asyncio.sleep(0.5)
    cluster.links(leader, behind).change(delay_s=0.1)

    await (reader if way == "update" else writer).devices.update("door", {"n": 2})
    if way == "get":
        await reader.devices.get("door")
    elif way == "watch":
        async with reader.devices.watch("door") as watch:
            await anext(watch)
    elif way == "condition":
        with pytest.raises(holdfast.ConditionFailedError):
            await reader.devices.update("door", {"n": 3}, if_version=1)
    elif way == "list":
        assert [each async for each in reader.devices.list()]
    elif way == "import":
        reader.merge_token(writer.token)

    with reading_at(behind):
        assert (await stranger.devices.get("door", level=Level.SESSION)).desired == {"n": 1}
        assert (await reader.devices.get("door", level=Level.SESSION)).desired == {"n": 2}


@pytest.mark.parametrize("what", ["key", "device"])
@with_cluster()
async def test_a_map_from_before_a_namespace_was_created_again_hides_no_entry_of_the_token(cluster, what):
    """By the reader's map the name is in the first shard, and now it is in the second."""
    await cluster.create("things", cuts=[b"m"], eviction="EVICTION_NOEVICT")
    reader = await cluster.client("things")
    await reader.get("a", level=Level.ANY)
    await asyncio.sleep(0.5)
    await cluster.ask("DeleteNamespace", name="things", confirm="things")
    await cluster.create("things", hashed=True, shards=2, eviction="EVICTION_NOEVICT")
    await asyncio.sleep(0.5)
    writer, (_, shard) = await cluster.client("things"), await cluster.shards("things")
    locate = writer._backend.map.locate
    name = next(name for name in "abcdefghijkl" if locate("things", name.encode()).group == shard.group)
    leader = await cluster.leader(shard.group)
    behind = cluster.others(leader)[0].number
    await writer.devices.update(name, {"n": 1})
    await asyncio.sleep(0.5)
    cluster.links(leader, behind).change(delay_s=0.1)

    await writer.devices.update(name, {"n": 2})
    written = await writer.get(name)
    reader.merge_token(writer.token)

    assert reader._backend.map.group(shard.group) is None
    if what == "key":
        with reading_at(behind):
            assert (await reader.get(name, level=Level.SESSION)).revision == written.revision
    else:
        with reading_at(behind):
            assert (await reader.devices.get(name, level=Level.SESSION)).desired == {"n": 2}
