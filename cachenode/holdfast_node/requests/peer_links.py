"""Sends one operation of a unary call to another node, over Cache.Stream, as SDK clients do.

A stream belongs to a session, so the shard can recognise a write that is sent twice. Every released version
of the node supports this. A node that does not answer is pinged, and given up after the same time as in the
SDK (holdfast/_shared/link/liveness.py).

A stream carries one frame at a time and is then reused for its session; peer_turns.py limits how many
there are. Choosing nodes and retrying is the job of calls.py.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, NamedTuple

import grpc
from holdfast._shared.link.group_clocks import GroupClocks
from holdfast._shared.link.liveness import CHECK_INTERVAL_S, PeerLiveness
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.node.forwarder import Forwarder
from holdfast_node.rpc.unary.peer_turns import Turns

STREAM = "/holdfast.v1.Cache/Stream"
# Idle streams kept, over all nodes and sessions. Beyond it the oldest one is closed.
IDLE_MAX = 128
# How many reads of CHECK_INTERVAL_S wait for the welcome of a new stream. Doubles after each failure, as the
# node may be far away or busy. Counts reads, not seconds, so that a stall of this process uses up no time.
WELCOME_READS = 8
WELCOME_DOUBLINGS = 2
# How long a node counts as unresponsive after it did not answer.
UNRESPONSIVE_S = 1.0
# How long a large request may take to send. The time to answer is measured after that.
SEND_S = 2.0
_EOF: Any = grpc.aio.EOF  # type: ignore[attr-defined]  # the stubs lack it
_PING = pb.StreamRequest(ping=True).SerializeToString()

Take = Callable[[pb.Answers, pb.Result], None]


class StreamLost(Exception):
    """The stream has ended or the node does not answer; the message is the cause."""


class PeerStream:
    """One stream to another node."""

    def __init__(self, rpc: Any, now: Callable[[], float]) -> None:
        self.welcome = pb.Welcome()
        self._rpc = rpc
        self._now = now
        self._liveness = PeerLiveness()
        self._reading: asyncio.Future[Any] | None = None
        self._writing: asyncio.Future[Any] | None = None

    async def open(self, session: bytes, reads: int) -> None:
        """Sends the hello and waits for the welcome. Raises StreamLost, and is then closed."""
        self._write(pb.StreamRequest(hello=pb.Hello(session=session, client="a node")).SerializeToString())
        with contextlib.ExitStack() as unless_welcomed:
            unless_welcomed.callback(self.close)
            for _ in range(reads):
                response = await self._read()
                if response is not None:
                    self.welcome = response.welcome
                    self._liveness.can_ping = response.welcome.answers_pings
                    unless_welcomed.pop_all()
                    return
        raise StreamLost("no welcome in time")

    async def ask(self, request: pb.StreamRequest, take: Take) -> None:
        """Sends a frame and passes on each result as it arrives. Raises StreamLost."""
        left = {operation.sequence for operation in request.operations}
        began = self._now()
        self._liveness.expect_answer(began)
        self._liveness.start_checks(began)
        self._write(request.SerializeToString())
        while left:
            response = await self._read()
            now = self._now()
            if response is None:
                self._check(now, began)
                continue
            self._liveness.record_message(now, is_answer=not response.pong)
            for answers in response.answers:
                for result in answers.results:
                    if result.sequence in left or not result.sequence:
                        left -= {result.sequence} if result.sequence else left
                        take(answers, result)

    def _check(self, now: float, began: float) -> None:
        """Pings the node when it does not answer. Raises StreamLost when it does not answer that either."""
        assert self._writing is not None, "an operation was sent"
        if not self._writing.done() and now - began < SEND_S:
            self._liveness.expect_answer(now)
        action = self._liveness.check(now)
        if action.failure:
            raise StreamLost(action.failure)
        if action.ping and self._writing.done():
            self._write(_PING)

    def _write(self, data: bytes) -> None:
        self._writing = asyncio.ensure_future(self._rpc.write(data))
        self._writing.add_done_callback(_retrieve)  # if it fails, reading fails too

    async def _read(self) -> pb.StreamResponse | None:
        """The next response; None if none arrives within CHECK_INTERVAL_S. Raises StreamLost."""
        if self._reading is None:
            self._reading = asyncio.ensure_future(self._rpc.read())
            self._reading.add_done_callback(_retrieve)
        await asyncio.wait((self._reading,), timeout=CHECK_INTERVAL_S)
        if not self._reading.done():
            return None
        reading, self._reading = self._reading, None
        if reading.cancelled():
            raise StreamLost("cancelled")
        problem = reading.exception()
        if isinstance(problem, grpc.aio.AioRpcError):
            raise StreamLost(f"{problem.code().name}: {problem.details()}")
        if problem is not None:
            raise problem
        if reading.result() is _EOF:
            raise StreamLost("closed by the node")
        return pb.StreamResponse.FromString(reading.result())

    def rest(self, lost: Callable[[], None]) -> None:
        """Marks the stream idle. lost: called if the node ends it before the next `ask`."""
        if self._reading is None:
            self._reading = asyncio.ensure_future(self._rpc.read())
            self._reading.add_done_callback(_retrieve)
        self._reading.add_done_callback(lambda _: lost())

    def close(self) -> None:
        """Ends the stream."""
        self._rpc.cancel()
        for unfinished in (self._writing, self._reading):
            if unfinished is not None:
                unfinished.cancel()  # gRPC may never end them, and asyncio logs tasks that are dropped


def _retrieve(future: asyncio.Future[Any]) -> None:
    """Marks an exception as retrieved, or asyncio would log it; the next read raises its cause."""
    if not future.cancelled():
        future.exception()


def _drop(
    turns: Turns[PeerStream] | None, stream: PeerStream | None, sent: bool, why: Exception | None = None
) -> None:
    """Ends a failed call's turn and its stream, as far as it had them. sent: the stream was open."""
    if stream is not None:
        stream.close()
    if turns is not None:
        silent = isinstance(why, StreamLost) and not sent
        turns.lost(opening=not sent, why=why if silent else None)


class _Failures(NamedTuple):
    """Failures of one node in a row. until: monotonic seconds until which it counts as unresponsive."""

    until: float
    in_a_row: int


class PeerCalls:
    """Streams to the other nodes."""

    def __init__(self, forwarder: Forwarder, now: Callable[[], float]) -> None:
        self._forwarder = forwarder
        self._now = now
        self._idle: OrderedDict[PeerStream, tuple[str, bytes]] = OrderedDict()
        self._turns: dict[tuple[str, bytes], Turns[PeerStream]] = {}
        self._failures: dict[str, _Failures] = {}
        self.clocks = GroupClocks()
        """The groups' clocks, learned from answers; counted in this node's monotonic ms."""

    def is_unresponsive(self, address: str) -> bool:
        """Whether the node at this address failed to answer within the last second."""
        known = self._failures.get(address)
        return known is not None and self._now() < known.until

    async def ask(
        self, address: str, session: bytes, request: pb.StreamRequest, *, deadline: float, is_write: bool
    ) -> tuple[pb.Answers, pb.Result]:
        """Sends a request with one operation to the node at `address`; returns its successful answer.

        Raises:
            HoldfastError: the node's own error with all its fields. STOPPED or DEADLINE if it did not answer;
                then the outcome of a write that was sent is unknown.
        """
        found: list[tuple[pb.Answers, pb.Result]] = []
        await self._exchange(
            address, session, request, lambda *both: found.append(both), deadline=deadline, is_write=is_write
        )
        answers, result = found[0]
        if result.HasField("error"):
            raise wire.failure(result.error, result.revision)
        return answers, result

    async def _exchange(
        self,
        address: str,
        session: bytes,
        request: pb.StreamRequest,
        take: Take,
        *,
        deadline: float,
        is_write: bool,
    ) -> None:
        def learn_and_take(answers: pb.Answers, result: pb.Result) -> None:
            if answers.stamp_ms and answers.token.group:
                self.clocks.learn(answers.token.group, answers.stamp_ms, 1000 * self._now())
            take(answers, result)

        sent = False
        stream: PeerStream | None = None
        turns: Turns[PeerStream] | None = None
        try:
            async with asyncio.timeout(max(0.0, deadline - self._now())):
                turns, stream = await self._turn(address, session)
                if stream is None:
                    stream = await self._open(address, session)
                    for stamp in stream.welcome.stamps:
                        self.clocks.learn(stamp.group, stamp.stamp_ms, 1000 * self._now())
                    turns.opened()
                sent = True
                await stream.ask(request, learn_and_take)
        except (StreamLost, TimeoutError) as lost:
            _drop(turns, stream, sent, lost)
            raise self._unanswered(address, lost, in_doubt=sent and is_write) from None
        except BaseException:  # cancelled by the caller: the answer would be read by the next call
            _drop(turns, stream, sent)
            raise
        self._failures.pop(address, None)
        if not turns.give_back(stream):
            self._keep(stream, address, session)

    async def _open(self, address: str, session: bytes) -> PeerStream:
        start = self._forwarder.channel(address).stream_stream(STREAM)
        stream = PeerStream(start(metadata=self._forwarder.metadata()), self._now)
        await stream.open(session, self._welcome_reads(address))
        return stream

    def _welcome_reads(self, address: str) -> int:
        known = self._failures.get(address)
        return WELCOME_READS << min(known.in_a_row if known else 0, WELCOME_DOUBLINGS)

    def _unanswered(self, address: str, lost: Exception, *, in_doubt: bool) -> HoldfastError:
        outcome = Outcome.UNKNOWN if in_doubt else Outcome.REFUSED
        if isinstance(lost, TimeoutError):
            message = f"the deadline passed before the node at {address} answered"
            return error(Reason.DEADLINE, message, outcome=outcome)
        known = self._failures.get(address)
        self._failures[address] = _Failures(self._now() + UNRESPONSIVE_S, known.in_a_row + 1 if known else 1)
        return error(Reason.STOPPED, f"the node at {address} did not answer: {lost}", outcome=outcome)

    async def _turn(self, address: str, session: bytes) -> tuple[Turns[PeerStream], PeerStream | None]:
        """Waits until the call may use a stream. Returns an open one, or None to open one."""
        key = (address, session)
        turns = self._turns.get(key)
        if turns is None:
            self._turns = {key: turns for key, turns in self._turns.items() if turns.in_use}
            turns = self._turns[key] = Turns(PeerStream.close)
        for stream in reversed(self._idle):
            if self._idle[stream] == key:
                del self._idle[stream]
                turns.in_use += 1
                return turns, stream
        return turns, await turns.take()

    def _keep(self, stream: PeerStream, address: str, session: bytes) -> None:
        self._idle[stream] = (address, session)
        stream.rest(lambda: self._lost(stream))
        if len(self._idle) > IDLE_MAX:
            oldest, _ = self._idle.popitem(last=False)
            oldest.close()

    def _lost(self, stream: PeerStream) -> None:
        if self._idle.pop(stream, None) is not None:
            stream.close()
