"""The SDK's link to one node. It packs calls into frames and matches the answers.

Invariants:

- A call that was sent is in `outstanding` until its answer arrives or the stream ends.
- `StreamListener.on_end` receives all calls that are left.
- At most as many frames are unanswered as the node's welcome allows. Further calls wait, and the next frame
  is larger.
- Forwarded calls have frames of their own, without columns.

The connection is in `_shared/link/link.py`. Routing, retries and tokens are in `session.py`.
See docs/internals/clients.md#frames.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from operator import attrgetter
from typing import Any, Final, Protocol

from holdfast._session.call import LINEARIZABLE, SESSION, Call, Frame, HedgedRead
from holdfast._session.streams import frames
from holdfast._session.streams.frames import PackedCalls
from holdfast._shared.link import pacing
from holdfast._shared.link.direct_dial import DirectDialer
from holdfast._shared.link.link import Link
from holdfast._shared.network.channel_pool import BytesStream
from holdfast._shared.network.python_channel import trust_connection_of
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Served

# This limit is per shard. Smaller frames keep client, leader and followers busy at the same time: with one
# frame for 256 callers, each side would wait for the others in turn.
FRAME_OPERATIONS_MAX: Final = 128
WIDE_FRAME_OPERATIONS_MAX: Final = 512  # for all shards together; a node accepts 4096
SMALL_FRAMES_IN_FLIGHT: Final = 3
# The longest pause between small frames while one is unanswered, and at most half of the time a frame takes
# to be answered. A frame costs client and node, and a write's log entry three nodes, as much as about fifty
# operations, regardless of its size. So operations that arrive within a few ms should share one if the nodes
# are busy.
FRAME_PAUSE_S: Final = 0.005
PAUSE_SHARE: Final = 0.5
ANSWER_TIME_WEIGHT: Final = 0.1  # of the newest frame in the average answer time
WAIT_SHARE: Final = 0.5  # of a call's remaining time that it may wait here; the rest is for the node
FRAME_BYTES_MAX: Final = 3_670_016  # 3.5 MiB: with the token below the node's limit of 4 MiB
BACKLOG_S: Final = 2.0  # after this time without a welcome, waiting calls are sent to another node
CONNECTING_BACKLOG_S: Final = 1.0  # the same limit while the connection is not yet established
AWAITED_S: Final = 0.2  # how long calls that could be forwarded wait for their node's first stream
_GROUP: Final = attrgetter("group")


class StreamListener(Protocol):
    """Receives the events of a stream.

    The session implements it. All methods run on the event loop and must not block.
    """

    def on_welcome(self, stream: NodeStream, welcome: Any) -> None:
        """Handles the node's first message. Raising an exception rejects the node."""

    def on_stored(self, stored: Any) -> None:
        """Handles the node's announcement of the key prefixes that consumers now write to a database."""

    def on_throttled(self, pause_ms: float) -> None:
        """Records that a rate limit is delaying calls at the node, after a pause of `pause_ms`."""

    def on_answers(self, stream: NodeStream, answers: Any) -> Served:
        """Handles the token, time and leader that come with the answers of one group."""

    def on_failure(self, call: Call | HedgedRead, stream: NodeStream, failure: HoldfastError) -> None:
        """Handles an operation that the node answered with an error."""

    def on_many_results(self, answered: int, left: list[Call | HedgedRead]) -> None:
        """Handles a GetMany or PutMany result.

        The calls in `left` had no effect, and must be resent individually.
        """

    def next_sequence(self) -> int:
        """Allocates a sequence number for a GetMany or PutMany."""

    def on_response_end(self) -> None:
        """Runs after all answers in a message have been handled."""

    def on_unresponsive(self, stream: NodeStream, reads: list[Call]) -> list[Call]:
        """Handles a node that has stopped answering. Returns the reads now sent to other nodes too."""

    def on_responsive(self, stream: NodeStream) -> None:
        """Records that an unresponsive node is answering again."""

    def on_slow_welcome(self, stream: NodeStream, unsent: list[Call]) -> None:
        """Takes back the unsent calls of a stream whose welcome is overdue."""

    def stop_awaiting(self, stream: NodeStream) -> None:
        """Stops waiting for a stream that has not become ready within `AWAITED_S`."""

    def on_linearizable(self, answers: Any, frame: Frame) -> None:
        """Records that a linearizable read in this frame has succeeded."""

    def on_goodbye(self, stream: NodeStream, unsent: list[Call]) -> None:
        """Handles a node that is shutting down. It accepts no more frames, but answers still arrive."""

    def on_end(self, stream: NodeStream, why: str, sent: list[Call | HedgedRead], unsent: list[Call]) -> None:
        """Takes back the remaining calls of a stream that has ended."""

    def frame_header(self, session_reads: Sequence[Call]) -> tuple[bytes, int]:
        """Returns the token that these reads need, and `answered_below`, for the next frame."""

    def count_claims(self) -> int:
        """Returns how many claims the session has made so far (`Claims.count`)."""


class NodeStream(Link):
    """A stream to the node at `address`. Its owner runs `run` as a task and calls `push`."""

    def __init__(
        self,
        address: str,
        open_stream: Callable[[str], BytesStream],
        hello: bytes,
        listener: StreamListener,
        dialer: DirectDialer,
    ) -> None:
        super().__init__(address, open_stream, hello, dialer, BACKLOG_S)
        self.backlog: list[Call] = []  # calls that wait for the welcome
        self.outstanding: dict[int, Call | HedgedRead | PackedCalls] = {}
        self._listener = listener
        self.takes_traces = False
        self.is_awaited = True  # it may be ready soon, so calls are not sent to other nodes yet
        self.is_foreign = False  # it leads to another cluster than its session's
        self.traced: dict[Call, bytes] = {}  # see `Tracer.calls`
        # The key is (namespace, is_forwarded), because all calls in a frame must agree on both.
        self._queues: dict[tuple[str, bool], list[Call]] = {}
        self._latest, self._latest_namespace = Frame(0, 0.0), ""
        self._is_hurried = False  # a queued call has little time left
        self._answer_time_s: float | None = None  # moving average: from packing a frame to its last answer
        self._is_unresponsive = False
        self._has_hedged = False  # `outstanding` may contain a HedgedRead

    # ---- sending ----

    def push(self, call: Call, now: float) -> None:
        """Queues a call for the next frame. The stream must be ready.

        The call fails with BUSY if it would wait here for more than half of its remaining time. The caller
        then learns of the overload early, and the queue has room for calls that can still be answered in
        time.
        """
        name = call.namespace, call.is_forwarded
        queue = self._queues.get(name)
        call.queued_at, left_s = now, call.deadline - now
        if left_s < pacing.HURRIED_S and not self._is_hurried:
            self._is_hurried = True
            self._wake_up()
        if not queue:
            self._queues[name] = [call]
            self._wake_up()
        else:
            bearable = WAIT_SHARE * left_s
            if now - queue[0].queued_at > bearable and not (call.attempts or call.paced):
                del queue[: next((at for at, other in enumerate(queue) if not other.done()), len(queue))]
                waits = self._queue_delay(queue, now)
                if waits > bearable:
                    self._refuse(call, len(queue), waits)
                    return
            queue.append(call)
            if not len(queue) % FRAME_OPERATIONS_MAX:
                self._wake_up()

    def _queue_delay(self, queue: list[Call], now: float) -> float:
        """Returns how long the oldest queued call has waited, not counting pauses of this process."""
        awake_since = self.liveness.awake_since(now)
        return now - max(queue[0].queued_at, awake_since) if queue else 0.0

    def _refuse(self, call: Call, count: int, waits: float) -> None:
        call.table.pop(call.sequence, None)
        where = f"wait to be sent to node {self.node}, the first for {waits:.2f} s"
        busy = error(
            Reason.BUSY, f"{count} operations of this client {where}", retry_after_ms=int(1000 * waits)
        )
        call.set_exception(busy)

    def _has_frame(self) -> bool:
        """Returns whether a frame should be sent now.

        A full frame is sent whenever the window allows it. A smaller frame is sent if none is in flight, or
        if only a few are and a short pause has passed since the last one. A program whose answers arrive one
        by one therefore still sends several operations per frame, and a slow answer delays the others only
        briefly.

        A frame costs the nodes a log entry or a read round for each of its shards, so the more shards are
        working on the last frame, the more operations the next one collects.
        """
        if not self._queues:
            return False
        if self._in_flight == 0:
            return True
        (namespace, _), queue = next(iter(self._queues.items()))
        queued = len(queue)
        is_small = queued < FRAME_OPERATIONS_MAX
        if self._in_flight >= self._window or (is_small and self._in_flight >= SMALL_FRAMES_IN_FLIGHT):
            return False
        collects = namespace == self._latest_namespace and not self._is_hurried
        shards = (len(self._latest.groups) or 1) if collects else 1
        if queued >= min(shards * FRAME_OPERATIONS_MAX, WIDE_FRAME_OPERATIONS_MAX):
            return True
        answer_time_s = self._answer_time_s
        pause = FRAME_PAUSE_S if answer_time_s is None else min(FRAME_PAUSE_S, PAUSE_SHARE * answer_time_s)
        left = self._latest.packed_at + pacing.pause_s(pause, shards) - self._loop.time()
        if left > 0 and self._pause is None:
            self._pause = self._loop.call_later(left, self._wake_up)
        return left <= 0

    def _pack(self) -> bytes:
        """Packs calls of the namespace that has waited longest, as many as fit into one frame."""
        if not self._queues:
            return b""
        namespace, is_forwarded = name = next(iter(self._queues))
        queue = self._queues.pop(name)
        calls: list[Call] = []
        session_reads: list[Call] = []
        now = self._loop.time()
        frame, size, deadline = Frame(0, now), 0, 0.0
        outstanding, end = self.outstanding, _frame_end(queue)
        for at, call in enumerate(queue):
            if call.done():  # cancelled by its caller, or past its deadline
                continue
            if self._has_hedged and call.sequence in outstanding:  # the answer will come
                call.frame = outstanding[call.sequence].frame
                outstanding[call.sequence] = call
                continue
            kind = call.kind
            size += len(call.key) + len(kind[0] if type(kind) is tuple else kind)
            if calls and (size > FRAME_BYTES_MAX or at >= end):
                self._queues[name] = queue[at:]
                break
            call.frame = frame
            calls.append(call)
            if call.deadline > deadline:  # noqa: PLR1730 - max() costs more, and this is a hot path
                deadline = call.deadline
            if call.level == SESSION:
                session_reads.append(call)
        if not self._queues:
            self._is_hurried = False
        if not calls:
            return b""
        parts = self._operations(calls, frame)
        frame.unanswered = len(parts)
        frame.claims = self._listener.count_claims()
        self._frame_sent(now)
        frame.groups = set(map(_GROUP, calls))
        self._latest, self._latest_namespace = frame, namespace
        token, answered_below = self._listener.frame_header(session_reads)
        timeout_ms = max(1, int(1000 * (deadline - now)))
        data = wire.frame(namespace, parts, token, answered_below, timeout_ms, forward=is_forwarded)
        return data + self._traces(calls, frame) if self.traced else data

    def _operations(self, calls: list[Call], frame: Frame) -> list[bytes]:
        parts = []
        may_group = not calls[0].is_forwarded and len(calls) >= frames.PACKED_CALLS_MIN
        for batch in frames.grouped(calls) if may_group else (calls,):
            if may_group and len(batch) >= frames.PACKED_CALLS_MIN:
                sequence = self._listener.next_sequence()
                self.outstanding[sequence] = PackedCalls(batch, frame)
                parts.append(frames.columns(sequence, batch))
                continue
            for call in batch:
                self.outstanding[call.sequence] = call
                parts.append(call.encode())
        return parts

    def _traces(self, calls: list[Call], frame: Frame) -> bytes:
        """Encodes the frame's trace contexts. A packed call uses the sequence of its GetMany or PutMany."""
        if not self.takes_traces or self.traced.keys().isdisjoint(calls):
            return b""
        contexts = {
            (sequence, self.traced[call])
            for sequence, sent in islice(reversed(self.outstanding.items()), frame.unanswered)
            for call in self.traced.keys() & (sent.calls if isinstance(sent, PackedCalls) else (sent,))
        }
        return wire.traces(sorted(contexts))

    # ---- life cycle ----

    async def run(self) -> None:
        timers = (
            self._loop.call_later(AWAITED_S, self._listener.stop_awaiting, self),
            self._loop.call_later(CONNECTING_BACKLOG_S, self._check_connection),
        )
        try:
            await super().run()
        finally:
            for timer in timers:
                timer.cancel()

    def _check_connection(self) -> None:
        if self.is_connecting:
            self._on_slow_welcome()

    def _on_welcome(self, first: wire.StreamResponse) -> None:
        welcome = first.welcome
        self.is_awaited = False
        self.takes_traces = welcome.takes_traces
        self._listener.on_welcome(self, welcome)
        trust_connection_of(self._rpc)

    def _on_slow_welcome(self) -> None:
        unsent, self.backlog = self.backlog, []
        if unsent:
            self._listener.on_slow_welcome(self, unsent)

    def _on_goodbye(self) -> None:
        self._listener.on_goodbye(self, self._pop_unsent())

    def _on_end(self, why: str) -> None:
        sent = frames.calls_in(self.outstanding.values())
        self.outstanding.clear()
        self._listener.on_end(self, why, sent, self._pop_unsent())

    def _pop_unsent(self) -> list[Call]:
        unsent = self.backlog + [call for queue in self._queues.values() for call in queue]
        self.backlog = []
        self._queues.clear()
        return unsent

    # ---- receiving ----

    def _on_response(self, response: wire.StreamResponse, _: int) -> None:
        if response.pong:
            if response.throttled:
                self._listener.on_throttled(0)
            if response.HasField("stored"):
                self._listener.on_stored(response.stored)
        elif self._is_unresponsive:
            self._is_unresponsive = False
            self._listener.on_responsive(self)
        for answers in response.answers:
            self._settle(answers)
        if self._latest.unanswered and self._queues:
            self._wake_up()  # the pause may have become shorter
        self._listener.on_response_end()

    def _settle(self, answers: Any) -> None:
        """Completes or retries the calls that these results answer. They share one frame and group."""
        served, pop, frame = self._listener.on_answers(self, answers), self.outstanding.pop, None
        has_succeeded = False
        for result in answers.results:
            call = pop(result.sequence, None) or frames.pop_packed_call(self.outstanding, result.sequence)
            if call is None:
                continue
            frame = call.frame
            if frame is not None:
                frame.unanswered -= 1
                if not frame.unanswered:
                    self._finish(frame)
            if isinstance(call, PackedCalls):
                self._settle_packed(call, result, served)
                has_succeeded |= not result.HasField("error")
            elif result.HasField("error"):
                self._listener.on_failure(call, self, wire.failure(result.error, result.revision))
            else:
                has_succeeded = True
                call.table.pop(call.sequence, None)
                if not call.done():
                    call.set_result((result, served))  # type: ignore[union-attr]  # a HedgedRead is done
        if frame is not None:
            frame.groups.discard(answers.token.group)
            if frame.claims and has_succeeded and answers.level == LINEARIZABLE:
                self._listener.on_linearizable(answers, frame)

    def _settle_packed(self, packed: PackedCalls, result: wire.Result, served: Served) -> None:
        left = iter(packed.settle(result.many, served))
        for call_error, call in zip(packed.errors(result), left, strict=False):
            self._listener.on_failure(call, self, wire.failure(call_error))
        self._listener.on_many_results(len(result.many.revisions), list(left))

    def _finish(self, frame: Frame) -> None:
        frame.groups.clear()  # a refusal names no group
        took, average = self._loop.time() - frame.packed_at, self._answer_time_s
        self._answer_time_s = took if average is None else average + ANSWER_TIME_WEIGHT * (took - average)
        self._frame_answered(more_wait=bool(self._queues))

    def _on_unresponsive(self) -> None:
        """Hedges reads: offers the unanswered reads that any replica may serve to other nodes."""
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
            if isinstance(sent, PackedCalls):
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


def _frame_end(queue: list[Call]) -> int:
    """Returns the position in the queue at which the next frame must end."""
    if len(queue) > FRAME_OPERATIONS_MAX:
        head = queue[: FRAME_OPERATIONS_MAX + 1]
        if len(set(map(_GROUP, head))) == 1 and not any(map(Call.done, head)):  # cheaper than the loop
            return FRAME_OPERATIONS_MAX
        counts: dict[int, int] = {}
        taken = 0
        for at, call in enumerate(queue):
            if not call.done():
                count = counts[call.group] = counts.get(call.group, 0) + 1
                taken += 1
                if count > FRAME_OPERATIONS_MAX or taken > WIDE_FRAME_OPERATIONS_MAX:
                    return at
    return len(queue)
