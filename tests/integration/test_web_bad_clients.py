"""Clients of HTTP on the main port that flood a node, stall or vanish: docs/reference/limits.md.

As in test_bad_clients.py, the tests share one node whose timer is off, and make its checks themselves.
"""

from __future__ import annotations

import asyncio
import functools
import logging

import pytest
import uvloop
from holdfast_node import limits
from holdfast_node.limits import KIB, MIB
from holdfast_node.network import http1_connection
from holdfast_node.rpc.cache.stream import CacheStream
from holdfast_node.web.site import Site

from bench import raw_http2 as h2
from tests.integration.http_bytes import CHUNKED, GET, KEY, PUT, WATCH, statuses
from tests.observed_node import WITHIN_S, observed_node, reached
from tests.one_node import config_of

pytestmark = pytest.mark.slow

STREAM, ENVELOPES = "/holdfast.v1.Cache/Stream", "application/connect+proto"


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    context = observed_node(config_of(tmp_path_factory.mktemp("node"), web={"mode": "on"}))
    with pytest.MonkeyPatch.context() as patch, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        patch.setattr(limits, "CHECK_S", 1e6)
        node = runner.run(context.__aenter__())
        node.runner = runner
        yield node
        runner.run(context.__aexit__(None, None, None))


@pytest.fixture
def node(shared, caplog):
    """After each test, it must count nothing for the clients, and have logged no error."""
    yield shared
    shared.runner.run(shared.forget_clients())
    records = caplog.get_records("call") + caplog.records
    assert [record.getMessage() for record in records if record.levelno >= logging.ERROR] == []


def in_loop(test):
    @functools.wraps(test)
    def run(node, **arguments):
        node.runner.run(asyncio.wait_for(test(node, **arguments), WITHIN_S))

    return run


def head(method, path, more=None):
    """Of HTTP/2."""
    return h2.call_block(
        path, {":method": method, ":authority": "localhost", "content-type": None, **(more or {})}
    )


async def http1(node, first):
    """A client of HTTP/1.1, and the node's side of it. What the client gets stays in `unparsed`."""
    client = await node.connect(first)
    client.data_received = client.unparsed.extend
    await reached(lambda: (found := node.connection_of(client)) and found.http1)
    return client, node.connection_of(client)


async def answered(client, count=1):
    await reached(lambda: len(statuses(client.unparsed)) >= count)
    return statuses(client.unparsed)


# ---- HTTP/1.1 ----


@in_loop
async def test_a_head_may_come_byte_by_byte(node):
    """Also the first bytes, which select the protocol."""
    client = await node.connect(b"")
    client.data_received = client.unparsed.extend
    for byte in PUT + CHUNKED + b"\r\n1;a=b\r\nv\r\n0\r\nTrailer: t\r\n\r\n" + GET + b"\r\n":
        client.send(bytes([byte]))
        for _ in range(3):
            await asyncio.sleep(0)
    assert await answered(client, 2) == [204, 200]


@in_loop
async def test_a_client_that_stalls_loses_its_connection(node):
    """In a head, in a body, and between requests."""
    for sent, status in ((GET, 408), (PUT + b"Content-Length: 2\r\n\r\na", 408), (GET + b"\r\n", 200)):
        client, connection = await http1(node, sent)
        for _ in range(http1_connection.IDLE_CHECKS_MAX + 5):
            await node.port.pacer.run(connection.http1.check if connection.http1 else bool)
        await client.until()
        assert statuses(client.unparsed) == [status]


@in_loop
async def test_a_client_that_does_not_read_loses_its_connection(node, caplog):
    """Its further requests wait meanwhile."""
    client, connection = await http1(node, b"GET /openapi.json HTTP/1.1\r\n\r\n" * 500)
    client.transport.pause_reading()
    await reached(lambda: connection.is_full)
    await reached(lambda: connection.check() or "client_too_slow" in caplog.text)


@in_loop
async def test_a_body_cannot_trickle_for_ever(node):
    """Although it never pauses for long."""
    client, connection = await http1(node, PUT + b"Content-Length: 1000\r\n\r\n")
    for _ in range(limits.UPLOAD_CHECKS_MAX + 1):
        connection.http1.receive(b"a")
        connection.check()
    assert await answered(client) == [408]


@pytest.mark.parametrize(("header", "status"), [(b"", 204), (b"Connect-Timeout-Ms: 5000\r\n", 504)])
@in_loop
async def test_a_slow_upload_uses_up_only_a_timeout_that_its_client_has_set(node, header, status):
    """Otherwise no large value could be stored over a slow line."""
    client, connection = await http1(node, PUT + header + b"Content-Length: 1\r\n\r\n")
    connection.http1._exchange.began -= 60
    client.send(b"v")
    assert await answered(client) == [status]


@in_loop
async def test_a_stream_ends_with_its_client_whatever_waits_behind_it(node):
    """A socket that is not read would not show that the client has gone."""
    client, _ = await http1(node, WATCH + (GET + b"\r\n") * 3000)
    assert await answered(client) == [200]
    client.abort()
    await reached(lambda: not node.port.calls.streaming)


@in_loop
async def test_a_connection_ends_only_after_a_response_that_says_so(node):
    """A goodbye during a response must not fail the next request, and a stop waits for that."""
    client, connection = await http1(node, GET)
    connection.http1.receive(b"\r\n")
    connection.say_goodbye()
    await answered(client)
    await reached(lambda: not node.port.calls.open)
    assert connection.is_busy
    client.send(GET + b"\r\n")
    await client.until()
    assert (statuses(client.unparsed), client.unparsed.count(b"Connection: close")) == ([200, 200], 1)


@in_loop
async def test_an_early_refusal_of_a_stream_announces_the_end_of_the_connection(node):
    """The rest of its body could be taken for a request."""
    start = f"POST {STREAM} HTTP/1.1\r\nContent-Type: {ENVELOPES}\r\nContent-Length: 99\r\n\r\n"
    client = await node.connect(start.encode() + b"\xff" * 5)
    client.data_received = client.unparsed.extend
    await client.until()
    assert b"Connection: close" in client.unparsed
    assert b"invalid_argument" in client.unparsed


# ---- both versions ----


@pytest.mark.parametrize("is_http2", [False, True], ids=["1.1", "2"])
@in_loop
async def test_a_stream_of_requests_waits_for_its_handler(node, is_http2, monkeypatch):
    """It is not refused for being ahead or for pausing there, and the node holds little of it."""
    may_read, run, taken = asyncio.Event(), CacheStream.run, []

    async def late(self):
        await may_read.wait()
        await run(self)

    monkeypatch.setattr(CacheStream, "run", late)
    monkeypatch.setattr(CacheStream, "handle_frame", lambda _, data, _waited_s: taken.append(len(data)))
    body = h2.message(bytes(MIB)) * 3
    if is_http2:
        client = await node.connect()
        number = client.start(head("POST", STREAM, {"content-type": ENVELOPES}))
        upload = asyncio.create_task(client.upload(number, body))
    else:
        start = f"POST {STREAM} HTTP/1.1\r\nContent-Type: {ENVELOPES}\r\nContent-Length: {len(body)}\r\n\r\n"
        client, _ = await http1(node, start.encode() + body)
        upload = asyncio.sleep(0)
    await reached(lambda: node.port.received.bytes >= 200 * KIB)
    for _ in range(limits.REQUEST_CHECKS_MAX + 1):
        await node.serve_another()
        if is_http2:
            await client.settle()
        node.connection_of(client).check()
    assert node.port.received.bytes < MIB
    may_read.set()
    await upload
    await reached(lambda: taken == [MIB] * 3)


# ---- HTTP/2 ----


@in_loop
async def test_http_leaves_the_reserve_of_calls_to_others(node, monkeypatch):
    """Also with refusals that it does not read."""
    for name in ("NODE_CALLS_MAX", "NODE_CALLS_RESERVE", "FEW_CALLS"):
        monkeypatch.setattr(limits, name, 10)
    client = await node.connect(h2.preface(window=0))
    numbers = [client.start(head("GET", "/")) for _ in range(30)]
    await client.settle()
    await node.serve_another()
    assert [client.responses[number].reset for number in numbers[10:]] == [h2.REFUSED_STREAM] * 20


@in_loop
async def test_large_heads_count_against_the_memory_for_requests(node, monkeypatch):
    """The compression of headers lets a client repeat one for a few bytes."""
    monkeypatch.setattr(limits, "NODE_RECEIVED_BYTES_MAX", 50 * KIB)
    monkeypatch.setattr(limits, "NODE_RECEIVED_BYTES_RESERVE", 0)
    client = await node.connect()
    numbers = [client.start(head("PUT", KEY, {"x" * 15_000: ""})) for _ in range(4)]
    await reached(lambda: any(client.responses[number].is_over for number in numbers))
    assert [each.fields[":status"] for each in client.responses.values() if each.is_over] == ["429"]


@in_loop
async def test_a_burst_of_requests_is_answered_over_several_passes(node, monkeypatch):
    """In one pass, it would delay heartbeats."""
    serve, in_pass, passes = Site.serve, [], []

    def end_pass():
        passes.append(len(in_pass))
        in_pass.clear()

    def counting(site, exchange):
        if not in_pass:
            asyncio.get_running_loop().call_soon(end_pass)
        in_pass.append(None)
        serve(site, exchange)

    monkeypatch.setattr(Site, "serve", counting)
    monkeypatch.setattr(node.port.pacer, "_pass_s", 1e-4)
    client = await node.connect()
    await client.settle()
    get = b"\x82\x86\x84\x01\x09localhost"  # GET / in HPACK's static table
    burst = (
        h2.frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, next(client.numbers), get) for _ in range(500)
    )
    node.connection_of(client).grpc.receive(b"".join(burst))
    await reached(lambda: sum(passes) == 500)
    assert max(passes) < 250


@in_loop
async def test_a_client_of_http2_that_expects_100_is_asked_for_its_body(node):
    """The length has more digits than `int` takes."""
    client = await node.connect()
    number = client.start(head("PUT", KEY, {"expect": "100-continue", "content-length": "0" * 5000 + "1"}))
    await client.until(lambda: client.responses[number].blocks)
    assert client.responses[number].blocks[0].endswith((b"100", b"\x08\x01"))  # as text, or Huffman's code
    client.responses[number].blocks.clear()
    await client.upload(number, b"v")
    assert (await client.response(number)).fields[":status"] == "204"
