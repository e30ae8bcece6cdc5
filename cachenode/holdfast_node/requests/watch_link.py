"""A node as the client of a Watch.Watch stream: it starts watches and passes each response to its receiver.

Invariant: a watch that was not cancelled here ends with one `cancelled` response, even if the stream breaks.

Device signals (devices/signals.py) and feeds of prefixes (rpc/prefix/feed.py) decide where to watch, and when
to leave a replica.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable

from holdfast._shared.network.direct import EOF, TURN_MESSAGES
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol import wire
from holdfast.errors import Reason, error
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests.call import Stream
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.messages import error_message

_ACCESS_VERSION_TAG = pb.WatchResponse(access_version=1).SerializeToString()[:1]
Receiver = Callable[[pb.WatchResponse], None]
Serve = Callable[[Stream], Awaitable[None]]
"""Answers the requests of a stream until it breaks."""


async def relay(forwarder: Forwarder, context: NodeContext, node: int, stream: Stream) -> None:
    """Relays a watch stream to another node, until the call ends or that node is unreachable.

    This node calls under its own identity, and checks its callers' permissions itself. The stream therefore
    pauses while the other node has newer permissions.
    """
    call = forwarder.channel(context.address_of(node)).stream(wire.WATCH, forwarder.metadata())
    relaying = asyncio.current_task()
    assert relaying is not None, "it is a coroutine"

    def end_if_unreachable() -> None:
        if node in context.unreachable:
            relaying.cancel()

    async def send_requests() -> None:
        with contextlib.suppress(TransportError):  # the reader sees it too
            while True:
                await call.write(await stream.read())

    sender = asyncio.create_task(send_requests())
    context.loss_listeners.add(end_if_unreachable)
    try:
        with contextlib.suppress(TransportError):
            while (data := await call.read()) is not EOF:
                if data.startswith(_ACCESS_VERSION_TAG):
                    await context.authorizer.reached(pb.WatchResponse.FromString(data).access_version)
                else:
                    await stream.write(data)
    finally:
        context.loss_listeners.discard(end_if_unreachable)
        sender.cancel()
        call.cancel()


class WatchLink:
    """The client side of one watch stream. The side that serves it sees it as a `Stream`."""

    def __init__(self, serve: Serve, has_capacity: asyncio.Event | None = None) -> None:
        """Starts serving the stream.

        While `has_capacity` is not set, no response is accepted, so the other side must wait.
        """
        self.is_over = False
        self._has_capacity = has_capacity
        self._receivers: dict[int, Receiver] = {}
        self._numbers = itertools.count(1)
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self.task = asyncio.create_task(self._run(serve), name="holdfast-watch-link")

    def __len__(self) -> int:
        return len(self._receivers)

    def start(self, start: pb.WatchStart, receiver: Receiver) -> int:
        """Starts a watch. Returns its number."""
        number = next(self._numbers)
        self._receivers[number] = receiver
        self._requests.put_nowait(pb.WatchRequest(watch=number, start=start, packed=True).SerializeToString())
        return number

    def cancel(self, number: int) -> None:
        """Ends a watch. Its receiver gets nothing more. Idempotent."""
        if self._receivers.pop(number, None) is not None:
            self._requests.put_nowait(wire.watch_cancel(number))

    def probe(self, number: int) -> None:
        """Asks how fresh the watches are, see holdfast.v1.WatchProbe."""
        self._requests.put_nowait(wire.watch_probe(number))

    def close(self) -> None:
        """Ends the stream. Receivers get nothing more."""
        self.is_over = True
        self._receivers.clear()
        self.task.cancel()

    async def _run(self, serve: Serve) -> None:
        try:
            await serve(self)
        finally:
            self.is_over = True
            broken = error_message(error(Reason.STOPPED, "the stream to its replica has ended"))
            for number in list(self._receivers):
                self._deliver(pb.WatchResponse(watch=number, cancelled=broken))

    async def read(self) -> bytes:
        """Returns the next request for the serving side."""
        if (self._requests.qsize() + 1) % TURN_MESSAGES == 0:
            await asyncio.sleep(0)  # thousands of starts in a row would delay heartbeats
        return await self._requests.get()

    async def write(self, data: bytes, /) -> None:
        """Delivers the responses in a message to their receivers."""
        for response in wire.watch_responses(data):
            while self._has_capacity is not None and not self._has_capacity.is_set():
                await self._has_capacity.wait()
            self._deliver(response)

    def _deliver(self, response: pb.WatchResponse) -> None:
        find = self._receivers.pop if response.HasField("cancelled") else self._receivers.get
        if (receiver := find(response.watch, None)) is not None:
            receiver(response)
