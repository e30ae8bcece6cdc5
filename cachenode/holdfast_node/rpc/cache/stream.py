"""Serves Cache.Stream for one client, over gRPC or the direct path. This is the hot path of the product.

Each frame becomes one batch for the executor. Its operations are decoded once, and their original bytes go
into the log (docs/decisions/0005-raw-frames.md).

Invariants:
- Every operation of every frame is answered exactly once. An invalid operation gets an error and does not end
  the stream. If the frame cannot be parsed, the error has sequence 0.
- A client has a limited number of unanswered frames; further frames are not read. Every operation ends by
  its deadline, so this wait ends.
- A frame that the node has no room for is refused without being decoded.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import lru_cache

from holdfast._shared.network.direct import EOF
from holdfast._shared.protocol.shard_messages import map_message
from holdfast.errors import HoldfastError
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.op import Op, row_count
from holdfast_node.requests import admission, messages
from holdfast_node.requests.answers import Answers
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Batch, Executor, Reply
from holdfast_node.requests.rows import take_apart
from holdfast_node.rpc import convert
from holdfast_node.v1 import frame_pb2 as private

_PONG = pb.StreamResponse(pong=True).SerializeToString()
_GOODBYE = pb.StreamResponse(goodbye=True).SerializeToString()
# Cached, because every stream begins with the map.
_map_message = lru_cache(maxsize=2)(map_message)


class Frame(Batch):
    """A frame with unanswered operations.

    Attributes:
        left: operations whose results have not been sent.
        working: operations that have no result yet, each row of columns counted as one.
    """

    __slots__ = ("left", "size_bytes", "working")

    def __init__(
        self,
        raw: private.RawStreamRequest,
        caller: Caller,
        session: bytes,
        reply: Callable[[Reply], None],
        now: float,
    ) -> None:
        super().__init__(
            caller,
            raw.namespace or DEFAULT_NAMESPACE,
            raw.session or session,
            reply,
            began=now,
            deadline=now + (raw.timeout_ms or limits.TIMEOUT_MS_DEFAULT) / 1000,
            token=raw.token,
            answered_below=raw.answered_below,
            tag=raw.tag,
        )
        self.size_bytes = self.left = self.working = 0


class CacheStream:
    """Serves one stream; `run` ends with it."""

    def __init__(self, context: NodeContext, call: Call, *, is_direct: bool = False) -> None:
        self._context = context
        self._stream = call.stream
        self._caller = call.caller
        self._is_direct = is_direct
        self._executor = Executor(context)
        self._session = b""
        self._window = limits.FRAMES_IN_FLIGHT_MAX
        self._open: set[Frame] = set()
        self._notices: list[bytes] = []  # welcome, pong, goodbye: sent before the answers
        self._over = False
        self._is_sending = False
        self._wake = asyncio.Event()
        self._fewer = asyncio.Event()
        self._answers = Answers(context, self._wake.set, for_node=call.caller.has_node_secret)

    async def run(self) -> None:
        """Reads frames until the client half-closes the stream, then sends the remaining results."""
        writer = asyncio.create_task(self._write(), name="holdfast-stream-writer")
        writer.add_done_callback(lambda _: self._fewer.set())
        try:
            while (data := await self._stream.read()) is not EOF:
                self.take(data)
                del data  # or an idle stream would keep its last frame
                while len(self._open) >= self._window:
                    await self._one_finished(writer)
            while self._open or self._notices or self._is_sending:
                await self._one_finished(writer)
        finally:
            self._abandon()  # first, because the wait below may be cancelled
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)

    async def _one_finished(self, writer: asyncio.Task[None]) -> None:
        """Waits until a response has been sent. Raises the error of the writer if it has failed."""
        self._fewer.clear()
        await self._fewer.wait()
        if writer.done():
            writer.result()

    def say_goodbye(self) -> None:
        """Asks the client to connect anew: the node shuts down, or its cluster was recovered."""
        self._notify(_GOODBYE)

    def _notify(self, notice: bytes) -> None:
        if notice not in self._notices:
            self._notices.append(notice)
            self._wake.set()

    # ---- frames in ------------------------------------------------------------------

    def take(self, data: bytes) -> None:
        """Handles one frame. Every operation in it will be answered."""
        context = self._context
        context.traffic.frames += 1
        context.traffic.direct_frames += self._is_direct
        try:
            raw = convert.frame_of(data)
        except HoldfastError as problem:
            self._refuse(self._frame(private.RawStreamRequest()), len(data), (), problem)
            return
        if raw.ping and self._session:
            self._notify(_PONG)
        refusal = (
            convert.frame_problem(len(data), raw)
            or self._greet(raw)
            or admission.stopped(context)
            or admission.refusal(context, len(data), len(raw.operations), raw.timeout_ms)
        )
        if refusal is not None:
            self._refuse(self._frame(raw), len(data), raw.operations, refusal)
        elif raw.operations:
            self._start(self._frame(raw), data, raw)

    def _frame(self, raw: private.RawStreamRequest) -> Frame:
        return Frame(raw, self._caller, self._session, self._queue, self._context.now())

    def _start(self, frame: Frame, data: bytes, raw: private.RawStreamRequest) -> None:
        context = self._context
        # The same version of the map is used to decode keys to places and to route them, so an operation
        # cannot reach a shard of a namespace with other units.
        units = context.routing.hashed_by(frame.namespace)
        ops = convert.operations_of(data, raw, units)
        valid = [op for op in ops if isinstance(op, Op)]
        rows = row_count(valid) + len(ops) - len(valid)
        if rows > limits.FRAME_OPERATIONS_MAX:
            self._refuse(frame, len(data), raw.operations, convert.too_many_operations(rows))
            return
        if context.gate.is_active:
            try:
                frame.caller = self._caller.of_frame(raw.forwarded_for)
            except HoldfastError as problem:
                self._refuse(frame, len(data), raw.operations, problem)
                return
        # The rows that a node forwards are independent calls, so they may be refused as a whole.
        is_ordered = not self._caller.has_node_secret
        if rows > len(ops) and is_ordered and take_apart(context, frame, raw.operations, ops):
            ops = convert.operations_of(raw.SerializeToString(), raw, units)
        self._count(frame, len(data), len(ops))
        frame.working = rows
        context.traffic.in_flight_operations += rows
        self._executor.run(frame, raw.operations, ops)

    def _greet(self, raw: private.RawStreamRequest) -> HoldfastError | None:
        if self._session and not raw.hello:
            return None
        try:
            session = convert.session_of(raw.hello)
        except HoldfastError as problem:
            return problem
        if self._session:
            same = session == self._session
            return None if same else messages.invalid("hello.session", "may not change within a stream")
        self._session = session
        self._notify(pb.StreamResponse(welcome=self._welcome()).SerializeToString())
        return None

    def _welcome(self) -> pb.Welcome:
        """Raises HoldfastError, which ends the stream, for an unknown caller and before a restore."""
        context = self._context
        shards = self._caller.visible(context.routing.live_map())
        if closed := context.gate.closed(""):
            raise closed
        if self._caller.is_node:
            self._window = limits.LINK_FRAMES_IN_FLIGHT_MAX
        return pb.Welcome(
            cluster_id=context.cluster_id,
            node=context.node,
            map=_map_message(shards),
            restricted=context.gate.enabled and not self._caller.grants("Cache/Stream").may_monitor,
            stamps=[
                pb.GroupStamp(group=shard.entry.group, stamp_ms=context.stamp_ms(shard))
                for shard in context.routing.local_shards()
                if not context.gate.enabled or shards.group(shard.entry.group)
            ],
            frames_in_flight_max=self._window,
            answers_pings=True,
            feature_level=context.feature_level,
            incarnation=context.incarnation,
            direct_address=context.direct_address,
            takes_tags=True,
        )

    def _count(self, frame: Frame, size_bytes: int, operations: int) -> None:
        frame.size_bytes, frame.left = size_bytes, operations
        self._open.add(frame)
        self._context.traffic.in_flight_bytes += size_bytes

    def _refuse(
        self, frame: Frame, size_bytes: int, operations: Sequence[bytes], problem: HoldfastError
    ) -> None:
        """Refuses a frame without decoding it. Operations beyond the limit share a result with sequence 0."""
        problem.__traceback__ = problem.__context__ = None  # they refer to the frame's bytes
        sequences = messages.sequences_of(operations[: limits.FRAME_OPERATIONS_MAX])
        if len(operations) != len(sequences) or not sequences:
            sequences.append(0)
        self._count(frame, size_bytes, len(sequences))
        frame.refuse_sequences(sequences, problem)

    # ---- answers out ----------------------------------------------------------------

    def _queue(self, reply: Reply) -> None:
        if self._over:
            self._context.unsent.settle(reply.owed)
            return
        answered = min(row_count(reply.ops), reply.batch.working)  # 0: refused without decoding
        reply.batch.working -= answered
        self._context.traffic.in_flight_operations -= answered
        self._answers.add(reply)

    async def _write(self) -> None:
        """Sends available results, as one response or several."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while True:
                response, answered = self._next_response()
                if not response:
                    break
                self._is_sending = True
                await self._stream.write(response)
                self._is_sending = False
                self._answers.release()
                for frame, count in answered:
                    frame.left -= count
                    if not frame.left:
                        self._finish(frame)
                self._fewer.set()

    def _next_response(self) -> tuple[bytes, list[tuple[Frame, int]]]:
        if self._notices:
            return self._notices.pop(0), []
        message, answered, _ = self._answers.take()
        if not answered:
            return b"", []
        data = message.SerializeToString()
        self._answers.hold(len(data))
        return data, answered

    def _finish(self, frame: Frame) -> None:
        self._open.discard(frame)
        traffic = self._context.traffic
        traffic.in_flight_bytes -= frame.size_bytes
        traffic.in_flight_operations -= frame.working  # rows of columns that were refused as a whole
        traffic.frame_seconds.add(self._context.now() - frame.began)

    def _abandon(self) -> None:
        """Drops the unanswered frames after the client has disconnected."""
        self._over = True
        self._answers.close()
        traffic = self._context.traffic
        traffic.in_flight_bytes -= sum(frame.size_bytes for frame in self._open)
        traffic.in_flight_operations -= sum(frame.working for frame in self._open)
        self._open.clear()
