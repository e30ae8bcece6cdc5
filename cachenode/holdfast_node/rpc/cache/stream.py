"""Serves Cache.Stream for one client, over gRPC or the direct path. This is the hot path of the product.

Each operation of a frame is decoded once, and its original bytes go into the log. The operations are grouped
by shard into one write and one read for each level. So all work except decoding and encoding is done once for
each frame, not for each operation (docs/decisions/0005-raw-frames.md). answers.py sends the results.

Invariants:
- Every operation of every frame is answered exactly once. An invalid operation gets an error and does not end
  the stream. If the frame cannot be parsed, the error has sequence 0.
- A read sees the writes on its key that precede it in its frame: it starts after they are applied.
- A client has at most FRAMES_IN_FLIGHT_MAX unanswered frames; further frames are not read. Every operation
  ends by its deadline, so this wait ends.
- The bytes and operations in flight are limited over all streams. Above the limit, frames are refused with
  BUSY without being decoded.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Any

from holdfast._shared.network.direct import EOF, DirectConnection
from holdfast._shared.protocol.shard_messages import map_message
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, KeyRange
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.encoding.bounds import DecodeError
from holdfast_node.cache.op import GET, SCAN, Op, row_count
from holdfast_node.requests.answers import Answers, Frame, Reply
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.rows import take_apart
from holdfast_node.requests.unsent import SHARED
from holdfast_node.rpc import convert
from holdfast_node.shard.answer_size import answer_bytes, answers_values, too_large
from holdfast_node.shard.reads import Read
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.writes import Outcomes, Write, WriteDone
from holdfast_node.v1 import frame_pb2 as private

# Retry delay of refused callers: at least this, plus a random part of the time that the node needs for the
# operations it has accepted.
BUSY_RETRY_MS = 50
BUSY_RETRY_MS_MAX = 1000
_LEVELS = (None, *Level)
# Cached, because every stream begins with the map.
_map_message = lru_cache(maxsize=2)(map_message)

How = tuple[Any, ...]
"""Level, bound_ms and or_linearizable: a slice of an Op, which is the cheapest way to get them."""


class Part:
    """The operations of a frame for one shard. `after`: reads that must wait for writes of the same frame."""

    __slots__ = ("_keys", "_seen", "_spans", "after", "ops", "reads", "shard", "writes")

    def __init__(self, shard: Shard) -> None:
        self.shard = shard
        self.writes: list[bytes] = []
        self.ops: list[Op] = []
        self.reads: dict[How, list[Op]] = {}
        self.after: dict[How, list[Op]] = {}
        self._seen = 0
        self._keys: set[bytes] = set()
        self._spans: list[KeyRange] = []

    def read(self, op: Op) -> None:
        """Adds a read."""
        reads = self.after if self.ops and self._follows(op) else self.reads
        how = op[10:13]
        if how in reads:
            reads[how].append(op)
        else:
            reads[how] = [op]

    def _follows(self, op: Op) -> bool:
        for write in self.ops[self._seen :]:
            if write.range is not None:
                self._spans.append(write.range)
            else:
                self._keys.update(write.keys())
        self._seen = len(self.ops)
        if op.kind == GET:
            return op.key in self._keys or any(op.key in span for span in self._spans)
        if op.many is not None:
            return bool(self._spans) or not self._keys.isdisjoint(op.many.keys)
        assert op.range is not None, "a scan has a range"
        span = op.range
        return any(key in span for key in self._keys) or any(
            not span.intersect(other).is_empty() for other in self._spans
        )


class CacheStream:
    """Serves one stream; `run` ends with it."""

    def __init__(self, served: NodeContext, context: Any) -> None:
        self._served = served
        self._context = context
        self._is_direct = isinstance(context, DirectConnection)
        self._caller = served.caller(context)
        self._session = b""
        self._open: set[Frame] = set()
        self._over = False
        self._is_sending = False
        self._wake = asyncio.Event()
        self._fewer = asyncio.Event()
        self._answers = Answers(served, self._wake.set)

    async def run(self) -> None:
        """Reads frames until the client half-closes the stream, then sends the remaining results."""
        writer = asyncio.create_task(self._write(), name="holdfast-stream-writer")
        writer.add_done_callback(lambda _: self._fewer.set())
        try:
            while True:
                data = await self._context.read()
                if data is EOF:
                    break
                self.take(data)
                while len(self._open) >= limits.FRAMES_IN_FLIGHT_MAX:
                    await self._one_finished(writer)
            while self._open or self._answers.welcome or self._answers.pong or self._is_sending:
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
        """Announces that the node is about to shut down."""
        self._answers.goodbye = True
        self._wake.set()

    # ---- frames in ------------------------------------------------------------------

    def take(self, data: bytes) -> None:
        """Handles one frame. Every operation in it will be answered."""
        served = self._served
        served.traffic.frames += 1
        served.traffic.direct_frames += self._is_direct
        try:
            raw = convert.frame_of(data)
        except HoldfastError as problem:
            self._refuse(self._opened(len(data), 1), (0,), problem)
            return
        if raw.ping and self._session:
            self._answers.pong = True
            self._wake.set()
        refusal = convert.frame_problem(len(data), raw) or self._greet(raw) or self._no_room(len(data), raw)
        if refusal is not None:
            self._refuse_frame(len(data), raw.operations, refusal)
        elif raw.operations:
            # The same version of the map is used to decode keys to places and to route them, so an operation
            # cannot reach a shard of a namespace with other units.
            units = served.routing.hashed_by(raw.namespace or DEFAULT_NAMESPACE)
            ops = convert.operations_of(data, raw, units)
            valid = [op for op in ops if isinstance(op, Op)]
            rows = row_count(valid) + len(ops) - len(valid)
            if rows > limits.FRAME_OPERATIONS_MAX:
                self._refuse_frame(len(data), raw.operations, convert.too_many_operations(rows))
                return
            if rows > len(ops) and take_apart(served, self._caller, raw, ops):
                ops = convert.operations_of(raw.SerializeToString(), raw, units)
            frame = self._opened(len(data), len(ops))
            frame.working = rows
            served.traffic.in_flight_operations += frame.working
            self._dispatch(raw, ops, frame)

    def _greet(self, raw: private.RawStreamRequest) -> HoldfastError | None:
        if self._session and not raw.hello:
            return None
        try:
            session = convert.session_of(raw.hello)
        except HoldfastError as problem:
            return problem
        if self._session:
            same = session == self._session
            return None if same else convert.invalid("hello.session", "may not change within a stream")
        self._session = session
        self._answers.welcome = pb.StreamResponse(welcome=self._welcome()).SerializeToString()
        self._wake.set()
        return None

    def _welcome(self) -> pb.Welcome:
        """Raises HoldfastError, which ends the stream, for an unknown caller and before a restore."""
        served = self._served
        shards = self._caller.visible(served.routing.live_map())
        if closed := served.gate.closed(""):
            raise closed
        return pb.Welcome(
            cluster_id=served.cluster_id,
            node=served.node,
            map=_map_message(shards),
            restricted=served.gate.enabled and not self._caller.grants("Cache/Stream").may_monitor,
            stamps=[
                pb.GroupStamp(group=shard.entry.group, stamp_ms=served.stamp_ms(shard))
                for shard in served.routing.local_shards()
                if not served.gate.enabled or shards.group(shard.entry.group)
            ],
            frames_in_flight_max=limits.FRAMES_IN_FLIGHT_MAX,
            answers_pings=True,
            feature_level=served.feature_level,
            incarnation=served.incarnation,
            direct_address=served.direct_address,
        )

    def _no_room(self, size_bytes: int, raw: private.RawStreamRequest) -> HoldfastError | None:
        served, traffic = self._served, self._served.traffic
        if served.closing:
            return error(Reason.STOPPED, "the node is shutting down")
        if not raw.operations:
            return None
        if traffic.in_flight_bytes + size_bytes > limits.NODE_IN_FLIGHT_BYTES_MAX:
            held = f"{limits.NODE_IN_FLIGHT_BYTES_MAX} bytes"
        elif traffic.in_flight_operations + len(raw.operations) > _operations_max(raw.timeout_ms):
            held = f"{traffic.in_flight_operations} operations"
        else:
            return None
        message = f"the node holds {held} of unanswered frames"
        return error(Reason.BUSY, message, retry_after_ms=self._retry_after_ms())

    def _retry_after_ms(self) -> int:
        """A random delay, so that callers refused together do not retry together."""
        operations = self._served.traffic.in_flight_operations
        needs_ms = 1000 * operations // limits.NODE_IN_FLIGHT_OPERATIONS_A_SECOND
        return BUSY_RETRY_MS + random.randrange(max(BUSY_RETRY_MS, min(BUSY_RETRY_MS_MAX, needs_ms)))

    def _opened(self, size_bytes: int, operations: int) -> Frame:
        frame = Frame(size_bytes, operations, self._served.now())
        self._open.add(frame)
        self._served.traffic.in_flight_bytes += size_bytes
        return frame

    def _refuse_frame(self, size_bytes: int, operations: Sequence[bytes], problem: HoldfastError) -> None:
        """Refuses a frame without decoding it. Operations beyond the limit share a result with sequence 0."""
        sequences = list(convert.sequences_of(operations[: limits.FRAME_OPERATIONS_MAX]))
        if len(operations) != len(sequences) or not sequences:
            sequences.append(0)
        self._refuse(self._opened(size_bytes, len(sequences)), sequences, problem)

    def _refuse(self, frame: Frame, sequences: Sequence[int], problem: HoldfastError) -> None:
        self._queue(Reply(frame, None, [Op(sequence, 0, b"") for sequence in sequences], problem))

    def _dispatch(self, raw: private.RawStreamRequest, ops: Sequence[Op | DecodeError], frame: Frame) -> None:
        namespace = raw.namespace or DEFAULT_NAMESPACE
        sole = self._served.routing.sole(namespace)
        only = None if sole is None else Part(sole)
        parts: dict[int, Part] = {}
        pairs: Iterable[tuple[bytes, Op | DecodeError]] = zip(raw.operations, ops, strict=True)
        if self._served.gate.is_active:
            caller, skip = self._caller.of_frame(raw.forwarded_for), self._served.key_offset(namespace)
            try:
                if not caller.enter(namespace).permit_all(ops, skip):
                    pairs = self._permitted(caller, namespace, pairs, frame)
            except HoldfastError as problem:
                self._stop_counting(frame, frame.working)
                self._refuse(frame, convert.sequences_of(raw.operations), problem)
                return
        for data, op in pairs:
            if isinstance(op, DecodeError):
                self._refuse(frame, convert.sequences_of((data,)), convert.refusal_of(op))
                continue
            part = only or self._part(parts, namespace, op, frame)
            if part is None:
                continue
            if op[10]:  # a level: it reads
                part.read(op)
            else:
                part.writes.append(data)
                part.ops.append(op)
        timeout_ms = raw.timeout_ms or limits.TIMEOUT_MS_DEFAULT
        deadline = frame.began + timeout_ms / 1000
        for part in parts.values() if only is None else (only,):
            self._ask(part, raw, frame, deadline)

    def _permitted(
        self, caller: Caller, namespace: str, pairs: Iterable[tuple[bytes, Op | DecodeError]], frame: Frame
    ) -> Iterator[tuple[bytes, Op | DecodeError]]:
        """Refuses the operations that the caller has no right to, and yields the others."""
        for data, op in pairs:
            if isinstance(op, Op):
                try:
                    caller.check(namespace, op, self._served.key_offset(namespace))
                except HoldfastError as problem:
                    self._queue(Reply(frame, None, (op,), problem))
                    continue
            yield data, op

    def _part(self, parts: dict[int, Part], namespace: str, op: Op, frame: Frame) -> Part | None:
        """The part for the shard that serves the operation. None: the operation was refused."""
        routing = self._served.routing
        if op.key:
            shard = routing.locate(namespace, op.key)
        else:
            shard = routing.locate_operation(namespace, op, whole=op.kind != SCAN)
        if isinstance(shard, HoldfastError):
            self._queue(Reply(frame, None, (op,), shard))
            return None
        group = shard.entry.group
        part = parts.get(group)
        if part is None:
            part = parts[group] = Part(shard)
        return part

    def _ask(self, part: Part, raw: private.RawStreamRequest, frame: Frame, deadline: float) -> None:
        shard = part.shard
        owed = 0
        if any(map(answers_values, part.ops)):
            owed = self._set_aside(part, frame)
        writes = (
            self._propose(part, raw, self._wrote(frame, shard, part.ops, owed), deadline)
            if part.ops
            else None
        )
        for how, ops in part.after.items():
            self._read(shard, how, ops, raw, frame, deadline, writes)
        for how, ops in part.reads.items():
            self._read(shard, how, ops, raw, frame, deadline, None)

    def _propose(
        self, part: Part, raw: private.RawStreamRequest, done: WriteDone, deadline: float
    ) -> Write | None:
        """Passes the writes to their shard. None: they were refused."""
        shard, author = part.shard, ""
        if self._served.gate.is_active:
            caller, namespace = self._caller.of_frame(raw.forwarded_for), shard.entry.namespace
            try:
                done, author = caller.writing(namespace, part.ops, self._served.key_offset(namespace), done)
            except HoldfastError as problem:
                done(problem, shard.group.applied_index)
                return None
        return shard.write(self._session, raw.answered_below, part.writes, part.ops, deadline, done, author)

    def _set_aside(self, part: Part, frame: Frame) -> int:
        """Reserves memory for the values that writes will return, and refuses writes for which there is none.

        Writes of a frame are applied in order. So after a write refused with BUSY, all later ones are refused
        too.
        """
        shard = part.shard
        owed = 0
        ops: list[Op] = []
        writes: list[bytes] = []
        for at, (op, data) in enumerate(zip(part.ops, part.writes, strict=True)):
            size = answer_bytes(shard.state, op) if answers_values(op) and shard.is_leader else 0
            if size > limits.ANSWER_BYTES_MAX:
                problem = convert.invalid("txn", f"cannot be answered: {too_large(size)}")
                self._queue(Reply(frame, None, (op,), problem))
                continue
            if size and not SHARED.set_aside_for(size):
                message = f"the node holds {SHARED.set_aside} bytes of results for other writers"
                busy = error(Reason.BUSY, message, retry_after_ms=self._retry_after_ms())
                self._queue(Reply(frame, None, part.ops[at:], busy))
                break
            owed += size
            ops.append(op)
            writes.append(data)
        part.ops, part.writes = ops, writes
        return owed

    def _wrote(self, frame: Frame, shard: Shard, ops: list[Op], owed: int) -> WriteDone:
        def done(outcome: Outcomes | HoldfastError, applied_index: int) -> None:
            self._queue(Reply(frame, shard, ops, outcome, applied_index, owed))

        return done

    def _read(
        self,
        shard: Shard,
        how: How,
        ops: list[Op],
        raw: private.RawStreamRequest,
        frame: Frame,
        deadline: float,
        after: Write | None,
    ) -> None:
        def done(answer: Read | HoldfastError) -> None:
            self._queue(Reply(frame, shard, ops, answer))

        level, bound_ms, or_linearizable = how
        token = None
        if level == Level.SESSION:
            try:
                token = convert.token_of(raw.token, self._served.cluster_id, self._served.incarnation)
            except HoldfastError as problem:
                self._queue(Reply(frame, None, ops, problem))
                return
        shard.read(_LEVELS[level], bound_ms, or_linearizable, ops, token, deadline, done, after, done)

    # ---- answers out ----------------------------------------------------------------

    def _queue(self, reply: Reply) -> None:
        if self._over:
            SHARED.settle(reply.owed)
            return
        self._stop_counting(reply.frame, row_count(reply.ops))
        self._answers.add(reply)

    def _stop_counting(self, frame: Frame, operations: int) -> None:
        answered = min(operations, frame.working)  # 0: the frame was refused without decoding
        frame.working -= answered
        self._served.traffic.in_flight_operations -= answered

    async def _write(self) -> None:
        """Sends available results, as one response or several."""
        answers = self._answers
        while True:
            await self._wake.wait()
            self._wake.clear()
            while True:
                response, answered = answers.next_response()
                if response is None:
                    break
                self._is_sending = True
                await self._context.write(response)
                self._is_sending = False
                answers.has_left()
                for frame, count in answered:
                    frame.left -= count
                    if not frame.left:
                        self._finish(frame)
                self._fewer.set()

    def _finish(self, frame: Frame) -> None:
        self._open.discard(frame)
        traffic = self._served.traffic
        traffic.in_flight_bytes -= frame.size_bytes
        traffic.frame_seconds.add(self._served.now() - frame.began)

    def _abandon(self) -> None:
        """Drops the unanswered frames after the client has disconnected."""
        self._over = True
        self._answers.close()
        traffic = self._served.traffic
        traffic.in_flight_bytes -= sum(frame.size_bytes for frame in self._open)
        traffic.in_flight_operations -= sum(frame.working for frame in self._open)
        self._open.clear()


def _operations_max(timeout_ms: int) -> int:
    """The limit on operations in flight, over all streams, that applies to a frame with this timeout.

    A timeout above the default does not raise the limit: a patient caller must not take the room of others.
    """
    milliseconds = max(1000, min(timeout_ms or limits.TIMEOUT_MS_DEFAULT, limits.TIMEOUT_MS_DEFAULT))
    return limits.NODE_IN_FLIGHT_OPERATIONS_A_SECOND * milliseconds // 1000
