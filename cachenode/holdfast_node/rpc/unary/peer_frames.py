"""Sends the operations that one pass of the event loop has for a node in one frame.

It prefers the direct path: a new gRPC stream would wait behind all the calls of a returning fleet.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from google.protobuf.message import DecodeError
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.peer_links import PeerCalls, PeerStream, StreamLost

OPERATIONS_MAX = 256
DIAL_S = 0.5
GRPC_S = 2.0
"""After the direct path has failed, new streams use gRPC for so long."""
_Answer = tuple[pb.Answers, pb.Result]


class _Frame:
    def __init__(self, request: pb.StreamRequest) -> None:
        self.request = pb.StreamRequest(
            namespace=request.namespace,
            answered_below=request.answered_below,
            forwarded_for=request.forwarded_for,
        )
        self.size_bytes = 0
        self.waiting: dict[int, asyncio.Future[_Answer | HoldfastError]] = {}

    def answer(self, sequence: int, outcome: _Answer | HoldfastError) -> None:
        if (future := self.waiting.get(sequence)) is not None and not future.done():
            future.set_result(outcome)


class PeerFrames(PeerCalls):
    """For requests without a session token."""

    def __init__(self, forwarder: Forwarder, served: NodeContext) -> None:
        super().__init__(forwarder, served.now)
        self._served = served
        self._grpc_until: dict[str, float] = {}
        self._frames: dict[object, _Frame] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def ask(
        self, address: str, session: bytes, request: pb.StreamRequest, *, deadline: float, is_write: bool
    ) -> _Answer:
        key = address, session, request.namespace, request.forwarded_for, is_write
        frame = self._frames.get(key)
        if frame is None or len(frame.waiting) >= OPERATIONS_MAX or frame.size_bytes >= limits.MIB:
            frame = self._frames[key] = _Frame(request)
            self._tasks.add(task := asyncio.create_task(self._send(key, frame)))
            task.add_done_callback(self._tasks.discard)
        (operation,) = request.operations
        if not is_write:
            operation.sequence = len(frame.waiting) + 1
        frame.request.operations.append(operation)
        frame.request.timeout_ms = max(frame.request.timeout_ms, request.timeout_ms)
        frame.size_bytes += operation.ByteSize()
        future = frame.waiting[operation.sequence] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(deadline - self._now()):
                outcome: _Answer | HoldfastError = await future
        except TimeoutError as late:
            raise self._unanswered(address, late, in_doubt=is_write) from None
        if isinstance(outcome, HoldfastError):
            raise outcome
        return outcome

    async def _open(self, address: str, session: bytes) -> PeerStream:
        served = self._served
        if self._now() >= self._grpc_until.get(address, 0) and (port := served.direct_port_at(address)):
            with suppress(OSError, StreamLost, DecodeError):
                async with asyncio.timeout(DIAL_S):
                    connection = await self._forwarder.dial(address.rpartition(":")[0].strip("[]"), port)
                stream = PeerStream(connection, self._now)
                await stream.open(session, self._welcome_reads(address))
                if (stream.welcome.incarnation, served.address_of(stream.welcome.node)) == (
                    served.incarnation,
                    address,
                ):
                    return stream
                stream.close()
            self._grpc_until[address] = self._now() + GRPC_S
        return await super()._open(address, session)

    async def _send(self, key: tuple[str, bytes, str, str, bool], frame: _Frame) -> None:
        def take(answers: pb.Answers, result: pb.Result) -> None:
            failure = wire.failure(result.error, result.revision) if result.HasField("error") else None
            for sequence in (result.sequence,) if result.sequence else frame.waiting:
                frame.answer(sequence, failure or (answers, result))

        self._frames.pop(key, None)
        address, session, *_, is_write = key
        deadline = self._now() + frame.request.timeout_ms / 1000
        try:
            await self._exchange(address, session, frame.request, take, deadline=deadline, is_write=is_write)
        except HoldfastError as problem:
            for sequence in frame.waiting:
                frame.answer(sequence, problem)
