"""The SDK sends the calls of a device on its streams."""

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


@with_cluster(1)
async def test_the_calls_of_one_device_need_no_unary_call(cluster):
    """The near cache must not take the get of a device for the get of its key."""
    client = await fleet(cluster, near_cache=holdfast.NearCache(prefixes=["lamp"]))
    devices = client.devices

    with patch.object(unary, "call", wraps=unary.call) as unary_call:
        assert (await devices.update("lamp", {"a": 1})).created
        for how in ({}, {"level": Level.SESSION}, {"bound_ms": 500}, {"fetch": True}):
            assert await devices.get_desired("lamp", **how) == {"a": 1}
        assert (await devices.sync("lamp", reported={"a": 0})).patch == {"a": 1}
        assert await devices.delete("lamp")
        assert await devices.get("lamp") is None

    unary_call.assert_not_called()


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
