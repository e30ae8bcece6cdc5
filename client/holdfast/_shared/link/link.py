"""One connection to the Cache.Stream of a node, from the hello to its end.

A subclass packs the frames and matches the answers: the SDK's `NodeStream`, and a node's `PeerLink`.

Invariants:

- The link ends once, with `_on_end`.
- It begins on gRPC. It moves to the direct path while no frame is unanswered, so frames keep their order.
- A node that stops answering (`liveness.py`) is treated as if it had closed the connection.

The writer wakes up one turn of the event loop after `_wake_up`, so the operations of one turn share a frame.
"""

from __future__ import annotations

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any, Final

from holdfast._shared.link import dial_slots
from holdfast._shared.link.direct_dial import DirectDialer, DirectTarget
from holdfast._shared.link.liveness import CHECK_INTERVAL_S, PeerLiveness
from holdfast._shared.network.channel_pool import BytesStream
from holdfast._shared.network.direct import EOF, DirectConnection
from holdfast._shared.network.transport_error import TransportError, describe
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason

CONNECT_S: Final = 2.0  # the connect timeout; multiplied by PeerLiveness.slack after failures
# How long to wait for the welcome of a node that has accepted the connection. Such a node is alive, but may
# be busy with other clients.
WELCOME_S: Final = 20.0
PROBED_WELCOME_S: Final = 2.0  # applies instead if the node has served a watch, and so is not that busy
# A ping waits behind a large frame, so the node's timeout starts only when the frame has been sent, or after
# SEND_S.
LARGE_FRAME_BYTES: Final = 128 << 10
SEND_S: Final = 2.0
# To move to the direct path, a busy link holds back its frames for at most this long, and this often.
MOVE_HOLD_S: Final = 0.1
MOVE_EVERY_S: Final = 2.0

SLICE_S: Final = 0.1  # a suspension of any length counts as this much


class Link(ABC):
    """A link to the node at `address`. Its owner runs `run` as a task."""

    def __init__(
        self,
        address: str,
        open_stream: Callable[[str], BytesStream],
        hello: bytes,
        dialer: DirectDialer,
        backlog_s: float,
    ) -> None:
        """Creates a link that calls `_on_slow_welcome` every `backlog_s` until the welcome arrives."""
        self.address = address
        self.node = 0  # the expected node, then the one that sent the welcome
        self.ready = False
        self.liveness = PeerLiveness()
        self.connect_s = CONNECT_S
        self.welcome_s = WELCOME_S
        self.missed_welcome = False  # the connection was accepted, but no welcome came in time
        self.was_welcomed = False
        self.was_refused = False  # the node itself ended the stream with an error
        self.is_retired = False
        self.rejection: HoldfastError | None = None  # set if the credentials or the cluster are rejected
        self.proxy_denial: HoldfastError | None = None  # set if a proxy at this address denies access
        self.is_connecting = False  # the node has not accepted the connection yet
        self.has_served_watch = False  # whether the node has served a watch on another stream
        self._accepted_at = math.inf
        self.is_unreachable = False
        """Whether the node failed to answer, in which case a new stream on this connection would fail too."""
        self.ended = asyncio.Event()
        self.is_direct = False
        self.direct_host = ""  # the IP address that the direct path leads to
        self.target: DirectTarget | None = None
        self._dialer = dialer
        self._dialling: asyncio.Task[None] | None = None
        self._direct: DirectConnection | None = None  # open, but not in use yet
        self._direct_since = 0.0
        self._open_stream = open_stream
        self._hello = hello
        self._loop = asyncio.get_running_loop()
        self.created_at = self._loop.time()
        self._wake: asyncio.Future[None] | None = None
        self._pause: asyncio.TimerHandle | None = None  # wakes the writer
        self._must_ping = False
        self._sending_until = 0.0
        self._window = 1  # frames that may be unanswered
        self._in_flight = 0
        self._check_timer: asyncio.TimerHandle | None = None
        self._backlog_s = backlog_s
        self._backlog_timer: asyncio.TimerHandle | None = None
        self._rpc: BytesStream | None = None
        self._why = ""  # why the link ended

    @abstractmethod
    def _has_frame(self) -> bool:
        """Returns whether a frame should be packed now."""

    @abstractmethod
    def _pack(self) -> bytes:
        """Packs the next frame and calls `_frame_sent`. Returns empty bytes if there is nothing to send."""

    @abstractmethod
    def _on_welcome(self, first: wire.StreamResponse) -> None:
        """Handles the node's first message. Raising an exception ends the link."""

    @abstractmethod
    def _on_slow_welcome(self) -> None:
        """Moves waiting operations to another node, because this node's welcome is overdue."""

    @abstractmethod
    def _on_response(self, response: wire.StreamResponse, size_bytes: int) -> None:
        """Delivers a response's results, and calls `_frame_answered` for each fully answered frame."""

    @abstractmethod
    def _on_goodbye(self) -> None:
        """Handles the node's shutdown notice, after which nothing may be sent but answers still arrive."""

    def _on_unresponsive(self) -> None:  # noqa: B027 - only the SDK sends reads to a second node
        """Handles a node that has outstanding answers and has sent none for a while."""

    @abstractmethod
    def _on_end(self, why: str) -> None:
        """Handles the end of the link, after which no more answers arrive."""

    # ---- life cycle ----

    async def run(self) -> None:
        """Connects, serves, and ends with `_on_end`. Raises nothing but CancelledError."""
        writer: asyncio.Task[None] | None = None
        try:
            self._backlog_timer = self._loop.call_later(self._backlog_s, self._check_welcome)
            async with dial_slots.slots_of(self.address):
                if self._why:  # abandoned while it waited for a slot
                    return
                rpc = self._rpc = self._open_stream(self.address)
                first = await self._connect(rpc)
            if first is EOF:
                self._why = self._why or "closed before the welcome"
                return
            self._welcomed(wire.StreamResponse.FromString(first))
            writer = self._loop.create_task(self._write_frames(rpc))
            writer.add_done_callback(lambda _: self.abandon(""))  # a failed write ends the reading too
            await self._read_both_paths(rpc)
        except TimeoutError:
            self._why = self._why or ("no connection in time" if self.is_connecting else "no welcome in time")
            self.is_unreachable, self.missed_welcome = True, not self.is_connecting
        except asyncio.CancelledError:
            # `abandon` cancelled the rpc, unless this task itself is being cancelled.
            self._why = self._why or "cancelled"
            if _is_cancelling():
                raise
        except Exception as exc:  # noqa: BLE001 - after any failure the operations go to other nodes
            self._why = self._why or describe(exc)
            refusal = exc.node_error if isinstance(exc, TransportError) else None
            self.was_refused = refusal is not None
            if refusal is not None and refusal.reason is Reason.UNAUTHENTICATED:
                self.rejection = refusal
            if isinstance(exc, TransportError) and not self.was_welcomed:
                self.proxy_denial = exc.proxy_denial(self.address)
        finally:
            await self._end(writer)

    async def _connect(self, rpc: BytesStream) -> Any:
        """Connects and returns the node's first message. Raises TimeoutError."""
        self.is_connecting = True
        began_at = self._loop.time()
        self.liveness.expect_answer(began_at)
        # The write waits for the connection, which a node with a suspended process does not complete.
        await within_running_time(self.connect_s * self.liveness.slack, rpc.write(self._hello))
        self.is_connecting, self._accepted_at = False, self._loop.time()
        self.liveness.start_round_trip(self._accepted_at)
        # The welcome takes a round trip, and connecting has taken at least one.
        distant_s = min(2 * (self._accepted_at - began_at), WELCOME_S)
        return await within_running_time(max(self.welcome_s, distant_s), rpc.read())

    def _check_welcome(self) -> None:
        if not self.was_welcomed:
            self._backlog_timer = self._loop.call_later(self._backlog_s, self._check_welcome)
            self._on_slow_welcome()

    def _welcomed(self, first: wire.StreamResponse) -> None:
        welcome = first.welcome
        self.node = welcome.node
        self._window = max(1, welcome.frames_in_flight_max)
        self.target = self._dialer.target(self.address, self._hello, welcome)
        self.liveness.record_message(self._loop.time(), is_answer=True)  # measures the distance to the node
        self.ready = self.was_welcomed = True
        self._on_welcome(first)

    async def _end(self, writer: asyncio.Task[None] | None) -> None:
        self.ready = False
        timers = self._check_timer, self._pause, self._backlog_timer
        for part in (*timers, self._dialling, self._direct, self._rpc):
            if part is not None:
                part.cancel()
        if writer is not None:
            writer.cancel()
            await asyncio.wait([writer, self._dialling or writer])
            if not writer.cancelled() and (failed := writer.exception()):
                self._why = self._why or describe(failed)
        self._on_end(self._why or "closed by the node")
        self.ended.set()

    def abandon(self, why: str) -> None:
        """Ends the link from this side. `run` then calls `_on_end`."""
        self._why = self._why or why
        if self._rpc is not None:
            self._rpc.cancel()

    def retire(self) -> None:
        """Stops sending on the link, and closes it once all frames in flight have been answered."""
        self.ready, self.is_retired = False, True
        self._why = self._why or "the connection was replaced"
        self._on_goodbye()
        if not self._in_flight:
            self.abandon("")

    # ---- sending ----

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
            frame = self._pack()
            if self._must_ping:
                self._must_ping = False
                await rpc.write(wire.PING)
            if len(frame) > LARGE_FRAME_BYTES:
                self._sending_until = self._loop.time() + SEND_S
            if frame:
                await rpc.write(frame)
                self._sending_until = 0.0

    def _may_write(self) -> bool:
        if self._must_ping or (self._direct and not self._in_flight):
            return True
        is_held = self._direct and (self._loop.time() - self._direct_since) % MOVE_EVERY_S < MOVE_HOLD_S
        return not is_held and self._has_frame()

    def _wake_up(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    def _frame_sent(self, now: float) -> None:
        if self._in_flight == 0:
            self.liveness.expect_answer(now)
            self.liveness.start_round_trip(now)
        self._in_flight += 1
        self._start_checks(now)

    def _frame_answered(self, *, more_wait: bool) -> None:
        self._in_flight -= 1
        if more_wait or self._direct:
            self._wake_up()
        if not self.is_direct:
            self._dial_soon()

    # ---- the direct path ----

    def _dial_soon(self) -> None:
        """Starts dialling the direct path, if the node has one and an attempt is due.

        This runs when a frame is answered, so a link that is never used opens no second connection.
        """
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
        """Switches to the direct connection if it is still usable, and returns the connection to use."""
        self._direct = None
        if direct.is_lost or self._why or not self.ready:
            direct.cancel()
            return rpc
        self._rpc, self.is_direct, self.direct_host = direct, True, direct.remote[0]
        self._must_ping |= self.liveness.is_probed  # its pong would come over gRPC
        rpc.cancel()
        return direct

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
            self.liveness.record_message(self._loop.time(), is_answer=not response.pong)
            self._on_response(response, len(data))
            if response.goodbye:
                self.ready = False
                self._on_goodbye()
            if (self.is_direct or self.is_retired) and not self.ready and not self._in_flight:
                return

    # ---- liveness ----

    def probe(self) -> None:
        """Pings an idle node on behalf of a watch, which has its own stream.

        Does nothing while answers are outstanding.
        """
        now = self._loop.time()
        if not self.was_welcomed and self.has_served_watch and now - self._accepted_at > PROBED_WELCOME_S:
            self.is_unreachable = True
            self.abandon("no welcome in time")
        elif self.ready and not self._in_flight and not self.liveness.is_probed:
            self.liveness.start_probe(now)
            self._must_ping = True
            self._wake_up()
            self._start_checks(now)

    def ping(self) -> None:
        """Pings the node like `probe`, but even while answers are outstanding."""
        if not self._in_flight:
            self.probe()
        elif self.ready:
            self._must_ping = True
            self._wake_up()

    def _start_checks(self, now: float) -> None:
        if self._check_timer is None:
            self.liveness.start_checks(now)
            self._check_timer = self._loop.call_later(CHECK_INTERVAL_S, self._check_liveness)

    def _check_liveness(self) -> None:
        self._check_timer = None
        if not self._in_flight and not self.liveness.is_probed:
            return
        now = self._loop.time()
        if now < self._sending_until:
            self.liveness.expect_answer(now)
        action = self.liveness.check(now)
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
            self._on_unresponsive()
        self._check_timer = self._loop.call_later(CHECK_INTERVAL_S, self._check_liveness)


async def within_running_time[T](limit_s: float, work: Coroutine[Any, Any, T]) -> T:
    """Returns the result of `work`. Raises TimeoutError if there is none after limit_s of running time.

    If a program blocks its event loop for seconds or is suspended, its timers fire before it has read the
    messages that arrived in the meantime. The peer is not to blame for that.
    """
    loop = asyncio.get_running_loop()
    task = loop.create_task(work)
    left_s = limit_s
    try:
        while left_s > 0 and not task.done():
            began = loop.time()
            await asyncio.wait([task], timeout=min(SLICE_S, left_s))
            left_s -= min(SLICE_S, loop.time() - began)
        if not task.done():
            raise TimeoutError
        return task.result()
    finally:
        task.cancel()


def _is_cancelling() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
