"""`wait=False`: a client that starts without its cluster."""

import asyncio
import contextlib
import copy
import logging
import threading
from concurrent.futures import ThreadPoolExecutor

import holdfast
import pytest
from holdfast import DeadlineError, HoldfastError, NearCache, Reason, RefusedError, WatchPoint
from holdfast._process import fork_guard
from holdfast._process.not_waiting import not_waiting
from holdfast._shared.protocol import wire
from holdfast.token import Token

from tests.sockets import closed_port
from tests.unit.holdfast import scripted_node
from tests.unit.holdfast.scripted_node import ScriptedCluster, served
from tests.waiting import waiting_until

CALLS = {
    "get": lambda client: client.get("k"),
    "near": lambda client: client.get("k", bound_ms=1000),
    "put": lambda client: client.put("k", "v"),
    "get_many": lambda client: client.get_many(["k", "l"]),
    "scan": lambda client: client.scan_page(prefix="k"),
    "delete_range": lambda client: client.delete_range(prefix="x"),
}
UNARY_CALLS = {
    "devices": lambda client: client.devices.get("d"),
    "evicts": lambda client: client._backend.evicts("default", client.timeout_s),
}
WATCHES = {
    "watch": lambda client: anext(client.watch(prefix="k")),
    "devices.watch": lambda client: anext(client.devices.watch("d")),
}


async def failures_of(client, calls):
    return await asyncio.gather(*(call(client) for call in calls.values()), return_exceptions=True)


@contextlib.asynccontextmanager
async def stopped_cluster():
    async with ScriptedCluster() as cluster:
        await cluster.nodes[0].stop()
        yield cluster


def test_calls_without_a_cluster_end_at_their_deadline_and_name_the_cause():
    """Not with UNKNOWN_NAMESPACE, although the client's map has no namespace yet."""
    where = closed_port()

    async def run():
        async with holdfast.connect(where, wait=False, timeout_s=0.2, near_cache=NearCache("k")) as client:
            async with waiting_until("the error names the refused connection"):
                while "refused" not in str((await failures_of(client, CALLS))[0]):
                    pass
            return await failures_of(client, CALLS | UNARY_CALLS)

    for failure in asyncio.run(run()):
        assert failure.reason is Reason.DEADLINE
        assert f"no node of {where} answered within" in str(failure)
        assert "refused" in str(failure)


def test_calls_and_watches_that_wait_are_served_when_the_cluster_comes():
    """Each write is sent once."""

    async def run():
        async with (
            stopped_cluster() as cluster,
            holdfast.connect(
                cluster.endpoints, wait=False, timeout_s=30, near_cache=NearCache("k")
            ) as client,
            client.watch(prefix="k", or_snapshot=True) as watch,
        ):
            waiting = asyncio.ensure_future(failures_of(client, CALLS))
            with pytest.raises(DeadlineError):
                await client.put("late", "v", timeout_s=0.05)
            await cluster.nodes[0].start()
            assert not [result for result in await waiting if isinstance(result, Exception)]
            async for item in watch:
                if isinstance(item, holdfast.Event):
                    break
            await cluster.nodes[0].until(lambda: len(cluster.nodes[0].watch_starts) == 2)  # the near cache's
            return item.key, [put.key for put in cluster.nodes[0].operations if put.HasField("put")]

    assert asyncio.run(run()) == (b"k", [b"k"])


def test_a_watch_that_waits_keeps_its_points():
    """A program that saves them meanwhile does not lose its place."""

    async def run():
        async with (
            holdfast.connect(closed_port(), wait=False) as client,
            client.watch(from_=WatchPoint(2, 7)) as watch,
        ):
            return watch.points

    assert asyncio.run(run()) == (WatchPoint(2, 7),)


def test_closing_ends_what_waits_for_the_cluster():
    """Also watches, which have no deadline."""

    async def run():
        client = await holdfast.connect(closed_port(), wait=False, timeout_s=600)
        waiting = asyncio.ensure_future(failures_of(client, CALLS | UNARY_CALLS | WATCHES))
        with pytest.raises(DeadlineError):
            await client.get("k", timeout_s=0.05)
        await client.aclose()
        return await waiting

    assert {failure.reason for failure in asyncio.run(run())} == {Reason.STOPPED}


def test_a_mistake_reaches_all_calls_is_logged_once_and_can_be_mended(monkeypatch, caplog):
    """Here the endpoints lead to another cluster than the session's."""
    token = wire.token_bytes(Token("elsewhere"))

    async def run():
        async with (
            ScriptedCluster() as cluster,
            holdfast.connect(cluster.endpoints, wait=False, timeout_s=600, session=token) as client,
        ):
            failures = await failures_of(client, CALLS | UNARY_CALLS | WATCHES)
            await cluster.nodes[0].until(lambda: len(cluster.nodes[0].hellos) == 2)
            failures += await failures_of(client, CALLS)
            monkeypatch.setattr(scripted_node, "CLUSTER", "elsewhere")
            await client._backend._failures.first_connection.wait()
            await client.put("k", "v")
            return failures

    assert {failure.reason for failure in asyncio.run(run())} == {Reason.BAD_TOKEN}
    own = [line for line in caplog.records if line.name.startswith("holdfast")]  # the scripted nodes log too
    assert len([line for line in own if line.levelno >= logging.WARNING]) == 1


@pytest.mark.parametrize(
    "wrong",
    [
        {"endpoints": "host"},
        {"namespace": "not a name"},
        {"level": holdfast.Level.BOUNDED},
        {"timeout_s": 0},
        {"session": b"\xff"},
        {"name": 1},
        {"tls": holdfast.Tls(ca="no-such-file")},
        {"api_token": "holdfast_without_tls"},
        {"direct": "no"},
        {"near_cache": NearCache(max_bytes=1)},
        {"wait": "no"},
    ],
    ids=lambda wrong: next(iter(wrong)),
)
def test_wrong_arguments_are_refused_at_once(wrong):
    """Although a blocking client starts only at its first call."""
    with pytest.raises(HoldfastError):
        holdfast.connect_blocking(**{"wait": False, **wrong})


def test_the_function_that_returns_a_patterns_client_does_not_wait():
    """Unless it asks to."""
    where = closed_port()

    async def run():
        with not_waiting():
            connecting = holdfast.connect(where)
        await (await connecting).aclose()

    asyncio.run(run())
    with not_waiting():
        holdfast.connect_blocking(where).close()
        with pytest.raises(DeadlineError):
            holdfast.connect_blocking(where, wait=True, timeout_s=0.05)
    with pytest.raises(DeadlineError):
        holdfast.connect_blocking(where, timeout_s=0.05)


def test_a_blocking_client_starts_once_at_its_first_call():
    """Also if several threads make that call together."""
    with served() as cluster:
        before = set(threading.enumerate())
        with holdfast.connect_blocking(cluster.endpoints, wait=False, timeout_s=30) as client:
            assert (client.namespace, "not used" in repr(client)) == ("default", True)
            assert set(threading.enumerate()) <= before
            with ThreadPoolExecutor(8) as threads:
                list(threads.map(client.increment, ["n"] * 8))
            assert [item.value for item in client.scan()] == [b"8"]
        assert len(set(cluster.nodes[0].hellos)) == 1


def test_a_blocking_client_that_was_closed_unused_does_not_start():
    """Nor can it be copied, like any other client."""
    client = holdfast.connect_blocking(closed_port(), wait=False)
    with pytest.raises(TypeError, match="cannot be pickled or copied"):
        copy.deepcopy(client)
    client.close()
    with pytest.raises(RefusedError, match="closed"):
        client.get("k")


def test_closing_in_a_forked_process_leaves_the_parents_client_open(monkeypatch):
    """The child has started nothing that it could close."""
    with (
        served() as cluster,
        holdfast.connect_blocking(cluster.endpoints, wait=False, timeout_s=30) as client,
    ):
        client.put("k", "1")
        with monkeypatch.context() as child:
            child.setattr(fork_guard, "_process", (0, fork_guard.count()))
            client.close()
        client.put("k", "2")
