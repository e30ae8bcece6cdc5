"""Connecting to endpoints."""

import asyncio
import socket
import sys

import holdfast
import pytest
from holdfast import InvalidError, Reason, RefusedError
from holdfast._connect import find_endpoints
from holdfast._shared.network.endpoints import parse_endpoints
from holdfast_cli.commands import DEFAULT_ENDPOINT

from tests.sockets import closed_port
from tests.unit.holdfast.scripted_node import ScriptedCluster, served


def test_endpoints_are_a_list_or_text():
    """Commas or a list, blanks ignored."""
    assert parse_endpoints("a:1, b:2,") == ("a:1", "b:2")
    assert parse_endpoints(["[::1]:7400"]) == ("[::1]:7400",)


def test_endpoints_may_be_written_as_urls():
    """As those of etcd are; gRPC's own ways to name an address are left alone."""
    assert parse_endpoints("http://a:1/,HTTP://[::1]:2") == ("a:1", "[::1]:2")
    assert parse_endpoints(["grpc://a:1", "dns:///b:2"]) == ("a:1", "b:2")


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("::1:7400", r"write \[::1\]:7400"),
        ("a", "with the default port it is a:7400"),
        (("127.0.0.1", 7400), "str, not int"),
        (None, "not None"),
    ],
)
def test_a_refused_endpoint_comes_with_advice(text, advice):
    """The error suggests what the user probably meant."""
    with pytest.raises(InvalidError, match=advice):
        parse_endpoints(text)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "host",
        ":7400",
        "host:",
        "host:x",
        "host:70000",
        "a:1,b",
        "u:p@a:1",
        "a:1/x",
        "a\0:1",
        "a b:1",
        "a:\uff17",
    ],
)
def test_the_error_shows_an_invalid_endpoint(text):
    with pytest.raises(InvalidError) as caught:
        parse_endpoints(text)
    assert caught.value.field == "endpoints"


@pytest.mark.parametrize("blocking", [False, True])
def test_without_endpoints_the_environment_names_them(monkeypatch, blocking):
    """HOLDFAST_ENDPOINTS, as for the command line. An argument takes precedence."""

    async def run():
        async with ScriptedCluster() as cluster:
            monkeypatch.setenv("HOLDFAST_ENDPOINTS", ",".join(cluster.endpoints))
            if blocking:
                await asyncio.to_thread(lambda: holdfast.connect_blocking().close())
            else:
                async with holdfast.connect():
                    pass
            with pytest.raises(InvalidError, match="endpoints: 'wrong'"):
                await holdfast.connect("wrong")

    asyncio.run(run())


def test_an_error_names_the_variable_with_the_wrong_address(monkeypatch):
    """The program did not write this address: its author would look for it in the code."""
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "cache-1")
    with pytest.raises(InvalidError, match="HOLDFAST_ENDPOINTS: 'cache-1' is not HOST:PORT"):
        holdfast.connect_blocking()

    where = closed_port()
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", where)
    with pytest.raises(RefusedError, match=rf"no node of {where} \(from HOLDFAST_ENDPOINTS\) answered"):
        holdfast.connect_blocking(timeout_s=0.3)


@pytest.mark.parametrize("value", [None, ""])
def test_the_default_endpoint_matches_the_cli_default(monkeypatch, value):
    """The error of a failed connection then names both ways to give endpoints."""
    monkeypatch.delenv("HOLDFAST_ENDPOINTS", raising=False)
    if value is not None:
        monkeypatch.setenv("HOLDFAST_ENDPOINTS", value)

    assert find_endpoints(None) == (
        (DEFAULT_ENDPOINT,),
        "the default: pass endpoints or set HOLDFAST_ENDPOINTS",
    )


def test_one_living_endpoint_is_enough():
    """Dead endpoints are passed over; the rest of the cluster is learned from the map."""

    async def run():
        async with (
            ScriptedCluster(2) as cluster,
            holdfast.connect([closed_port(), cluster.endpoints[1]]) as client,
        ):
            await client.put("k", "v")  # led by node 1, which no endpoint names
            return cluster.nodes[0].operations

    assert len(asyncio.run(run())) == 1


def test_connecting_fails_if_no_endpoint_answers():
    """By its timeout, and the error names the endpoints and the cause."""
    where = closed_port()

    async def run():
        await holdfast.connect(where, timeout_s=0.4)

    with pytest.raises(RefusedError) as caught:
        asyncio.run(run())
    assert caught.value.reason is Reason.DEADLINE
    assert where in str(caught.value)


def test_failing_to_connect_leaves_nothing_running():
    """An endpoint that accepts the connection but never answers leaves no task on the loop."""

    async def run(where):
        with pytest.raises(RefusedError):
            await holdfast.connect(where, timeout_s=0.3)
        # gRPC's own task of a cancelled call ends a little later.
        left = asyncio.all_tasks() - {asyncio.current_task()}
        if left:
            _, left = await asyncio.wait(left, timeout=10)
        assert left == set()

    with socket.create_server(("127.0.0.1", 0)) as silent:
        asyncio.run(run(f"127.0.0.1:{silent.getsockname()[1]}"))


def test_a_token_of_another_cluster_is_refused_on_connecting():
    """BAD_TOKEN, before any operation could go back behind what was seen."""
    token = b"\x0a\x09elsewhere"

    async def run():
        async with ScriptedCluster() as cluster:
            await holdfast.connect(cluster.endpoints, session=token)

    with pytest.raises(RefusedError) as caught:
        asyncio.run(run())
    assert caught.value.reason is Reason.BAD_TOKEN


def test_connect_can_be_awaited_or_entered():
    """`await connect()` gives the client, `async with connect()` also closes it."""

    async def run():
        async with ScriptedCluster() as cluster:
            client = await holdfast.connect(cluster.endpoints)
            await client.put("k", "v")
            await client.aclose()
            async with holdfast.connect(cluster.endpoints) as client:
                return (await client.get("k")).value

    assert asyncio.run(run()) == b"v"


def test_using_connect_without_await_explains_the_mistake():
    """Most people forget `async with` the first time."""

    async def run():
        client = holdfast.connect("127.0.0.1:1")
        with pytest.raises(AttributeError, match="`async with connect"):
            client.get("k")
        with pytest.raises(TypeError, match=r"`async with holdfast\.connect"), client:
            pass

    asyncio.run(run())


def test_the_warning_of_a_missing_await_names_the_call():
    """Python names the coroutine that was never awaited."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            with pytest.warns(RuntimeWarning, match=r"'Client.put' was never awaited"):
                client.put("k", "v")
        with pytest.warns(RuntimeWarning, match=r"'holdfast.connect' was never awaited"):
            holdfast.connect("127.0.0.1:1")

    asyncio.run(run())


@pytest.mark.slow
def test_a_closed_client_leaves_no_events_for_a_later_event_loop(caplog):
    """They would be logged there as "Event loop is closed", as in a worker with a loop for each job."""

    async def job(endpoints):
        async with holdfast.connect(endpoints, timeout_s=30) as client:
            await client.get("k")

    with served() as cluster:
        for _ in range(40):
            loop = asyncio.new_event_loop()
            loop.run_until_complete(job(cluster.endpoints))
            loop.close()

    assert [line.getMessage() for line in caplog.records if "loop is closed" in str(line.exc_info)] == []


def test_only_a_name_server_needs_the_extra_dns(monkeypatch):
    monkeypatch.setitem(sys.modules, "dns", None)

    assert parse_endpoints("dns:///a:1, b:2") == ("a:1", "b:2")
    with pytest.raises(holdfast.HoldfastError, match=r"pip install 'holdfast-cache\[dns\]'"):
        parse_endpoints("dns://127.0.0.1/a:1")
