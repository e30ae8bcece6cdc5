"""Makes the first attempt of a call in the caller's own thread, on a blocking socket.

A call through the event loop's thread wakes each of the two threads once, which takes as long as a node needs
for a read. A lone caller therefore sends its frame on the direct path and reads the response itself. The call
belongs to the session like any other, and the session continues it unless the first attempt succeeds.

The loop itself never runs in the caller's thread, because Ctrl-C could end any of its tasks there.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import time
from typing import Any, Final

from holdfast._blocking.loop_thread import LoopThread
from holdfast._process import fork_locks
from holdfast._session.call import SESSION, Answer, Call, Frame
from holdfast._session.session import Session
from holdfast._session.streams.stream import NodeStream
from holdfast._shared import retry
from holdfast._shared.link.liveness import CHECK_INTERVAL_S, PeerLiveness
from holdfast._shared.network import direct
from holdfast._shared.network.transport_error import describe
from holdfast._shared.protocol import wire
from holdfast.errors import ClientUnusableError, HoldfastError, Reason, error

# The timeout for each step of connecting. With a more distant node, the thread switch is negligible anyway.
DIAL_S: Final = 0.25
DIAL_SHARE: Final = 0.1  # the largest share of the call's timeout that one step of connecting may use
DIAL_PAUSE_S: Final = 5.0
IDLE_S: Final = 0.02  # after this time, the node may have closed the socket
KIND_BYTES_MAX: Final = 32 << 10  # the kernel buffers this much without waiting for the node
RECEIVE_BYTES: Final = 64 << 10


class _BlockingConnection:
    """A blocking socket connection to one node. It must not be reused after any exception."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self._buffer = bytearray()
        self._liveness = PeerLiveness()

    def __del__(self) -> None:
        self.socket.close()  # a signal handler can raise at any point, so no `finally` is sure to do it

    def receive(self) -> bytes:
        """Returns the next message, or raises OSError. It may be called again after a TimeoutError."""
        while not self._buffer or (message := direct.pop_message(self._buffer)) is None:
            data = self.socket.recv(RECEIVE_BYTES)
            if not data:
                raise ConnectionError("closed by the node")
            self._buffer += data
        return message

    def is_quiet(self, now: float) -> bool:
        """Returns whether the node has neither sent data nor disconnected since its last response.

        Within `IDLE_S` of that response, it returns True without checking the socket.
        """
        if now - self._liveness.heard_at < IDLE_S:
            return True
        self.socket.setblocking(False)
        try:
            self.socket.recv(1)
        except OSError as exc:
            self.socket.settimeout(CHECK_INTERVAL_S)
            return isinstance(exc, BlockingIOError | ssl.SSLWantReadError)
        return False

    def exchange(self, frame: bytes, call: Call) -> tuple[Any, bool]:
        """Sends a frame, and returns its `Answers` and whether the node is closing the connection.

        While waiting, it applies the same liveness checks as a stream.
        """
        self.socket.sendall(direct.framed(frame))
        liveness, is_over, now = self._liveness, False, time.monotonic()
        liveness.expect_answer(now)
        liveness.start_checks(now)
        while True:
            try:
                response = wire.StreamResponse.FromString(self.receive())
            except TimeoutError as exc:
                if not _is_socket_error(exc):
                    raise
                self._check(call)
                continue
            liveness.record_message(time.monotonic(), is_answer=not response.pong)
            is_over |= response.goodbye
            for answers in response.answers:
                return answers, is_over

    def _check(self, call: Call) -> None:
        now = time.monotonic()
        action = self._liveness.check(now)
        if action.failure or call.done() or now >= call.deadline or (action.hedge and call.level >= SESSION):
            raise ConnectionError(action.failure or "no answer in time")
        if action.ping:
            self.socket.sendall(direct.framed(wire.PING))


def _is_socket_error(exc: BaseException) -> bool:
    """Returns whether an exception came from socket code rather than from a signal handler.

    For example, the application's alarm handler may also raise TimeoutError.
    """
    trace = exc.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return trace is None or trace.tb_frame.f_globals.get("__name__") in {
        __name__,
        direct.__name__,
        "socket",
        "ssl",
    }


class OwnThread:
    """The backend of a `Client` whose coroutines never suspend: `submit` blocks instead."""

    def __init__(self, session: Session, thread: LoopThread) -> None:
        self._session = session
        self._thread = thread
        self._idle_connections: dict[NodeStream, _BlockingConnection] = {}
        self._dial_at = 0.0

    async def submit(
        self, namespace: str, where: bytes, key: bytes, kind: wire.Kind, level: int, timeout_s: float
    ) -> Answer:
        """Runs an operation like `Session.submit`, making the first attempt in this thread if possible."""
        session, prepared = self._session, None
        if session.tracer is not None and session.tracer.lacks_span():
            with session.tracer.span(wire.kind_name(kind), namespace):
                return await self.submit(namespace, where, key, kind, level, timeout_s)
        try:
            if timeout_s >= CHECK_INTERVAL_S and wire.size_of(kind) <= KIND_BYTES_MAX:
                with self._thread.turn:
                    prepared = session.prepare(namespace, where, key, kind, level, timeout_s)
                    header = session.frame_header([prepared[0]] if prepared and level == SESSION else ())
                if prepared is not None:
                    return self._attempt(*prepared, header)
        finally:
            if prepared is not None:
                with self._thread.turn:
                    prepared[0].table.pop(prepared[0].sequence, None)

        async def on_loop() -> Answer:
            return await session.submit(namespace, where, key, kind, level, timeout_s)

        return self._thread.run(on_loop())

    def _attempt(self, call: Call, stream: NodeStream, header: tuple[bytes, int]) -> Answer:
        connection, answers, failure, is_over = None, None, None, True
        try:
            connection = self._connection_to(stream, call)
            if connection is not None and self._begin_sending(call):
                timeout_ms = max(1, int(1000 * (call.deadline - time.monotonic())))
                frame = wire.frame(call.namespace, (call.encode(),), *header, timeout_ms)
                trace = self._trace_of(call) if stream.takes_traces else b""
                answers, is_over = connection.exchange(frame + trace, call)
        except OSError as exc:
            if not _is_socket_error(exc):
                raise
            self._dial_at = time.monotonic() + DIAL_PAUSE_S
            if connection is not None:
                failure = retry.connection_lost(describe(exc), sent=True, is_write=not call.level)
        finally:
            if connection is not None and (
                is_over
                or self._session.closed
                or self._idle_connections.setdefault(stream, connection) is not connection
            ):
                connection.socket.close()
        if answers is not None and not (result := answers.results[0]).HasField("error"):
            with self._thread.turn:
                if stream.ready and self._session.map.group(answers.token.group) is not None:
                    return result, self._session.on_answers(stream, answers)
        try:
            return self._thread.run(self._continue_on_loop(call, stream, answers, failure))
        except ClientUnusableError:
            closed = error(Reason.STOPPED, "the client was closed")
            if call.done():
                call.exception()  # mark it as retrieved, or asyncio would log it
            raise closed.under(call.final_outcome(closed)) from None

    def _trace_of(self, call: Call) -> bytes:
        parent = self._session.tracer and self._session.tracer.traceparent()
        return wire.traces([(call.sequence, parent)]) if parent else b""

    def _begin_sending(self, call: Call) -> bool:
        """Marks the call as sent. Returns False if `close` in another thread has already failed it."""
        with self._thread.turn:
            if not call.done():
                call.frame = Frame(1, call.started)
        return call.frame is not None

    async def _continue_on_loop(
        self, call: Call, stream: NodeStream, answers: Any, failure: HoldfastError | None
    ) -> Answer:
        if answers is not None and not call.done():
            served, result = self._session.on_answers(stream, answers), answers.results[0]
            if not result.HasField("error"):
                return result, served
            failure = wire.failure(result.error, result.revision)
        self._session.adopt(call, stream, failure)
        return await call

    def _connection_to(self, stream: NodeStream, call: Call) -> _BlockingConnection | None:
        """Returns an idle or new connection to the stream's node, or None if the loop must send the call.

        Raises OSError if connecting fails.
        """
        line, target = self._idle_connections.pop(stream, None), stream.target
        if line is not None:
            if line.is_quiet(call.started):
                return line
            line.socket.close()
        # A socket of gevent can only be used in one thread.
        if target is None or call.started < self._dial_at or socket.socket.__module__ != "socket":
            return None
        if stream.liveness.round_trip_s > DIAL_S:
            return None
        self.close(only_ended=True)
        with self._thread.turn:
            context, name = self._session.channels.direct_tls(target.host)
        limit_s = min(DIAL_S, DIAL_SHARE * (call.deadline - call.started))
        with fork_locks.new_lock(), contextlib.ExitStack() as stack:
            connection = stack.enter_context(
                socket.create_connection((stream.direct_host, target.port), limit_s)
            )
            direct.tune(connection)
            if context is not None:
                connection = stack.enter_context(context.wrap_socket(connection, server_hostname=name))
            connection.sendall(b"".join(map(direct.framed, target.greeting)))
            line = _BlockingConnection(connection)
            target.check(line.receive())
            connection.settimeout(CHECK_INTERVAL_S)
            stack.pop_all()
        return line

    def close(self, *, only_ended: bool = False) -> None:
        """Closes the idle connections. With `only_ended`, it keeps connections whose stream is ready."""
        for stream in list(self._idle_connections):
            if not (only_ended and stream.ready) and (connection := self._idle_connections.pop(stream, None)):
                connection.socket.close()
