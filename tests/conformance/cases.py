"""What every client must be able to do on every route. A case takes a client and the cluster behind it."""

from __future__ import annotations

import asyncio
import os
import re
import uuid

from grpc import StatusCode
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits

from tests.conformance.clients import Status, Unable
from tests.integration.process_cluster import eventually

CACHE, WATCH = "/holdfast.v1.Cache/", "/holdfast.v1.Watch/Watch"
# Each of its responses contains the request.
ECHO = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
LATE_S = 0.5


def new_key() -> pb.Key:
    return pb.Key(key_text=uuid.uuid4().hex)


def expect(status: Status, code: StatusCode, reason: Reason | None = None) -> None:
    assert status.code is code, f"{status.code.name} instead of {code.name}: {status.message}"
    assert reason in (None, status.error.reason), f"the trailers lack {reason.name}: {status.message}"


async def answer(client, method: str, request, **options):
    """The response of a unary call that must succeed."""
    responses, status = await client.unary(method, request, **options)
    expect(status, StatusCode.OK)
    (response,) = responses
    return response


async def put(client, key: pb.Key, value: bytes, **options) -> None:
    await answer(client, CACHE + "Put", pb.PutRequest(key=key, put=pb.Put(value=value)), **options)


async def get(client, key: pb.Key) -> bytes:
    return (await answer(client, CACHE + "Get", pb.GetRequest(key=key))).item.value


async def started_watch(client, key: pb.Key, **options):
    call = await client.stream(WATCH, **options)
    call.send(pb.WatchRequest(watch=1, start=pb.WatchStart(prefix_text=key.key_text)))
    if client.is_tool:  # they do not end while they wait for input
        call.close()
    assert (await call.response()).started
    return call


def echoed(text: str):
    return reflection_pb2.ServerReflectionRequest(host=text, list_services="*")


def watches(cluster) -> float:
    pages = (node.ask("/metrics")[1] for node in cluster.nodes.values())
    return sum(float(re.search(r"^holdfast_watches\S* (\S+)", page, re.MULTILINE)[1]) for page in pages)


async def fewer_watches(cluster, than: float) -> None:
    await asyncio.to_thread(eventually, lambda: watches(cluster) < than, "the node ends the watch", 5)


# ---- one client at a time ----


async def unary(client, _):
    """A value comes back, and a request may have no bytes."""
    await put(client, key := new_key(), b"eco")
    assert await get(client, key) == b"eco"
    check, serving = health_pb2.HealthCheckRequest(), health_pb2.HealthCheckResponse.SERVING
    while (await answer(client, "/grpc.health.v1.Health/Check", check)).status != serving:
        pass  # a node that has just started updates it a little later


async def many(client, _):
    """Each of 300 calls at a time gets its own response."""
    if client.is_tool:
        raise Unable("a tool makes one call at a time")
    request = pb.IncrementRequest(key=new_key(), increment=pb.Increment(by=1))
    responses = await asyncio.gather(*(answer(client, CACHE + "Increment", request) for _ in range(300)))
    assert sorted(response.number for response in responses) == list(range(1, 301))


async def large(client, _):
    """The largest value is taken, and a response of 3 MiB arrives."""
    await put(client, key := new_key(), value := os.urandom(limits.VALUE_BYTES_MAX))
    read = pb.TxnOperation(key=key.key_text.encode(), get=pb.Get())
    response = await answer(client, CACHE + "Txn", pb.TxnRequest(txn=pb.Txn(then=[read] * 3)))
    assert [result.value for result in response.result.results] == [value] * 3


async def too_large(client, _):
    """A message over the limit is refused while it is being sent, and the next call works."""
    request = pb.PutRequest(key=(key := new_key()), value_text="x" * limits.MESSAGE_BYTES_MAX)
    expect((await client.unary(CACHE + "Put", request))[1], StatusCode.RESOURCE_EXHAUSTED)
    assert await get(client, key) == b""


async def gzip(client, _):
    """Compressed requests are read: large ones, empty ones and those of a stream."""
    await put(client, key := new_key(), value := os.urandom(1000) * 500, gzip=True)
    assert await get(client, key) == value
    await answer(client, "/grpc.health.v1.Health/Check", health_pb2.HealthCheckRequest(), gzip=True)
    call = await client.stream(ECHO, gzip=True)
    for text in ("a" * 500, "b"):
        call.send(echoed(text))
        assert (await call.response()).original_request.host == text
    call.close()
    expect(await call.next(), StatusCode.OK)


async def deadline(client, cluster):
    """A stream ends at its deadline, for the client and for the node."""
    before = watches(cluster)
    call = await started_watch(client, new_key(), timeout_s=2)
    expect((await call.rest())[1], StatusCode.DEADLINE_EXCEEDED)
    await fewer_watches(cluster, than=before + 1)


async def cancel(client, cluster):
    """The node ends a stream that its client has cancelled, and the next call works."""
    call = await started_watch(client, key := new_key())
    during = watches(cluster)
    call.cancel()
    expect((await call.rest())[1], StatusCode.CANCELLED)
    await fewer_watches(cluster, than=during)
    assert await get(client, key) == b""


async def trailers(client, _):
    """An error arrives with its status, its binary details and a message that needs escaping."""
    name = "größe 100%"
    _, status = await client.unary(CACHE + "Get", pb.GetRequest(key=pb.Key(namespace=name, key_text="a")))
    assert name in status.error.message, status
    assert name in status.message, status
    request = pb.PutRequest(key=new_key(), put=pb.Put(if_present=True))
    expect(
        (await client.unary(CACHE + "Put", request))[1],
        StatusCode.FAILED_PRECONDITION,
        Reason.CONDITION_FAILED,
    )


async def bad_calls(client, _):
    """An unknown method has its status, and so has a stream that fails after a response while it is open."""
    expect((await client.unary(CACHE + "Unknown", b""))[1], StatusCode.UNIMPLEMENTED)
    call = await client.stream(ECHO)
    call.send(echoed("first"))
    await call.response()
    call.send(b"\xff")
    expect(await call.next(), StatusCode.INVALID_ARGUMENT, Reason.INVALID)


async def flooded_stream(client):
    """Asks for 12 MiB, in requests that are as large. Returns the call, and what to expect."""
    await put(client, key := new_key(), value := os.urandom(64 * limits.KIB))
    sequences = range(1, 3 * limits.FRAMES_IN_FLIGHT_MAX)
    # A node ignores `forwarded_for` from a client. Some routes hang if both directions are held up at once.
    ballast = "" if client.route.blocks_all else "x" * len(value)
    call = await client.stream(CACHE + "Stream")
    call.send(pb.StreamRequest(hello=pb.Hello(session=os.urandom(16))))
    for sequence in sequences:
        read = pb.Operation(sequence=sequence, key=key.key_text.encode(), get=pb.Get())
        call.send(pb.StreamRequest(operations=[read], forwarded_for=ballast, timeout_ms=60_000))
    call.close()
    return call, value, sequences


async def flow(client, _):
    """A client that begins to read late gets all responses."""
    call, value, sequences = await flooded_stream(client)
    await asyncio.sleep(LATE_S)
    responses, status = await call.rest()
    expect(status, StatusCode.OK)
    results = [result for response in responses for answers in response.answers for result in answers.results]
    assert not [result.error for result in results if result.value != value]
    assert sorted(result.sequence for result in results) == list(sequences)


async def unread(client, _):
    """A stream that is not read holds up no other call of its channel."""
    if client.is_tool:
        raise Unable("a tool makes one call at a time")
    if client.route.blocks_all:
        raise Unable("HAProxy 2.6 blocks the whole connection, also in front of a grpcio server")
    call, *_ = await flooded_stream(client)
    await asyncio.sleep(LATE_S)
    assert await get(client, new_key()) == b""
    call.cancel()


ALONE = (unary, many, large, too_large, gzip, deadline, cancel, trailers, bad_calls, flow, unread)

# ---- all clients at once ----
# Such a case awaits `event()` once. That returns when all have called it, and the event has then happened.


async def idle(client, event):
    """A watch and a channel outlast a silence in which the node pings and closes dead connections."""
    call = await started_watch(client, key := new_key())
    await event()
    await put(client, key, b"late")
    while not (response := await call.response()).events:
        pass
    assert response.events[0].value == b"late"
    call.cancel()


async def stop(client, event):
    """No call fails while the leader stops, and each increment counts once."""
    if client.is_tool and len(client.route.addresses) > 1:
        raise Unable("a tool connects to one node")
    request, numbers = pb.IncrementRequest(key=new_key(), increment=pb.Increment(by=1)), []

    async def increment() -> None:
        numbers.append((await answer(client, CACHE + "Increment", request)).number)

    async def keep_calling() -> None:
        while not stopped.done():
            await increment()
        await increment()

    await increment()
    stopped = asyncio.ensure_future(event())
    callers = (keep_calling() for _ in range(1 if client.is_tool else 4))
    for outcome in await asyncio.gather(*callers, return_exceptions=True):
        if outcome is not None:
            raise outcome
    assert sorted(numbers) == list(range(1, len(numbers) + 1))


async def stop_streams(client, event):
    """When all nodes stop, a stream ends as UNAVAILABLE, and its message says why."""
    call = await client.stream("/grpc.health.v1.Health/Watch")
    call.send(health_pb2.HealthCheckRequest())
    call.close()
    await call.response()
    await event()
    _, status = await call.rest()
    expect(status, StatusCode.UNAVAILABLE)
    assert "the node is shutting down" in status.message, status.message


async def _silence(_) -> None:
    await asyncio.sleep(5 * limits.CHECK_S)


async def _stop_leader(cluster) -> None:
    assert await asyncio.to_thread(lambda: cluster.leader().stop()) == 0


async def _stop_all(cluster) -> None:
    running = [node for node in cluster.nodes.values() if node.is_running()]
    assert not any(await asyncio.gather(*(asyncio.to_thread(node.stop) for node in running)))


TOGETHER = {idle: _silence, stop: _stop_leader, stop_streams: _stop_all}
