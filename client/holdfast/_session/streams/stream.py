"""A pipelined stream (Cache.Stream) to one node. It packs operations into frames and matches the answers.

Invariants:

- A call that was sent is in `outstanding` until its answer arrives or the stream ends.
- The stream ends once, with `StreamListener.on_end`, which receives all calls that are left.
- At most as many frames are unanswered as the node's welcome allows. Further calls wait, and the next frame
  is larger.
- The stream begins on gRPC. It moves to the direct path while no frame is unanswered, so frames keep their
  order.

The writer wakes up one turn of the event loop after the first call was queued, so calls of one turn share a
frame. A node that stops answering (`liveness.py`) is treated as if it had closed the connection.

Routing, retries and tokens are in `session.py`. See docs/design/client-session.md#frames.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from holdfast._session.call import SESSION, Call, Frame, HedgedRead
from holdfast._session.streams import frames
from holdfast._session.streams.frames import Rows
from holdfast._session.streams.listener import StreamListener
from holdfast._shared.link import awake, dial_slots
from holdfast._shared.link.direct_dial import DirectDialer, DirectTarget
from holdfast._shared.link.liveness import CHECK_INTERVAL_S, PeerLiveness
from holdfast._shared.network.channels import BytesStream, describe, refusal_of
from holdfast._shared.network.direct import EOF, DirectConnection
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Served

# A node accepts 4096. Smaller frames keep client, leader and followers busy at the same time: with one frame
# for 256 callers, each side would wait for the others in turn.
FRAME_OPERATIONS_MAX: Final = 128
SMALL_FRAMES_IN_FLIGHT: Final = 3
# The longest pause between small frames while one is unanswered, and at most half of the time a frame takes
# to be answered. A frame costs client and node, and a write's log entry three nodes, as much as about fifty
# operations, regardless of its size. So operations that arrive within a few ms should share one if the nodes
# are busy.
FRAME_PAUSE_S: Final = 0.005
PAUSE_SHARE: Final = 0.5
ANSWER_TIME_WEIGHT: Final = 0.1  # of the newest frame in the average answer time
WAIT_SHARE: Final = 0.5  # of a call's remaining time that it may wait here; the rest is for the node
FRAME_BYTES_MAX: Final = 3_670_016  # 3.5 MiB: with keys and token below the node's limit of 4 MiB
CONNECT_S: Final = 2.0  # to connect; multiplied by PeerLiveness.slack after failures
# To receive the welcome of a node that has accepted the connection: it is alive, but busy with other clients.
WELCOME_S: Final = 20.0
BACKLOG_S: Final = 2.0  # after this time without a welcome, waiting calls are sent to another node
# To move to the direct path, a busy stream holds back its frames for at most so long, and so often.
MOVE_HOLD_S: Final = 0.1
MOVE_EVERY_S: Final = 2.0


class NodeStream:
    """A stream to the node at `address`. Its owner runs `run` as a task and calls `push`."""

    def __init__(
        self,
        address: str,
        open_stream: Callable[[str], BytesStream],
        hello: bytes,
        listener: StreamListener[NodeStream],
        dialer: DirectDialer,
    ) -> None:
        self.is_direct = False
        self.direct_host = ""  # the IP address that the direct path leads to
        self.target: DirectTarget | None = None
        self._dialer = dialer
        self._dialling: asyncio.Task[None] | None = None
        self._direct: DirectConnection | None = None  # open, but not in use yet
        self._direct_since = 0.0
        self._takes_columns = False
        self.address = address
        self.node = 0  # the expected node, then the one that sent the welcome
        self.ready = False
        self.liveness = PeerLiveness()
        self.was_welcomed = False
        self.rejection: HoldfastError | None = None  # the node does not know the caller
        self.is_connecting = False  # the node has not accepted the connection yet
        self.is_unreachable = False
        """The node did not answer. A new stream on this connection would fail too."""
        self.backlog: list[Call] = []  # calls that wait for the welcome
        self.outstanding: dict[int, Call | HedgedRead | Rows] = {}
        self.ended = asyncio.Event()
        self._open_stream = open_stream
        self._hello = hello
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self._queues: dict[str, list[Call]] = {}  # by namespace: a frame has only one
        self._wake: asyncio.Future[None] | None = None
        self._pause: asyncio.TimerHandle | None = None
        self._packed_at = 0.0
        self._answer_time_s: float | None = None  # moving average: from packing a frame to its last answer
        self._must_ping = False
        self._window = 1
        self._in_flight = 0
        self._is_unresponsive = False
        self._has_hedged = False  # `outstanding` may contain a HedgedRead
        self._check_timer: asyncio.TimerHandle | None = None
        self._backlog_timer: asyncio.TimerHandle | None = None
        self._rpc: BytesStream | None = None
        self._why = ""  # why the stream ended

    # ---- sending ----

    def push(self, call: Call, now: float) -> None:
        """Queues a call for the next frame. The stream must be ready.

        The call fails with BUSY if it would wait here for more than half of its remaining time. The caller
        then learns of the overload early, and the queue has room for calls that can still be answered in
        time.
        """
        queue = self._queues.get(call.namespace)
        call.queued_at = now
        if not queue:
            self._queues[call.namespace] = [call]
            self._wake_up()
        else:
            bearable = WAIT_SHARE * (call.deadline - now)
            if now - queue[0].queued_at > bearable and not (call.attempts or call.paced):
                queue = self._queues[call.namespace] = [other for other in queue if not other.done()]
                waits = self._queue_delay(queue, now)
                if waits > bearable:
                    self._refuse(call, len(queue), waits)
                    return
            queue.append(call)
            if len(queue) == FRAME_OPERATIONS_MAX:
                self._wake_up()

    def _queue_delay(self, queue: list[Call], now: float) -> float:
        """How long the node has delayed the queue. Time in which this process did not run does not count."""
        awake_since = self.liveness.awake_since(now)
        return now - max(queue[0].queued_at, awake_since) if queue else 0.0

    def _refuse(self, call: Call, count: int, waits: float) -> None:
        call.table.pop(call.sequence, None)
        where = f"wait to be sent to node {self.node}, the first for {waits:.2f} s"
        busy = error(
            Reason.BUSY, f"{count} operations of this client {where}", retry_after_ms=int(1000 * waits)
        )
        call.set_exception(busy)

    async def _write_frames(self, rpc: BytesStream) -> None:
        while True:
            while not self._may_write():
                self._wake = self._loop.create_future()
                await self._wake
                if self._pause is not None:
                    self._pause.cancel()
                    self._pause = None
            if self._direct is not None and not self._in_flight:
                rpc = self._move(rpc, self._direct)
            frame = self._pack() if self._queues else b""
            if self._must_ping:
                self._must_ping = False
                await rpc.write(wire.PING)
            if frame:
                await rpc.write(frame)

    def _may_write(self) -> bool:
        """Whether to send a frame now.

        A full frame is sent while the window has room. A smaller one is sent if no frame is in flight, or if
        only a few are and the last one was sent a moment ago. So a program whose answers arrive one by one
        still sends frames of several operations, and a slow answer delays the others only briefly.
        """
        if self._must_ping or (self._direct and not self._in_flight):
            return True
        is_held = self._direct and (self._loop.time() - self._direct_since) % MOVE_EVERY_S < MOVE_HOLD_S
        if is_held or not self._queues:
            return False
        if self._in_flight == 0:
            return True
        if len(next(iter(self._queues.values()))) >= FRAME_OPERATIONS_MAX:
            return self._in_flight < self._window
        if self._in_flight >= min(SMALL_FRAMES_IN_FLIGHT, self._window):
            return False
        answer_time_s = self._answer_time_s
        pause = FRAME_PAUSE_S if answer_time_s is None else min(FRAME_PAUSE_S, PAUSE_SHARE * answer_time_s)
        left = self._packed_at + pause - self._loop.time()
        if left > 0 and self._pause is None:
            self._pause = self._loop.call_later(left, self._wake_up)
        return left <= 0

    def _wake_up(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    def _pack(self) -> bytes:
        """Packs calls of the namespace that has waited longest, as many as fit into one frame."""
        namespace = next(iter(self._queues))
        queue = self._queues.pop(namespace)
        calls: list[Call] = []
        now = self._loop.time()
        frame, size, deadline, with_token = Frame(0, now), 0, 0.0, False
        outstanding = self.outstanding
        for at, call in enumerate(queue):
            if call.done():  # cancelled by its caller, or past its deadline
                continue
            if self._has_hedged and call.sequence in outstanding:  # the answer will come
                call.frame = outstanding[call.sequence].frame
                outstanding[call.sequence] = call
                continue
            kind = call.kind
            size += len(kind[0] if type(kind) is tuple else kind)
            if calls and (size > FRAME_BYTES_MAX or len(calls) >= FRAME_OPERATIONS_MAX):
                self._queues[namespace] = queue[at:]
                break
            call.frame = frame
            calls.append(call)
            if call.deadline > deadline:  # noqa: PLR1730 - max() costs more, and this is a hot path
                deadline = call.deadline
            if call.level == SESSION:
                with_token = True
        if not calls:
            return b""
        parts = self._operations(calls, frame)
        frame.unanswered = len(parts)
        if self._in_flight == 0:
            self.liveness.expect_answer(now)
        self._in_flight += 1
        self._packed_at = now
        self._start_checks(now)
        token, answered_below = self._listener.frame_header(with_token)
        timeout_ms = max(1, int(1000 * (deadline - now)))
        return wire.frame(namespace, parts, token, answered_below, timeout_ms)

    def _operations(self, calls: list[Call], frame: Frame) -> list[bytes]:
        parts = []
        may_group = self._takes_columns and len(calls) >= frames.ROWS_MIN
        for rows in frames.grouped(calls) if may_group else (calls,):
            if may_group and len(rows) >= frames.ROWS_MIN:
                sequence = self._listener.next_sequence()
                self.outstanding[sequence] = Rows(rows, frame)
                parts.append(frames.columns(sequence, rows))
                continue
            for call in rows:
                self.outstanding[call.sequence] = call
                parts.append(call.encode())
        return parts

    # ---- the direct path ----

    def _dial_soon(self) -> None:
        """Called when a frame is answered, so a stream that is never used opens no second connection."""
        if (
            self.target
            and not (self._dialling or self._direct)
            and self._dialer.may_dial(self.target, self._loop.time())
        ):
            self._dialling = self._loop.create_task(self._dial(self.target))

    async def _dial(self, target: DirectTarget) -> None:
        self._direct = await self._dialer.dial(target)
        self._dialling, self._direct_since = None, self._loop.time()
        self._wake_up()

    def _move(self, rpc: BytesStream, direct: DirectConnection) -> BytesStream:
        """Returns the connection to use from now on."""
        self._direct = None
        if direct.is_lost or self._why or not self.ready:
            direct.cancel()
            return rpc
        self._rpc, self.is_direct, self.direct_host = direct, True, direct.remote[0]
        self._must_ping |= self.liveness.is_probed  # its pong would come over gRPC
        rpc.cancel()
        return direct

    # ---- life cycle ----

    async def run(self) -> None:
        """Connects, serves, and ends with `on_end`. Raises nothing but CancelledError."""
        writer: asyncio.Task[None] | None = None
        try:
            self._backlog_timer = self._loop.call_later(BACKLOG_S, self._reroute_backlog)
            async with dial_slots.slots_of(self.address):
                if self._why:  # abandoned while it waited for a slot
                    return
                rpc = self._rpc = self._open_stream(self.address)
                first = await self._connect(rpc)
            if first is EOF:
                self._why = self._why or "closed before the welcome"
                return
            self._welcomed(wire.StreamResponse.FromString(first).welcome)
            writer = self._loop.create_task(self._write_frames(rpc))
            writer.add_done_callback(lambda _: self.abandon(""))  # a failed write ends the reading too
            await self._read_both_paths(rpc)
        except TimeoutError:
            self._why = self._why or ("no connection in time" if self.is_connecting else "no welcome in time")
            self.is_unreachable = True
        except asyncio.CancelledError:
            # `abandon` cancelled the rpc, unless this task itself is being cancelled.
            self._why = self._why or "cancelled"
            if _is_cancelling():
                raise
        except Exception as exc:  # noqa: BLE001 - after any failure the calls are sent to other nodes
            self._why = self._why or describe(exc)
            if (refusal := refusal_of(exc)) and refusal.reason is Reason.UNAUTHENTICATED:
                self.rejection = refusal
        finally:
            await self._end(writer)

    async def _connect(self, rpc: BytesStream) -> Any:
        """Connects and returns the node's first message. Raises TimeoutError."""
        self.is_connecting = True
        self.liveness.expect_answer(self._loop.time())
        # The write waits for the connection, which a node with a suspended process does not complete.
        await awake.within(CONNECT_S * self.liveness.slack, rpc.write(self._hello))
        self.is_connecting = False
        async with asyncio.timeout(WELCOME_S):
            return await rpc.read()

    def _reroute_backlog(self) -> None:
        if not self.was_welcomed:
            self._backlog_timer = self._loop.call_later(BACKLOG_S, self._reroute_backlog)
            unsent, self.backlog = self.backlog, []
            if unsent:
                self._listener.on_slow_welcome(self, unsent)

    def _welcomed(self, welcome: Any) -> None:
        self.node = welcome.node
        self._window = max(1, welcome.frames_in_flight_max)
        self.liveness.can_ping = welcome.answers_pings
        self._takes_columns = welcome.feature_level >= wire.COLUMNS_LEVEL
        self.target = self._dialer.target(self.address, self._hello, welcome)
        self.liveness.record_message(self._loop.time(), is_answer=True)  # measures the distance to the node
        self.ready = self.was_welcomed = True
        self._listener.on_welcome(self, welcome)

    async def _end(self, writer: asyncio.Task[None] | None) -> None:
        self.ready = False
        for part in (
            self._check_timer,
            self._pause,
            self._backlog_timer,
            self._dialling,
            self._direct,
            self._rpc,
        ):
            if part is not None:
                part.cancel()
        if writer is not None:
            writer.cancel()
            await asyncio.wait([writer, self._dialling or writer])
            if not writer.cancelled() and (failed := writer.exception()):
                self._why = self._why or describe(failed)
        sent = frames.calls_in(self.outstanding.values())
        self.outstanding.clear()
        self._listener.on_end(self, self._why or "closed by the node", sent, self._take_unsent())
        self.ended.set()

    def abandon(self, why: str) -> None:
        """Ends the stream from this side. `run` then calls `on_end`."""
        self._why = self._why or why
        if self._rpc is not None:
            self._rpc.cancel()

    def _take_unsent(self) -> list[Call]:
        unsent = self.backlog + [call for queue in self._queues.values() for call in queue]
        self.backlog = []
        self._queues.clear()
        return unsent

    # ---- receiving ----

    async def _read_both_paths(self, first: BytesStream) -> None:
        try:
            await self._read(first)
        except asyncio.CancelledError:
            if not self.is_direct or _is_cancelling():
                raise
        if self.is_direct and self._rpc is not None:
            await self._read(self._rpc)

    async def _read(self, rpc: BytesStream) -> None:
        while (data := await rpc.read()) is not EOF:
            response = wire.StreamResponse.FromString(data)
            is_answer = not response.pong
            self.liveness.record_message(self._loop.time(), is_answer=is_answer)
            if self._is_unresponsive and is_answer:
                self._is_unresponsive = False
                self._listener.on_responsive(self)
            self._settle(response)
            if response.goodbye:
                self.ready = False
                self._listener.on_goodbye(self, self._take_unsent())
            if self.is_direct and not self.ready and not self.outstanding:
                return

    def _settle(self, response: wire.StreamResponse) -> None:
        """Passes each answer to its caller."""
        pop = self.outstanding.pop
        for answers in response.answers:
            served = self._listener.on_answers(self, answers)
            for result in answers.results:
                call = pop(result.sequence, None) or frames.take_row(self.outstanding, result.sequence)
                if call is None:
                    continue
                frame = call.frame
                if frame is not None:
                    frame.unanswered -= 1
                    if not frame.unanswered:
                        self._frame_answered(frame)
                if isinstance(call, Rows):
                    self._settle_rows(call, result, served)
                elif result.HasField("error"):
                    self._listener.on_failure(call, self, wire.failure(result.error, result.revision))
                else:
                    call.table.pop(call.sequence, None)
                    if not call.done():
                        call.set_result((result, served))  # type: ignore[union-attr]  # a HedgedRead is done
        self._listener.on_response_end()

    def _settle_rows(self, rows: Rows, result: wire.Result, served: Served) -> None:
        left = iter(rows.settle(result.many, served))
        for problem, call in zip(rows.errors(result), left, strict=False):
            self._listener.on_failure(call, self, wire.failure(problem))
        self._listener.on_rows(len(result.many.revisions), list(left))

    def _frame_answered(self, frame: Frame) -> None:
        took, average = self._loop.time() - frame.packed_at, self._answer_time_s
        self._answer_time_s = took if average is None else average + ANSWER_TIME_WEIGHT * (took - average)
        self._in_flight -= 1
        if self._queues or self._direct:
            self._wake_up()
        if not self.is_direct:
            self._dial_soon()

    # ---- liveness ----

    def probe(self) -> None:
        """Pings the node for a watch, which has its own stream. Not needed while the node owes answers
        here.
        """
        if self.ready and self.liveness.can_ping and not self._in_flight and not self.liveness.is_probed:
            now = self._loop.time()
            self.liveness.start_probe(now)
            self._must_ping = True
            self._wake_up()
            self._start_checks(now)

    def _start_checks(self, now: float) -> None:
        if self._check_timer is None:
            self.liveness.start_checks(now)
            self._check_timer = self._loop.call_later(CHECK_INTERVAL_S, self._check_liveness)

    def _check_liveness(self) -> None:
        self._check_timer = None
        if not self._in_flight and not self.liveness.is_probed:
            return
        action = self.liveness.check(self._loop.time())
        if action.failure:
            self.is_unreachable = True
            self.abandon(action.failure)
            return
        # While the window is full the node reads nothing, so a ping would wait behind the frames.
        if action.ping and self._in_flight < self._window:
            self._must_ping = True
            self._wake_up()
        if self._direct is not None:
            self._wake_up()  # frames may have been held back long enough
        if action.hedge and self._in_flight:
            self._hedge_reads()
        self._check_timer = self._loop.call_later(CHECK_INTERVAL_S, self._check_liveness)

    def _hedge_reads(self) -> None:
        """Offers the unanswered reads that any replica may serve to other nodes."""
        self._is_unresponsive = self._has_hedged = True
        reads = [
            call
            for call in frames.calls_in(self.outstanding.values())
            if isinstance(call, Call) and call.level >= SESSION
        ]
        hedged = {}
        for call in self._listener.on_unresponsive(self, reads):
            hedged[call.sequence], call.frame = HedgedRead(call), None
        for sequence, sent in self.outstanding.items():
            if isinstance(sent, Rows):
                sent.calls = [hedged.get(call.sequence, call) for call in sent.calls]
            elif sequence in hedged:
                self.outstanding[sequence] = hedged[sequence]

    def __repr__(self) -> str:
        state = "ready" if self.ready else self._why or "connecting"
        waiting = sum(map(len, self._queues.values())) + len(self.backlog)
        return (
            f"<NodeStream {self.address} node {self.node} {state}, {self._in_flight}/{self._window} frames,"
            f" {len(self.outstanding)} sent, {waiting} waiting>"
        )


def _is_cancelling() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
