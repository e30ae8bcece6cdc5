"""A proxy that answers in place of a node."""

import asyncio
import contextlib

import h2.config
import h2.connection
import h2.events
import holdfast
import pytest
from holdfast._admin.connection import Connection
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast.v1 import placement_pb2

from tests.sockets import serving

DENIALS = [(401, Reason.UNAUTHENTICATED), (403, Reason.PERMISSION_DENIED)]


def proxy(status):
    """Answers each request with an error page, as soon as it has the headers."""

    async def serve(reader, writer):
        peer = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        peer.initiate_connection()
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                for event in peer.receive_data(data):
                    if isinstance(event, h2.events.RequestReceived):
                        headers = [(":status", str(status)), ("content-type", "text/html")]
                        peer.send_headers(event.stream_id, headers)
                        peer.send_data(event.stream_id, b"<html>", end_stream=True)
                writer.write(peer.data_to_send())

    return serve


async def put(endpoints, timeout_s):
    async with holdfast.connect(endpoints, timeout_s=timeout_s) as client:
        await client.put("k", "v")


async def query(endpoints, timeout_s):
    async with Connection(endpoints, timeout_s) as admin:
        await admin.get_map(placement_pb2.GetMapRequest())


def failure_of(call, statuses, timeout_s):
    async def run():
        async with contextlib.AsyncExitStack() as stack:
            endpoints = [await stack.enter_async_context(serving(proxy(each))) for each in statuses]
            with pytest.raises(holdfast.HoldfastError) as caught:
                await call(endpoints, timeout_s)
            return caught.value

    return asyncio.run(run())


@pytest.mark.parametrize("call", [put, query])
@pytest.mark.parametrize(("status", "reason"), DENIALS)
def test_a_denial_at_all_endpoints_is_final(call, status, reason):
    failure = failure_of(call, [status, status], timeout_s=10)

    assert (failure.reason, failure.outcome) == (reason, Outcome.REFUSED)
    assert f"HTTP status {status}" in failure.message
    assert "proxy" in failure.message


@pytest.mark.parametrize("call", [put, query])
def test_a_denial_is_not_final_while_another_endpoint_may_recover(call):
    assert failure_of(call, [403, 503], timeout_s=0.3).reason in (Reason.DEADLINE, Reason.STOPPED)
