"""Clients that break the protocol, flood a node, stall or vanish: docs/reference/limits.md.

The tests share one node. Its timer is off, and a test makes the checks of a connection itself, so no outcome
depends on time. After each test another caller is served while the bad clients are still connected. Then
they leave, and the node must count nothing for them.
"""

from __future__ import annotations

import asyncio
import base64
import functools
import gc
import gzip
import logging
import os
import socket
import tracemalloc
import zlib
from types import SimpleNamespace

import pytest
import uvloop
from holdfast._shared.network.direct import OPENING, framed
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node import limits
from holdfast_node.access.identity import Holder
from holdfast_node.limits import KIB, MIB
from holdfast_node.network import memory, pacer
from holdfast_node.network.connection import Connection
from holdfast_node.network.direct_connection import AcceptedDirect
from holdfast_node.network.grpc_call import GrpcCall
from holdfast_node.network.grpc_connection import GrpcConnection
from holdfast_node.node.forwarder import FORWARDED_KEY
from holdfast_node.requests.arrivals import Arrivals
from holdfast_node.requests.call import Code

from bench import raw_http2 as h2
from bench.raw_http2 import call_block, frame, get_of, message
from tests.observed_node import WITHIN_S, observed_node, reached
from tests.one_node import config_of

pytestmark = pytest.mark.slow

GET, PUT, STREAM = (f"/holdfast.v1.Cache/{name}" for name in ("Get", "Put", "Stream"))
WATCH_HEALTH = "/grpc.health.v1.Health/Watch"
LARGE = os.urandom(MIB)
GET_SMALL, GET_LARGE = get_of(b"led"), get_of(b"large")
HELLO = pb.StreamRequest(hello={"session": bytes(16)}).SerializeToString()


def put_of(size_bytes):
    return message(pb.PutRequest(key={"key": b"k"}, put={"value": bytes(size_bytes)}).SerializeToString())


def padding(size_bytes):
    """A field that no message has."""
    return b"\xfa\x7f" + pb.Put(value=bytes(size_bytes)).SerializeToString()[1:]


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    context = observed_node(config_of(tmp_path_factory.mktemp("node")))
    with pytest.MonkeyPatch.context() as patch, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        patch.setattr(limits, "CHECK_S", 1e6)

        async def enter():
            node = await context.__aenter__()
            await node.stub.Put(pb.PutRequest(key={"key": b"large"}, put={"value": LARGE}))
            return node

        yield runner, runner.run(enter())
        runner.run(context.__aexit__(None, None, None))


@pytest.fixture
def node(shared, caplog):
    runner, node = shared
    node.runner = runner
    yield node
    runner.run(node.forget_clients())
    records = caplog.get_records("call") + caplog.records
    assert [record.getMessage() for record in records if record.levelno >= logging.ERROR] == []


def beside_another_caller(test):
    """Runs an asynchronous test in the loop of the node. Then an ordinary caller must be served."""

    @functools.wraps(test)
    def run(node, **arguments):
        node.runner.run(asyncio.wait_for(test(node, **arguments), WITHIN_S))
        node.runner.run(node.serve_another())

    return run


async def assert_served(client):
    assert (await client.response(client.start(call_block(GET), GET_SMALL))).status == 0


async def unread(node, count):
    """A client that has asked for large values, and does not read its socket."""
    client = await node.connect()
    client.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * KIB)
    await client.settle()
    client.transport.pause_reading()
    connection = node.connection_of(client)
    numbers = [client.start(call_block(GET), GET_LARGE) for _ in range(count)]
    await reached(lambda: connection.is_full)
    return client, connection, numbers


# ---- not HTTP/2, not gRPC ----


@pytest.mark.parametrize(
    ("first", "answer", "codes"),
    [
        (b"GET /health HTTP/1.1\r\n\r\n", b"HTTP/1.1 400", []),
        (b"\xff" * 100, b"", []),
        (b"PRI * HTTP/3.0\r\n\r\nSM\r\n\r\n", b"", [h2.PROTOCOL_ERROR]),
        (h2.MAGIC + frame(h2.PING, payload=bytes(8)), b"", [h2.PROTOCOL_ERROR]),
        (h2.preface() + h2.data(1, b"without headers"), b"", [h2.PROTOCOL_ERROR]),
    ],
)
@beside_another_caller
async def test_a_connection_that_is_not_http2_is_closed(node, first, answer, codes):
    """Whoever speaks a protocol is told so in it."""
    client = await node.connect(first)
    await client.until()
    assert (client.unparsed[:12], [goaway.code for goaway in client.goaways]) == (answer, codes)


@pytest.mark.parametrize("first", [b"PR", h2.MAGIC])
@beside_another_caller
async def test_an_unfinished_preface_is_closed(node, first):
    """It gets at least one whole interval."""
    client = await node.connect(first)
    await reached(lambda: (found := node.connection_of(client)) and (found._first or found.grpc))
    for _ in range(2):
        assert not node.connection_of(client)._is_closed
        node.connection_of(client).check()
    await client.until()


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        ({":method": "GET"}, "405"),
        ({":method": "HEAD"}, "405"),
        ({":method": "CONNECT", ":path": None, ":scheme": None}, "405"),
        ({"content-type": "application/json"}, "415"),
        ({"content-type": None}, "415"),
    ],
)
@beside_another_caller
async def test_a_request_that_is_not_grpc_is_refused_and_cannot_stay_open(node, fields, status):
    """It counts as a call until then, and further data does not prolong it."""
    client = await node.connect()
    response = await client.response(number := client.start(call_block(GET, fields)))
    assert (response.fields[":status"], node.port.calls.open) == (status, 1)
    for _ in range(2):
        client.send(h2.data(number, b"more", ends=False))
        await node.check(client)
    assert (response.reset, node.port.calls.open) == (h2.NO_ERROR, 0)
    await assert_served(client)


@pytest.mark.parametrize("fields", [{"authorization": "Bearer "}, {"tenant": " a"}, {"user-agent": "app "}])
@beside_another_caller
async def test_metadata_that_starts_or_ends_with_a_space_resets_only_its_call(node, fields):
    """HTTP/2 forbids it (RFC 9113, section 8.2.1)."""
    client = await node.connect()
    response = await client.response(client.start(call_block(GET, fields), GET_SMALL))
    assert response.reset == h2.PROTOCOL_ERROR
    await assert_served(client)


# ---- messages ----

_BAD_MESSAGES = {
    "too large": (None, lambda: b"\0" + (16 * MIB + 1).to_bytes(4), Code.RESOURCE_EXHAUSTED, "16777217"),
    "gzip bomb": (
        "gzip",
        lambda: message(gzip.compress(bytes(17 * MIB)), 1),
        Code.RESOURCE_EXHAUSTED,
        "after",
    ),
    "no flag": (None, lambda: b"{not gRPC}", Code.INTERNAL, "not gRPC"),
    "cut off": (None, lambda: GET_SMALL[:-1], Code.INTERNAL, "in the middle"),
    "no encoding": (None, lambda: message(b"x", 1), Code.INTERNAL, "names no method"),
    "other encoding": ("zstd", lambda: message(b"x", 1), Code.UNIMPLEMENTED, "use gzip"),
    "damaged": ("gzip", lambda: message(b"not gzip", 1), Code.INTERNAL, "damaged"),
    "short": ("deflate", lambda: message(zlib.compress(b"x")[:-1], 1), Code.INTERNAL, "cut off"),
}


@pytest.mark.parametrize("path", [GET, STREAM])
@pytest.mark.parametrize("name", _BAD_MESSAGES)
@beside_another_caller
async def test_a_bad_message_ends_only_its_call(node, path, name):
    """Its status says what is wrong."""
    encoding, body, code, text = _BAD_MESSAGES[name]
    client = await node.connect()
    response = await client.response(client.start(call_block(path, {"grpc-encoding": encoding}), body()))
    assert response.status == code
    assert text in response.fields["grpc-message"]
    await assert_served(client)


@pytest.mark.parametrize("body", [b"", GET_SMALL * 2])
@beside_another_caller
async def test_a_unary_call_has_exactly_one_request(node, body):
    """The status is the one that gRPC prescribes."""
    client = await node.connect()
    assert (await client.response(client.start(call_block(GET), body))).status == Code.UNIMPLEMENTED


@beside_another_caller
async def test_streams_take_turns_to_decompress(node, monkeypatch):
    """A few bytes can take a whole pass of the loop, so the pacer decides how many share one."""
    passes, seen, decompress = [0], [], GrpcCall._decompressed

    def slow(call, data):
        seen.append(passes[0])
        return decompress(call, data)

    monkeypatch.setattr(GrpcCall, "_decompressed", slow)
    monkeypatch.setattr(pacer, "system", SimpleNamespace(monotonic=lambda: len(seen)))  # a second each
    client, fields = await node.connect(), call_block(STREAM, {"grpc-encoding": "gzip"})
    client.send(*(h2.headers(n, fields) + h2.data(n, message(gzip.compress(HELLO), 1)) for n in (1, 3, 5)))
    while len(seen) < 3:
        passes[0] += 1
        await asyncio.sleep(0)
    assert len(set(seen)) == 3
    assert [(await client.response(number)).status for number in (1, 3, 5)] == [0, 0, 0]


@pytest.mark.parametrize(
    "path", [STREAM, "/holdfast.v1.Watch/Watch", "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"]
)
@beside_another_caller
async def test_an_idle_stream_does_not_keep_its_last_message(node, path):
    """No budget counts it any more."""
    client, body = await node.connect(), message(gzip.compress(padding(8 * MIB)), 1)

    async def open_stream():
        number = client.start(call_block(path, {"grpc-encoding": "gzip"}), body, ends=False)
        await client.until(lambda: client.responses[number].blocks)
        await client.settle()

    await open_stream()  # what only the first one allocates is not a stream's
    tracemalloc.start()
    try:
        await open_stream()
        held = tracemalloc.get_traced_memory()[0]
        assert held < MIB, tracemalloc.take_snapshot().statistics("lineno")[0]
    finally:
        tracemalloc.stop()


# ---- floods ----


@beside_another_caller
async def test_too_much_metadata_ends_only_its_call(node):
    """The status names the limit."""
    client = await node.connect()
    response = await client.response(client.start(call_block(GET, {"a": "b" * 17 * KIB}), GET_SMALL))
    assert response.status == Code.RESOURCE_EXHAUSTED
    assert str(limits.HEADER_BYTES_MAX) in response.fields["grpc-message"]
    await assert_served(client)


_INDEXED = b"\x40" + h2.block({"a": "b" * 4000})[1:]  # the byte 0xbe repeats it
_FLOODS = {
    "pings": frame(h2.PING, payload=bytes(8)) * (limits.PINGS_MAX + 1),
    "settings": frame(h2.SETTINGS) * (limits.PINGS_MAX + 1),
    "header fragments": frame(h2.HEADERS, 0, 1, call_block(GET)) + frame(h2.CONTINUATION, 0, 1) * 9,
    "repeated headers": h2.headers(1, call_block(GET) + _INDEXED + b"\xbe" * 40),
    "empty data": h2.headers(1, call_block(GET)) + frame(h2.DATA, 0, 1) * 25_000,
}


@pytest.mark.parametrize("name", _FLOODS)
@beside_another_caller
async def test_a_flood_of_frames_ends_the_connection(node, name):
    """The client is told to calm down."""
    client = await node.connect(h2.preface() + _FLOODS[name])
    await client.until()
    assert [goaway.code for goaway in client.goaways] == [h2.ENHANCE_YOUR_CALM]


@beside_another_caller
async def test_pings_are_limited_between_answered_calls(node, monkeypatch):
    """A busy gRPC client pings with nearly every response, to size its windows."""
    monkeypatch.setattr(limits, "PINGS_MAX", 10)
    client = await node.connect()
    for _ in range(10):
        await client.settle()
        await assert_served(client)
    for _ in range(6):
        await client.settle()
    assert [goaway[1:] for goaway in client.goaways] == [(h2.ENHANCE_YOUR_CALM, b"too_many_pings")]


@beside_another_caller
async def test_a_client_may_ping_after_each_response_of_a_stream(node, monkeypatch):
    """grpc-go does, and a busy stream finishes no call."""
    monkeypatch.setattr(limits, "PINGS_MAX", 10)
    client = await node.connect()
    number = client.start(call_block("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"))
    body = client.responses[number].body
    for _ in range(10):
        body.clear()
        client.send(h2.data(number, message(b":\x01*"), ends=False))  # list_services
        await client.until(lambda: body)
        await client.settle()
    assert (client.goaways, client.responses[number].is_over) == ([], False)


@beside_another_caller
async def test_all_calls_of_a_connection_may_expire_at_once_but_a_flood_of_resets_ends_it(node):
    """Each deadline that passes at a client is a reset."""
    client, fields = await node.connect(), call_block(GET)
    numbers = [next(client.numbers) for _ in range(limits.STREAMS_MAX)]
    client.send(*(h2.headers(number, fields) for number in numbers), *map(h2.reset, numbers))
    await assert_served(client)
    assert (client.goaways, node.port.calls.open) == ([], 0)
    while not client.is_closed:
        client.send(h2.reset(1) * 10_000)
        await client.settle()
    assert [goaway.code for goaway in client.goaways] == [h2.INTERNAL_ERROR]


@beside_another_caller
async def test_more_streams_than_announced_end_the_connection(node, monkeypatch):
    """Its calls end in steps, so that thousands do not stall the loop."""
    monkeypatch.setattr(limits, "STREAMS_MAX", 3 * pacer.STEP_ITEMS)
    client, counts = await node.connect(), set()
    for _ in range(limits.STREAMS_MAX):
        client.start(call_block(GET))
    await client.settle()
    assert (client.goaways, node.port.calls.open) == ([], limits.STREAMS_MAX)
    client.start(call_block(GET))
    while node.port.calls.open:
        counts.add(node.port.calls.open)
        await asyncio.sleep(0)
    await client.until()
    assert [goaway.code for goaway in client.goaways] == [h2.PROTOCOL_ERROR]
    assert len(counts) > 1


@beside_another_caller
async def test_a_full_node_refuses_calls_but_keeps_a_reserve_for_modest_connections(node, monkeypatch):
    """A refused call has never started, so its client may repeat it."""
    for name, value in {"NODE_CALLS_MAX": 20, "NODE_CALLS_RESERVE": 8, "FEW_CALLS": 5}.items():
        monkeypatch.setattr(limits, name, value)
    accepted = []
    for _ in range(3):
        client = await node.connect()
        numbers = [client.start(call_block(WATCH_HEALTH), message(b"")) for _ in range(30)]
        await client.settle()
        accepted.append(30 - [client.responses[n].reset for n in numbers].count(h2.REFUSED_STREAM))
    assert accepted == [20, 5, 3]
    client.transport.abort()
    await reached(lambda: node.port.calls.open == 25)


@beside_another_caller
async def test_a_full_node_refuses_calls_with_repeated_headers_too(node, monkeypatch):
    monkeypatch.setattr(limits, "NODE_CALLS_MAX", 20)
    monkeypatch.setattr(limits, "NODE_CALLS_RESERVE", 0)
    client = await node.connect()
    numbers = [client.start(call_block(GET)) for _ in range(30)]
    await client.settle()
    assert [client.responses[n].reset for n in numbers].count(h2.REFUSED_STREAM) == 10
    client.transport.abort()
    await reached(lambda: not node.port.calls.open)


@pytest.mark.parametrize(
    "more",
    [
        {},
        {"authorization": "Bearer one"},
        {"traceparent": "00-1"},
        {"grpc-encoding": "gzip"},
        {"idempotency-key": "one"},
        {"holdfast-namespace": "other"},
        {"grpc-previous-rpc-attempts": "1"},
        {FORWARDED_KEY: "1"},
    ],
)
@beside_another_caller
async def test_repeated_headers_mean_the_same_as_the_first_time(node, more):
    """A connection remembers what it has checked. Each call still has its own timeout."""
    client = await node.connect()
    sent = [{}, more, more, {}]
    numbers = [
        client.start(call_block(GET, {**fields, "grpc-timeout": f"{seconds}S"}))
        for seconds, fields in enumerate(sent, 1)
    ]
    await client.settle()
    calls = [node.connection_of(client).grpc.h2.streams[number] for number in numbers]

    plain, first, repeated, plain_again = (
        (call.caller.claim, call.traceparent, call.encoding, call.idempotency_key,
         call.metadata and call.metadata.namespace, call.is_repeated, call.is_forwarded)
        for call in calls
    )  # fmt: skip
    assert (repeated, plain_again) == (first, plain)
    assert (first != plain) == bool(more)
    assert [call.timeout_s for call in calls] == [1, 2, 3, 4]


@beside_another_caller
async def test_calls_of_several_methods_keep_their_own_idempotency_keys(node, monkeypatch):
    """Only the first call of each method is checked in full."""
    checked, accept = [], GrpcConnection._accept_new
    client = await node.connect()

    def accepting(connection, number, *more):
        checked.append((connection, number))
        accept(connection, number, *more)

    monkeypatch.setattr(GrpcConnection, "_accept_new", accepting)
    sent = [(PUT, "one"), (GET, None), (PUT, "two"), (GET, None), (PUT, None), (GET, "three")]
    numbers = [client.start(call_block(path, {"idempotency-key": key} if key else {})) for path, key in sent]
    await client.settle()

    own = node.connection_of(client).grpc
    calls = [own.h2.streams[number] for number in numbers]
    assert [call.idempotency_key for call in calls] == ["one", "", "two", "", "", "three"]
    assert [number for connection, number in checked if connection is own] == numbers[:2]


@pytest.mark.parametrize("more", [{f"h{n}": "" for n in range(200)}, {"h" * 4000: ""}, {"h": "v" * 4000}])
@beside_another_caller
async def test_a_connection_keeps_no_large_headers_in_case_they_are_repeated(node, more):
    """No budget counts them, and a node has many idle connections."""
    client = await node.connect()
    assert (await client.response(client.start(call_block(GET, more), GET_SMALL))).status == 0
    assert not node.connection_of(client).grpc._repeated


@beside_another_caller
async def test_a_timeout_beside_repeated_headers_counts_against_the_limit_on_headers(node):
    client = await node.connect()
    await assert_served(client)
    fields = call_block(GET, {"grpc-timeout": "1" * limits.HEADER_BYTES_MAX})
    assert (await client.response(client.start(fields, GET_SMALL))).status == Code.RESOURCE_EXHAUSTED


@beside_another_caller
async def test_repeated_headers_without_a_request_are_refused(node):
    client = await node.connect()
    await assert_served(client)
    number = next(client.numbers)
    client.send(frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, number, call_block(GET)))
    assert (await client.response(number)).status == Code.UNIMPLEMENTED


@beside_another_caller
async def test_repeated_headers_do_not_admit_a_caller_that_was_shut_out_meanwhile(node):
    client = await node.connect()
    await assert_served(client)
    connection = node.connection_of(client)
    connection.credentials = connection.credentials._replace(holder=Holder(is_blocked=True))
    response = await client.response(client.start(call_block(GET), GET_SMALL))
    assert response.status == Code.UNAUTHENTICATED


@beside_another_caller
async def test_streaming_calls_have_a_lower_limit_that_spares_the_first_of_a_connection(node, monkeypatch):
    """They take several times the memory of unary calls, which go on."""
    monkeypatch.setattr(limits, "NODE_STREAMING_CALLS_MAX", 10)
    for accepted in (10, limits.FEW_STREAMING_CALLS):
        client = await node.connect()
        numbers = [client.start(call_block(STREAM)) for _ in range(30)]
        await assert_served(client)
        assert [client.responses[n].reset for n in numbers].count(h2.REFUSED_STREAM) == 30 - accepted


# ---- requests that stop or fill the memory ----


@pytest.mark.parametrize(("path", "body"), [(GET, None), (GET, GET_SMALL), (STREAM, message(HELLO)[:-1])])
@beside_another_caller
async def test_a_request_that_stops_is_ended(node, path, body):
    """A stream that is idle between two messages stays."""
    client = await node.connect()
    stalled = client.responses[client.start(call_block(path), body, ends=False)]
    idle = client.responses[client.start(call_block(STREAM), message(HELLO), ends=False)]
    await node.check(client, limits.REQUEST_CHECKS_MAX)
    assert not stalled.is_over
    await node.check(client)
    assert (stalled.status, idle.is_over) == (Code.DEADLINE_EXCEEDED, False)


@pytest.mark.parametrize("is_evicted", [False, True])
@beside_another_caller
async def test_a_repeated_write_that_the_port_ends_has_an_unknown_outcome(node, monkeypatch, is_evicted):
    """The attempt before it may have taken effect."""
    client = await node.connect()
    if is_evicted:
        monkeypatch.setattr(limits, "NODE_RECEIVED_BYTES_MAX", 100 * KIB)
    block = call_block(PUT, {"grpc-previous-rpc-attempts": "1"})
    await client.upload(number := client.start(block), put_of(500 * KIB)[:-1], ends=False)
    await client.settle()
    await node.check(client, limits.REQUEST_CHECKS_MAX + 2)  # the first check still sees the upload
    encoded = (await client.response(number)).fields["holdfast-error-bin"]
    found = types.Error.FromString(base64.b64decode(encoded + "=="))
    reason = types.REASON_BUSY if is_evicted else types.REASON_DEADLINE
    assert (found.reason, found.outcome) == (reason, types.OUTCOME_UNKNOWN)


@beside_another_caller
async def test_a_repeat_that_misses_its_namespace_does_not_deny_the_first_attempt(node):
    """Another node may have known the namespace."""
    client = await node.connect()
    headers = {"grpc-previous-rpc-attempts": "1", "idempotency-key": "x", "holdfast-namespace": "new"}
    await client.upload(number := client.start(call_block(PUT, headers)), put_of(100))
    encoded = (await client.response(number)).fields["holdfast-error-bin"]
    found = types.Error.FromString(base64.b64decode(encoded + "=="))
    assert (found.reason, found.outcome) == (types.REASON_UNKNOWN_NAMESPACE, types.OUTCOME_UNKNOWN)


@beside_another_caller
async def test_a_slow_upload_and_the_request_behind_it_are_served(node):
    """A client may send the headers of all calls first, and then their bodies one after the other."""
    client, body = await node.connect(), put_of(20_000)
    first, second = client.start(call_block(PUT)), client.start(call_block(PUT))
    for at in range(0, len(body), 2000):
        client.send(h2.data(first, body[at : at + 2000], ends=False))
        await node.check(client)
    client.send(h2.data(first, b""), h2.data(second, body))
    assert [(await client.response(number)).status for number in (first, second)] == [0, 0]


@pytest.mark.parametrize(
    ("path", "body", "ends"),
    [(PUT, put_of(MIB)[: 900 * KIB], False), (WATCH_HEALTH, message(padding(900 * KIB)), True)],
)
@beside_another_caller
async def test_requests_share_a_budget_and_old_ones_give_way(node, monkeypatch, path, body, ends):
    """Small requests have a reserve. A stream that lasts cannot keep its share for ever."""
    monkeypatch.setattr(limits, "NODE_RECEIVED_BYTES_MAX", 901 * KIB)
    monkeypatch.setattr(memory, "STALE_S", 1e6)
    holder, client = await node.connect(), await node.connect()
    await holder.upload(held := holder.start(call_block(path)), body, ends=ends)
    await holder.settle()
    await node.serve_another()
    for stale_s, status in ((1e6, Code.RESOURCE_EXHAUSTED), (0, 0)):
        monkeypatch.setattr(memory, "STALE_S", stale_s)
        assert not holder.responses[held].is_over
        await client.upload(number := client.start(call_block(PUT)), put_of(500 * KIB))
        assert (await client.response(number)).status == status
    assert (await holder.response(held)).fields["holdfast-retry-after-ms"] == "500"


@beside_another_caller
async def test_a_request_is_counted_as_long_as_its_handler_has_it(node, monkeypatch):
    """A reset does not free it earlier, and a response that is not taken does not keep it longer."""
    counted, flush = [], Arrivals._admit
    monkeypatch.setattr(
        Arrivals, "_admit", lambda *given: (counted.append(node.port.received.bytes), flush(*given))
    )
    client, body = await node.connect(h2.preface(window=0)), put_of(8000)
    client.send(h2.headers(1, call_block(PUT)), h2.data(1, body), h2.reset(1))
    await reached(lambda: counted and not node.port.received.bytes)
    assert counted[0] == len(body) - 5
    client.send(h2.headers(3, call_block(PUT)), h2.data(3, body))
    await client.until(lambda: client.responses[3].blocks)
    assert (node.port.calls.open, node.port.received.bytes) == (1, 0)


@beside_another_caller
async def test_a_frame_of_the_direct_path_is_counted_and_may_not_stop(node):
    """The connection is closed, as for every fault on this path."""
    client = await node.connect(framed(OPENING) + framed(bytes(MIB))[: 100 * KIB])
    await reached(lambda: node.port.received.bytes == 100 * KIB)
    await node.serve_another()
    for _ in range(limits.REQUEST_CHECKS_MAX + 1):
        assert not node.connection_of(client)._transport.is_closing()
        node.connection_of(client).check()
    await client.until()


# ---- clients that do not read ----


@beside_another_caller
async def test_one_loop_turn_answers_as_many_reads_as_it_can_receive(node):
    """Otherwise a queue grows, in which other callers wait behind a flood."""
    await node.stub.Put(pb.PutRequest(key={"key": b"medium"}, put={"value": bytes(7 * KIB)}))
    client, body = await node.connect(h2.preface(window=0)), get_of(b"medium")
    await client.settle()
    named = {":path": GET, ":authority": "node", "content-type": "application/grpc"}
    first = b"\x83\x86" + b"".join(b"\x40" + h2.block({name: named[name]})[1:] for name in named)
    again = b"\x83\x86\xc0\xbf\xbe"  # from HPACK's tables, so that all calls fit into one read
    client.send(*(h2.headers(n, again if n > 1 else first) + h2.data(n, body) for n in range(1, 1200, 2)))
    while not node.port.untaken.bytes:  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert node.port.untaken.bytes > 3 * limits.RESPONSE_BYTES


@beside_another_caller
async def test_a_response_is_cancelled_only_if_the_client_reads_none_of_it(node):
    """A slow reader may take any time."""
    client = await node.connect(h2.preface(window=0))
    slow, stopped = (client.start(call_block(GET), GET_LARGE) for _ in range(2))
    await reached(lambda: node.port.untaken.bytes > 2 * MIB)
    for _ in range(limits.RESPONSE_CHECKS_MAX + 2):
        assert not client.responses[stopped].is_over
        client.send(h2.grant(slow, 100))
        await node.check(client)
    client.send(h2.grant(slow, 2 * MIB))
    assert client.responses[stopped].reset == h2.CANCEL
    assert LARGE in (await client.response(slow)).body


@beside_another_caller
async def test_the_connection_with_the_most_unread_responses_is_closed(node, monkeypatch):
    """Others keep theirs."""
    monkeypatch.setattr(limits, "NODE_UNREAD_BYTES_MAX", 4 * MIB)
    modest, greedy = [await node.connect(h2.preface(window=0)) for _ in range(2)]
    number = modest.start(call_block(GET), GET_LARGE)
    for _ in range(4):
        greedy.start(call_block(GET), GET_LARGE)
    await greedy.until()
    modest.send(h2.grant(number, 2 * MIB))
    assert (await modest.response(number)).status == 0


@beside_another_caller
async def test_the_node_stops_reading_from_a_client_that_reads_no_responses(node):
    """Otherwise the answers to its frames would pile up without a limit. It continues when it reads."""
    client, connection, numbers = await unread(node, 12)
    client.send(frame(h2.PING, payload=bytes(8)))
    numbers.append(client.start(call_block(GET), GET_SMALL))
    await node.serve_another()
    assert numbers[-1] not in connection.grpc.h2.streams
    client.transport.resume_reading()
    assert {(await client.response(number)).status for number in numbers} == {0}


@beside_another_caller
async def test_a_slow_reader_is_alive_until_it_stops(node):
    """It cannot answer a ping that waits behind its responses."""
    client, connection, _ = await unread(node, 24)
    with client.transport.get_extra_info("socket").dup() as same:
        for _ in range(2 * node.port.close_after_checks):
            connection.check()
            for _ in range(2):  # enough for the kernel to announce more room
                left = 256 * KIB
                while left:
                    left -= len(await asyncio.get_running_loop().sock_recv(same, left))
    assert not connection._is_closed
    while not connection._is_closed:
        connection.check()
        await asyncio.sleep(0)


# ---- the end of a connection ----


@beside_another_caller
async def test_a_graceful_close_sends_two_goaways_and_fails_no_call(node):
    """A call that crosses the first GOAWAY is served. The second follows the client's pong."""
    client = await node.connect()
    client.answers = False
    await client.settle()
    node.connection_of(client).say_goodbye()
    await client.settle()
    crossing = client.start(call_block(GET))
    await client.settle()
    assert (client.notices, client.goaways[0][:2]) == ([h2.GOAWAY, h2.PING], (2**31 - 1, h2.NO_ERROR))
    client.send(frame(h2.PING, h2.ACK, 0, client.pings[0]))
    await client.until(lambda: len(client.goaways) == 2)
    assert client.goaways[1][:2] == (crossing, h2.NO_ERROR)
    late = client.start(call_block(GET), GET_SMALL)
    client.send(h2.data(crossing, GET_SMALL))
    await client.until()
    assert (client.responses[crossing].status, client.responses[late].blocks) == (0, [])


@beside_another_caller
async def test_the_last_response_of_a_connection_arrives_whole(node):
    """The client still sends while the response is in the kernel. A closed socket would reset."""
    client = await node.connect()
    client.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * KIB)
    number = client.start(call_block(GET))
    await client.settle()
    (connection := node.connection_of(client)).say_goodbye()
    await client.until(lambda: len(client.goaways) == 2)
    connection._transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * MIB)
    client.transport.pause_reading()
    client.send(h2.data(number, GET_LARGE))
    await node.serve_another()
    client.send(h2.grant(number, 1))
    client.transport.resume_reading()
    assert LARGE in (await client.response(number)).body


@beside_another_caller
async def test_a_lost_connection_needs_no_garbage_collector(node):
    """It runs rarely, and buffers would wait for it."""
    gc.collect()
    gc.disable()
    try:
        before = _network_objects()
        client = await node.connect(h2.preface(window=0))
        for path, body in ((GET, GET_LARGE), (WATCH_HEALTH, message(b"")), (STREAM, message(b"x", 1))):
            response = client.responses[client.start(call_block(path), body)]
            await client.until(lambda response=response: response.blocks)
        client.start(call_block(STREAM), message(HELLO), ends=False)
        direct = await node.connect(framed(OPENING) + framed(HELLO))
        await direct.until(lambda: direct.unparsed or direct.responses)
        await node.forget_clients()
        await reached(lambda: _network_objects() <= before)
    finally:
        gc.enable()


def _network_objects():
    kinds = {Connection, GrpcConnection, GrpcCall, AcceptedDirect}
    return {id(each) for each in gc.get_objects() if type(each) in kinds}
