"""A connection that speaks HTTP/2: turns its streams into gRPC calls or HTTP exchanges, and sends output."""

from __future__ import annotations

import asyncio
import logging
import math
from operator import methodcaller
from typing import Final, NamedTuple

from holdfast._shared.protocol.wire import MAJORITY_METADATA
from holdfast.errors import Reason, error

from holdfast_node import limits
from holdfast_node.access.authorizer import JOINING, NODE
from holdfast_node.network.grpc_call import GrpcCall, Writer, timeout_of
from holdfast_node.network.http2 import ENHANCE_YOUR_CALM, REFUSED_STREAM, BrokenError, Headers, Http2
from holdfast_node.network.http_exchange import Http2Exchange, request_of
from holdfast_node.network.pacer import in_steps
from holdfast_node.network.port import Port, Socket
from holdfast_node.node.forwarder import FOR_KEY, FORWARDED_KEY, NODE_KEY, WITH_KEY
from holdfast_node.requests.call import IDEMPOTENCY_KEY, NAMESPACE_KEY, Code, Metadata, StatusError
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.methods import Method

log = logging.getLogger(__name__)

ENCODING_BYTES_MAX: Final = 32
"""The most bytes that are kept of the name of a compression method."""
REPEATED_BYTES_MAX: Final = 2 * limits.KIB
"""The maximum size of the headers, names included, that are cached for a method's next call."""
REPEATED_METHODS_MAX: Final = 4
"""The number of methods for which a connection caches the latest headers."""
FIELD_BYTES: Final = 100
"""The memory overhead of a header, beyond its name and value."""
PONG_S: Final = 0.005
"""How long the reply to a ping waits to be sent together with a response.

grpc-go pings after nearly every response.
"""
_GRPC: Final = (b"application/grpc", b"application/grpc+proto")  # not gRPC-Web, and no other encoding
_JOIN_METHODS: Final = ("/holdfast.v1.Placement/GetMap", "/holdfast.v1.Placement/JoinCluster")
_NODE, _FOR, _FORWARDED = NODE_KEY.encode(), FOR_KEY.encode(), FORWARDED_KEY.encode()
_WITH, _IDEMPOTENCY, _NAMESPACE = WITH_KEY.encode(), IDEMPOTENCY_KEY.encode(), NAMESPACE_KEY.encode()
_MAJORITY = MAJORITY_METADATA.encode()
_PER_CALL_HEADERS: Final = frozenset((
    _NODE, _FORWARDED, _NAMESPACE, _MAJORITY, b"traceparent", b"grpc-encoding", b"grpc-previous-rpc-attempts",
))  # fmt: skip
"""The headers whose presence keeps a call's headers from being cached.

Add every header that `_apply_optional_headers` looks for, or it is ignored.
"""


class _CachedHeaders(NamedTuple):
    """The validated headers of a unary call, with the method and caller that they identify.

    The timeout and the idempotency key are left out.
    """

    fields: dict[bytes, bytes]
    method: Method
    caller: Caller


class GrpcConnection:
    """Serves the gRPC calls and HTTP exchanges of one HTTP/2 connection.

    Attributes:
        blocked: The calls and exchanges that are waiting for their output to be sent.
        held_bytes: The size of the responses that the client has not read yet.
        streaming: The number of open streaming calls.
        is_uploading: Whether a large request has grown since the last check, so that others may be waiting
            behind it.
    """

    __slots__ = (
        "_authorization",
        "_caller",
        "_is_flush_due",
        "_is_leaving",
        "_is_pong_due",
        "_repeated",
        "blocked",
        "h2",
        "held_bytes",
        "is_uploading",
        "port",
        "socket",
        "streaming",
    )

    def __init__(self, socket: Socket, port: Port) -> None:
        self.port = port
        self.h2 = Http2(self._accept, port.window_bytes)
        self.blocked: dict[Writer, None] = {}
        self.held_bytes = self.streaming = 0
        self.socket = socket
        self._is_flush_due = self._is_pong_due = self._is_leaving = self.is_uploading = False
        # Only the identity of the latest caller is cached. Its permissions are looked up for each call.
        self._authorization: bytes | None = None
        self._caller = port.caller_of(socket.credentials)
        self._repeated: dict[bytes | None, _CachedHeaders] = {}  # by path
        self.flush_soon()

    @property
    def is_busy(self) -> bool:
        """Whether a unary call is open, or may still be on its way."""
        calls = self.h2.streams.values()
        return self.h2.on_pong is not None or any(not call.gives_stream for call in calls)

    def receive(self, data: bytes | memoryview) -> None:
        """Processes received HTTP/2 bytes, and starts the calls whose requests they complete."""
        h2 = self.h2
        if h2.is_over:
            return
        try:
            before = h2.unsolicited if h2.is_open else math.inf
            if h2.receive(data) or h2.is_over:
                has_ping = self._is_pong_due or h2.unsolicited > before
                # An upload may wait for its window. A streaming call flushes when it opens its own.
                may_wait_for_window = self.is_uploading and self.streaming < len(h2.streams)
                if has_ping and not (may_wait_for_window or h2.is_over):
                    self._flush_later()
                else:
                    self.flush_soon()
            if h2.unsolicited > limits.PINGS_MAX:
                raise h2.broken("too_many_pings", ENHANCE_YOUR_CALM)  # gRPC clients know this text
        except BrokenError as exc:
            self._break(exc)

    def _break(self, exc: BrokenError) -> None:
        log.debug("rpc.connection_broken peer=%s: %s", self.socket.credentials.peer, exc)
        self.socket.write(exc.farewell)
        self.h2.release()
        self.flush_soon()

    def _accept(self, number: int, headers: Headers, is_last: bool) -> None:
        """Creates the call for a new stream, reusing cached headers if they match.

        Most calls of a method differ only in their timeout and idempotency key, so the other headers are
        checked only once.
        """
        fields, port = dict(headers), self.port
        known = self._repeated.get(fields.get(b":path"))
        timeout = fields.pop(b"grpc-timeout", None)
        key = fields.pop(_IDEMPOTENCY, None)
        timeout_s = timeout_of(timeout) if timeout else None
        if (
            known is None
            or known.fields != fields
            or (timeout and timeout_s is None)
            or (key is not None and not _is_only_key(key, headers))
            or is_last
            or port.calls.open >= limits.NODE_CALLS_MAX
            or self.socket.credentials.holder.is_blocked
        ):
            self._accept_new(number, headers, is_last)
            return
        call = GrpcCall(self, number, known.method, known.caller, port.now(), timeout_s)
        if key is not None:
            call.metadata = Metadata(
                key.decode("latin-1"), None, call.began, self.socket.may_have_old_requests
            )
        self.h2.streams[number] = call
        port.calls.open += 1

    def _accept_new(self, number: int, headers: Headers, is_last: bool) -> None:
        fields, port = dict(headers), self.port
        kind = fields.get(b"content-type", b"")
        is_grpc = kind in _GRPC or kind.partition(b";")[0].strip() in _GRPC
        if not is_grpc and port.serves_web:
            self._accept_http(number, headers, is_last)
            return
        method = port.methods.find(fields.get(b":path", b""))  # CONNECT has none
        if (method.gives_stream or port.calls.open >= limits.NODE_CALLS_MAX) and not self._has_capacity(
            method
        ):
            self._refuse(number)
            return
        authorization, timeout = fields.get(b"authorization"), fields.get(b"grpc-timeout")
        is_known = authorization == self._authorization and _NODE not in fields
        caller = self._caller if is_known else self._caller_of(fields)
        call = GrpcCall(self, number, method, caller, port.now(), timeout_of(timeout) if timeout else None)
        is_plain = _PER_CALL_HEADERS.isdisjoint(fields)
        if not is_plain or _IDEMPOTENCY in fields:
            self._apply_optional_headers(call, fields, headers)
        self.h2.streams[number] = call
        port.calls.open += 1
        holder = self.socket.credentials.holder
        if fields[b":method"] != b"POST" or not is_grpc:
            call.refuse_http(fields[b":method"])
        elif (size := sum(map(len, fields.values()))) > limits.HEADER_BYTES_MAX:
            message = f"the metadata of a call may have {limits.HEADER_BYTES_MAX} bytes, these have {size}"
            call.fail(port.methods.status_of(error(Reason.INVALID, message), Code.RESOURCE_EXHAUSTED))
        elif holder.is_blocked and not (holder.name == JOINING and method.path in _JOIN_METHODS):
            call.refuse(caller.refused_certificate({"act": method.path}))
        elif method.takes_stream:
            call.start()
        elif method.is_quick and is_plain:
            self._remember(_CachedHeaders(fields, method, caller))
        if is_last:
            call.on_data(b"", True)

    def _remember(self, checked: _CachedHeaders) -> None:
        fields, repeated = checked.fields, self._repeated
        fields.pop(b"grpc-timeout", None)
        fields.pop(_IDEMPOTENCY, None)
        if _memory_bytes(fields) <= REPEATED_BYTES_MAX:
            repeated[fields[b":path"]] = checked
            if len(repeated) > REPEATED_METHODS_MAX:
                del repeated[next(iter(repeated))]

    def _apply_optional_headers(self, call: GrpcCall, fields: dict[bytes, bytes], headers: Headers) -> None:
        """Copies the optional headers into the call."""
        call.is_forwarded, call.is_repeated = _FORWARDED in fields, b"grpc-previous-rpc-attempts" in fields
        call.needs_majority = _MAJORITY in fields
        if b"traceparent" in fields:
            call.traceparent = fields[b"traceparent"][:64]
            call.tracestate = _joined(headers, b"tracestate") if b"tracestate" in fields else b""
        if _IDEMPOTENCY in fields or _NAMESPACE in fields:
            ours = {
                name.decode(): _joined(headers, name).decode("latin-1")
                for name in (_IDEMPOTENCY, _NAMESPACE)
                if name in fields
            }
            call.metadata = Metadata.of(ours, call.began, self.socket.may_have_old_requests)
        call.encoding = fields[b"grpc-encoding"][:ENCODING_BYTES_MAX] if b"grpc-encoding" in fields else None

    def _accept_http(self, number: int, headers: Headers, is_last: bool) -> None:
        if not self._has_capacity(None):  # a 429 response would occupy a call until the client reads it
            self._refuse(number)
            return
        fields = dict(headers)
        request = request_of(fields[b":method"], fields.get(b":path", b""), headers)
        self.h2.streams[number] = exchange = Http2Exchange(self, number, request)
        self.port.pacer.defer(exchange.open)  # one read can bring thousands, far costlier than gRPC calls
        if is_last:
            exchange.on_data(b"", True)

    def _refuse(self, number: int) -> None:
        self.h2.reset(number, REFUSED_STREAM)  # so the client knows that it never started
        self.flush_soon()

    def _has_capacity(self, method: Method | None) -> bool:
        """Returns whether the node's limits allow another call.

        `method` is None for plain HTTP, where the exchange checks the limit on streams.
        """
        calls = self.port.calls
        reserve = limits.NODE_CALLS_RESERVE if len(self.h2.streams) < limits.FEW_CALLS else 0
        is_limited = (
            method is not None
            and method.gives_stream
            and self.port.limits_streaming
            and self.streaming >= limits.FEW_STREAMING_CALLS
        )
        if is_limited and calls.streaming >= limits.NODE_STREAMING_CALLS_MAX * calls.share:
            return False
        return calls.open < limits.NODE_CALLS_MAX + reserve

    def _caller_of(self, fields: dict[bytes, bytes]) -> Caller:
        def text(name: bytes) -> str | None:
            value = fields.get(name)
            return None if value is None else value[: limits.AUTHORIZATION_BYTES_MAX].decode(errors="replace")

        credentials = self.socket.credentials._replace(authorization=text(b"authorization"))
        if _NODE in fields and self.port.trusts_nodes:
            acting_for = text(_FOR)
            credentials = credentials._replace(
                node_secret=text(_NODE),
                acting_for=NODE if acting_for is None else acting_for,
                evidence=fields.get(_WITH, b"").decode(errors="replace"),
            )
            self.socket.node_secret = credentials.node_secret
            return self.port.caller_of(credentials)
        self._authorization, self._caller = fields.get(b"authorization"), self.port.caller_of(credentials)
        return self._caller

    # ---- output ----

    def flush_soon(self) -> None:
        """Schedules one flush for all the output of this pass of the event loop."""
        if not self._is_flush_due:
            self._is_flush_due = True
            self.port.calls.flush_soon(self)

    def _flush_later(self) -> None:
        if not self._is_pong_due:
            self._is_pong_due = True
            asyncio.get_running_loop().call_later(PONG_S, self._send_pong)

    def _send_pong(self) -> None:
        self._is_pong_due = False
        if self.h2.has_output:
            self.flush_soon()

    def flush(self) -> None:
        """Sends as much output as the client's flow control windows and the socket allow."""
        self._is_flush_due = False
        h2, socket = self.h2, self.socket
        if not (socket.is_full or h2.is_over):
            self._send()
        if h2.is_over and not socket.is_full:  # until then its output is counted
            socket.close()
        elif (size := h2.queued_bytes() + (socket.is_full and socket.unwritten_bytes())) or self.held_bytes:
            self.port.untaken.hold(self, size)

    def _send(self) -> None:
        try:
            self.socket.write(self.h2.output())
            for call in list(self.blocked):
                call.wake_writer()
        except BrokenError as exc:
            self._break(exc)
        except Exception:  # the other connections of this pass must still be flushed
            log.exception("rpc.connection_failed peer=%s", self.socket.credentials.peer)
            self.socket.abort()

    def evict(self) -> None:
        """Closes the connection because the client is not reading its responses."""
        log.warning(
            "rpc.client_too_slow peer=%s: it has not taken its responses", self.socket.credentials.peer
        )
        self.socket.abort()

    # ---- the end ----

    def check(self, silent_checks: int) -> None:
        """Pings a silent client and checks each call for stalls. This runs every `limits.CHECK_S`."""
        self.h2.unsolicited = 0
        if silent_checks and not silent_checks % self.port.ping_after_checks:
            self.h2.ping()
            self.flush_soon()
        is_full = self.socket.is_full  # the node stops reading while output is blocked
        check = methodcaller("check", is_full=is_full, is_held_up=is_full or self.is_uploading)
        self.is_uploading = False
        in_steps(list(self.h2.streams.values()), check)

    def say_goodbye(self) -> None:
        """Asks the client to use another connection. Calls that are on their way are still served."""
        if not (self._is_leaving or self.h2.is_over):
            self._is_leaving = True
            self.h2.announce_goodbye()
            self._send()
            self.h2.call_when_read(self._accept_no_more)
            self.flush_soon()

    def _accept_no_more(self) -> None:
        self.h2.on_pong = None
        self.h2.say_goodbye()
        self.flush_soon()

    def end_streams(self, status: StatusError) -> None:
        """Fails all streaming calls with `status`.

        Unary calls are left alone, because they may have taken effect, which the status would deny.
        """
        for call in list(self.h2.streams.values()):
            if call.gives_stream and isinstance(call, Http2Exchange):
                call.refuse(503, error(Reason.STOPPED, status.message))
            elif call.gives_stream:
                call.fail(status)
        self.flush()

    def on_lost(self) -> None:
        """Closes all calls after the socket has closed."""
        self.h2.release()
        self.port.untaken.hold(self, 0)
        calls, self.h2.streams = list(self.h2.streams.values()), {}
        in_steps(calls, methodcaller("on_close"))


def _is_only_key(key: bytes, headers: Headers) -> bool:
    """Returns whether the idempotency key is short enough and no header is repeated."""
    return len(key) <= limits.IDEMPOTENCY_KEY_BYTES_MAX and len(dict(headers)) == len(headers)


def _memory_bytes(fields: dict[bytes, bytes]) -> int:
    return sum(map(len, fields)) + sum(map(len, fields.values())) + FIELD_BYTES * len(fields)


def _joined(headers: Headers, name: bytes) -> bytes:
    """Returns all values of a header, joined with commas as in HTTP."""
    return b", ".join([value for each, value in headers if each == name])
