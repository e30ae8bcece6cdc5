"""The SDK sends the calls of a device on its streams, and as unary calls to older nodes."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import holdfast
import pytest
from holdfast import Level
from holdfast._session import unary
from holdfast.v1 import types_pb2

from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow


async def fleet(cluster, **settings) -> holdfast.Client:
    await cluster.create("fleet", eviction="EVICTION_NOEVICT")
    return await cluster.client("fleet", timeout_s=30, **settings)


def make_nodes_older(client: holdfast.Client, *, takes_devices=False) -> None:
    for stream in client._backend.streams.ready():
        stream.takes_devices, stream.writes_devices, stream.feature_level = takes_devices, False, 7
    client._backend.feature_level = 7


@with_cluster(1)
async def test_only_an_older_node_gets_unary_calls(cluster):
    """The near cache must not take the get of a device for the get of its key."""
    client = await fleet(cluster, near_cache=holdfast.NearCache(prefixes=["lamp"]))
    devices = client.devices

    async def unary_methods() -> set[str]:
        with patch.object(unary, "call", wraps=unary.call) as calls:
            assert (await devices.update("lamp", {"a": 1})).created
            for how in ({}, {"level": Level.SESSION}, {"bound_ms": 500}, {"fetch": True}):
                assert await devices.get_desired("lamp", **how) == {"a": 1}
            assert (await devices.sync("lamp", reported={"a": 0})).patch == {"a": 1}
            assert await devices.delete("lamp")
            assert await devices.get("lamp") is None
        return {call.args[1].rpartition("/")[2] for call in calls.call_args_list}

    assert await unary_methods() == set()
    make_nodes_older(client, takes_devices=True)
    assert await unary_methods() == {"Sync"}
    make_nodes_older(client)
    assert await unary_methods() == {"Get", "Update", "Sync", "Delete"}
    with pytest.raises(holdfast.InvalidError, match="feature level 7"):
        await devices.update("lamp", {}, row_version=1)


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("later_updates", [1, 65])
@with_cluster(1)
async def test_a_retry_in_doubt_never_undoes_later_updates(cluster, later_updates, is_older):
    """Below level 8, the request id finds the receipt. Without it, only `waited_ms` stops the retry."""
    client, other = await fleet(cluster), await cluster.client("fleet")
    await other.devices.update("lamp", {"a": "start"})
    await client.devices.get("lamp")
    make_nodes_older(client, takes_devices=True)
    make_nodes_older(other, takes_devices=True)  # so that its updates leave receipts too
    (stream,) = client._backend.streams.ready()
    held = asyncio.get_running_loop().create_future()
    with patch.object(stream, "_settle", held.set_result):
        first = asyncio.create_task(client.devices.update("lamp", {"a": "first"}))
        answers = await held
    for number in range(later_updates):
        await other.devices.update("lamp", {"a": number})
    if is_older:
        make_nodes_older(client)

    lost = answers.results[0].error
    lost.reason, lost.outcome = types_pb2.REASON_STOPPED, types_pb2.OUTCOME_UNKNOWN
    stream._settle(answers)

    if later_updates == 1:
        assert ((await first).changed, (await first).version) == (None, 2)
    else:
        with pytest.raises(holdfast.UnknownOutcomeError, match="no longer knows"):
            await first
    assert await other.devices.get_desired("lamp") == {"a": later_updates - 1}


@with_cluster(1)
async def test_updates_of_a_device_keep_their_order_across_frames(cluster):
    devices = (await fleet(cluster)).devices
    await devices.update("lamp", {"a": "start"})
    with patch("holdfast._session.streams.stream.FRAME_OPERATIONS_MAX", 3):
        done = await asyncio.gather(*(devices.update("lamp", {"a": number}) for number in range(9)))

    assert [each.version for each in done] == list(range(2, 11))


async def with_lost_answer(client, writing, meanwhile):
    """Returns the result of a write whose first answer is lost, and whose retry follows `meanwhile`."""
    (stream,) = client._backend.streams.ready()
    held = asyncio.get_running_loop().create_future()
    with patch.object(stream, "_settle", held.set_result):
        task = asyncio.create_task(writing)
        answers = await held
    await meanwhile()
    lost = answers.results[0].error
    lost.reason, lost.outcome = types_pb2.REASON_STOPPED, types_pb2.OUTCOME_UNKNOWN
    stream._settle(answers)
    return await task


@with_cluster(1)
async def test_a_retry_gets_the_answer_of_its_first_attempt_after_many_updates_and_a_delete(cluster):
    client, other = await fleet(cluster), await cluster.client("fleet")
    await client.devices.update("lamp", {"a": "start"})

    async def replace():
        for number in range(65):
            await other.devices.update("lamp", {"a": number})
        await other.devices.delete("lamp")
        await other.devices.update("lamp", {"b": 1})

    updated = await with_lost_answer(client, client.devices.update("lamp", {"a": "first"}), replace)
    await with_lost_answer(client, client.devices.sync("lamp", reported={"c": 1}), replace)

    assert (updated.version, updated.created, updated.changed is None) == (2, False, False)
    device = await other.devices.get("lamp")
    assert (device.desired, device.reported) == ({"b": 1}, {})


@with_cluster(1)
async def test_a_delete_counts_once_and_only_one_of_two_finds_the_document(cluster):
    client, other = await fleet(cluster), await cluster.client("fleet")
    await client.devices.update("lamp", {"a": 1})

    assert await with_lost_answer(
        client, client.devices.delete("lamp"), lambda: other.devices.update("lamp", {"b": 1})
    )
    assert await other.devices.get_desired("lamp") == {"b": 1}
    assert sorted(await asyncio.gather(client.devices.delete("lamp"), other.devices.delete("lamp"))) == [
        False,
        True,
    ]
