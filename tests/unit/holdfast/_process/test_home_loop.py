"""A client works in one event loop and refuses calls from others."""

import asyncio
import copy

import holdfast
import pytest
from holdfast import ClientUnusableError, InvalidTypeError
from holdfast._process.home_loop import HomeLoop
from holdfast.testing import FakeClient

from tests.unit.holdfast.scripted_node import ScriptedCluster, served

CALLS = {
    "get": lambda c: c.get("k"),
    "put": lambda c: c.put("k", "v"),
    "delete": lambda c: c.delete("k"),
    "compare_and_set": lambda c: c.compare_and_set("k", 0, "v"),
    "increment": lambda c: c.increment("n"),
    "touch": lambda c: c.touch("k", ttl=1),
    "get_many": lambda c: c.get_many(["k"]),
    "put_many": lambda c: c.put_many({"k": "v"}),
    "scan_page": lambda c: c.scan_page(),
    "scan": lambda c: anext(c.scan()),
    "delete_range": lambda c: c.delete_range(all_keys=True),
    "txn": lambda c: c.txn(then=[holdfast.Step.get("k")]),
}


async def watched(client):
    async with client.watch():
        pass


def test_a_call_from_another_event_loop_is_refused():
    """Before anything is sent, so that no error hides an effect."""

    async def refused_elsewhere(client):
        for call in (*CALLS.values(), watched, lambda c: c.aclose()):
            with pytest.raises(ClientUnusableError, match="belongs to another event loop"):
                await call(client)

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            await asyncio.to_thread(asyncio.run, refused_elsewhere(client))
            await client.put("k", "v")
            return sum(len(frame.operations) for frame in cluster.nodes[0].frames)

    assert asyncio.run(run()) == 1


def test_a_client_of_an_ended_loop_explains_the_mistake():
    """`client = asyncio.run(connect())` returns a client that cannot be used."""

    async def make():
        return HomeLoop()

    home = asyncio.run(make())

    async def use():
        home.check()

    with pytest.raises(ClientUnusableError, match="no longer runs: connect in each event loop"):
        asyncio.run(use())
    with pytest.raises(ClientUnusableError, match="no event loop of asyncio runs here"):
        home.check()


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_a_closed_client_explains_the_mistake(call):
    """Closing it again is allowed."""

    async def run():
        client = FakeClient()
        await client.aclose()
        await client.aclose()
        with pytest.raises(ClientUnusableError, match="the client is closed"):
            await call(client)

    asyncio.run(run())


def test_the_fake_can_be_used_in_several_loops():
    """It has no connections, so it may be created outside a loop and used in one after another."""
    client = FakeClient()

    async def use():
        await client.increment("n")

    asyncio.run(use())
    asyncio.run(use())

    async def in_two_at_once():
        await client.increment("n")
        with pytest.raises(ClientUnusableError):
            await asyncio.to_thread(asyncio.run, use())
        return (await client.get("n")).value

    assert asyncio.run(in_two_at_once()) == b"3"


def test_a_client_cannot_be_copied_into_another_process():
    """The error names what to pass on instead."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            for part in (client, client.watch()):
                with pytest.raises(InvalidTypeError, match=r"client\.token"):
                    copy.deepcopy(part)

    asyncio.run(run())
    with served() as cluster, holdfast.connect_blocking(cluster.endpoints) as client:
        for part in (client, client.watch()):
            with pytest.raises(InvalidTypeError, match=r"client\.token"):
                copy.deepcopy(part)
