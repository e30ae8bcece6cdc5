"""Serves gRPC methods over the Connect protocol, and response streams also as JSON lines.

Responses are never compressed, as in gRPC: that would cost the event loop more than making them.

Source: connectrpc.com/docs/protocol.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Sequence
from functools import cache
from typing import Any, Final

from google.protobuf import descriptor_pool
from google.protobuf.message_factory import GetMessageClass
from holdfast._shared.network.direct import EOF
from holdfast.errors import HoldfastError

from holdfast_node.requests.call import Code, StatusError
from holdfast_node.requests.events import Divisible, Events
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.methods import Method, Methods
from holdfast_node.web import json_mapping
from holdfast_node.web.bodies import Bodies
from holdfast_node.web.calls import HttpCall, error_json, error_response
from holdfast_node.web.exchange import Exchange, Request, Response

_LINES: Final = "application/x-ndjson"
_UNARY: Final = ("application/json", "application/proto")
_IN_ENVELOPES: Final = ("application/connect+json", "application/connect+proto")
_ENVELOPE: Final = struct.Struct(">BI")  # flags and length
_COMPRESSED, _END = 1, 2
_ONE_EVENT: Final = Events([b""]).as_field()  # marks where shared events go in the JSON of a response
_EVENTS: Final = b'"events":['
_REPEATED_BYTES_MAX: Final = 2048
_NO_GRPC_WEB: Final = (
    "gRPC-Web is not served: use the Connect protocol at this address (createConnectTransport), or a proxy"
    " such as Envoy with its grpc_web filter"
)
# A caller who sends one of these relies on it. Ignoring it would lose or double an update, or keep a key.
_OF_PLAIN_PATHS: Final = {
    "If-Match": "ifRevision",
    "If-None-Match": "ifAbsent",
    "Holdfast-Request-Id": "requestId",
    "Holdfast-Ttl-Ms": "ttlMs",
}


async def serve(methods: Methods, method: Method, exchange: Exchange) -> None:
    """Serves a Connect POST request by calling its gRPC method.

    Raises HoldfastError or StatusError, unless a response has begun.
    """
    kind = _content_type(exchange.request)
    if kind.startswith("application/grpc-web"):  # its clients show only these headers
        head = ("grpc-status", f"{Code.UNIMPLEMENTED:d}"), ("grpc-message", _NO_GRPC_WEB)
        exchange.respond(error_response(methods.status_of(invalid("", _NO_GRPC_WEB)), 415, *head))
        return
    if kind not in (kinds := _content_types(method)):
        refusal = invalid("Content-Type", f"of this method must be {' or '.join(kinds)}, is {kind!r:.60}")
        exchange.respond(error_response(methods.status_of(refusal), 415, ("accept-post", ", ".join(kinds))))
        return
    _check_head(exchange.request)
    conversation = _Conversation(methods, method, exchange, kind)
    await (conversation.stream() if method.gives_stream else conversation.unary())


def failure(request: Request, status: StatusError, http_status: int = 0) -> Response:
    """Builds the error response for a request.

    A Connect stream always has status 200, with its error in the body. Any other request gets
    `error_response`.
    """
    if request.method != "POST" or (kind := _content_type(request)) not in _IN_ENVELOPES:
        return error_response(status, http_status)
    end = json.dumps({"error": error_json(status)}).encode()
    return Response(200, (("content-type", kind),), _ENVELOPE.pack(_END, len(end)) + end)


def _check_head(request: Request) -> None:
    if (version := request.headers.get("connect-protocol-version", "1")) != "1":
        raise invalid("Connect-Protocol-Version", f"must be 1, is {version!r:.40}")
    if request.query:
        raise invalid("query", f"is {request.query!r:.100}, but a method takes all its fields in the body")
    for name, field in _OF_PLAIN_PATHS.items():
        if name.lower() in request.headers:
            raise invalid(name, f"is a header of plain paths: at a method, use a field such as {field}")


def _content_type(request: Request) -> str:
    return request.headers.get("content-type", "").partition(";")[0].strip().lower()


def _content_types(method: Method) -> tuple[str, ...]:
    if method.takes_stream:
        return _IN_ENVELOPES
    return (_LINES, *_IN_ENVELOPES) if method.gives_stream else _UNARY


@cache
def _classes(path: str) -> tuple[Any, Any]:
    """Returns the request and response classes of a method.

    The pool knows reflection only under its old name, which has the same messages.
    """
    _, service, name = path.replace("reflection.v1.", "reflection.v1alpha.").split("/")
    described = descriptor_pool.Default().FindServiceByName(service).methods_by_name[name]
    return GetMessageClass(described.input_type), GetMessageClass(described.output_type)


class _Conversation(Divisible):
    """Decodes the requests and encodes the responses of one Connect call, as its `Call.stream`."""

    def __init__(self, methods: Methods, method: Method, exchange: Exchange, kind: str) -> None:
        self._methods = methods
        self._method = method
        self._exchange = exchange
        self._kind = kind
        self._head = (("content-type", kind),)
        self._has_begun = self._is_amid_message = False
        self._last: tuple[bytes, bytes] | None = None  # a response and its JSON; an idle watch repeats it
        self._call = HttpCall(exchange)
        self._bodies = Bodies(methods, exchange, None if method.takes_stream else self._call.deadline)

    async def unary(self) -> None:
        data = await self._call.run(self._methods, self._method, await self._only_request())
        data = await self._response(data)
        is_text = self._kind.endswith("json")
        self._exchange.respond(Response(200, self._head, data + b"\n" if is_text else data))

    async def stream(self) -> None:
        self._call.stream, self._exchange.interrupt = self, self._fail
        try:
            data = b"" if self._method.takes_stream else await self._only_request()
            await self._call.run(self._methods, self._method, data)
        except (HoldfastError, StatusError) as error:
            self._fail(error)
        else:
            self._end({})

    # ---- requests ----

    async def _only_request(self) -> bytes:
        body = self._exchange.body
        if self._kind not in _IN_ENVELOPES:
            return await self._request(body, self._exchange.request.headers.get("content-encoding", ""))
        size, encoding = self._envelope(body[: _ENVELOPE.size])
        if len(body) != _ENVELOPE.size + size:
            raise invalid("", "the body must be exactly one message in its envelope")
        return await self._request(body[_ENVELOPE.size :], encoding)

    async def read(self) -> Any:
        """Returns the next request of a stream, or EOF."""
        if not (prefix := await self._exchange.read(_ENVELOPE.size)):
            return EOF
        self._call.paused_s = self._exchange.paused_s
        size, encoding = await self._exchange.paced(lambda: self._envelope(prefix))  # gives others a turn
        if len(data := await self._exchange.read(size)) < size:
            raise invalid("", "the request ends in the middle of a message")
        return await self._request(data, encoding)

    def _envelope(self, prefix: bytes) -> tuple[int, str]:
        """Parses an envelope, and returns the size and compression of the message that follows."""
        if len(prefix) < _ENVELOPE.size or prefix[0] > _COMPRESSED:
            advice = "" if self._method.takes_stream else f"; for plain JSON use the content type {_LINES}"
            raise invalid("", f"a message must begin with Connect's envelope of 5 bytes{advice}")
        is_compressed, size = _ENVELOPE.unpack(prefix)
        self._bodies.check_size(size)
        encoding = self._exchange.request.headers.get("connect-content-encoding", "identity")
        if is_compressed and encoding == "identity":
            raise invalid("Connect-Content-Encoding", "must name the compression of the message")
        return size, encoding if is_compressed else ""

    async def _request(self, data: bytes, encoding: str) -> bytes:
        data = await self._bodies.decompressed(data, encoding)
        if not self._kind.endswith("json"):
            return data
        return await self._bodies.from_json(_classes(self._method.path)[0], data)

    # ---- responses ----

    async def _response(self, data: bytes) -> bytes:
        if not self._kind.endswith("json"):
            return data
        if self._last is not None and self._last[0] == data:
            return self._last[1]
        printer = self._printer(data)
        while not printer.is_done:
            await self._exchange.paced(printer.step)
        text = b"".join(printer.parts)
        self._last = (data, text) if len(text) <= _REPEATED_BYTES_MAX else None
        return text

    def _printer(self, data: bytes) -> json_mapping.Printer:
        return json_mapping.Printer(_classes(self._method.path)[1], data)

    async def _json_of(self, events: Events) -> bytes:
        """Returns the JSON of shared events, converting them only once.

        All calls that need it advance the same printer, so any of them may be cancelled.
        """

        def step() -> None:
            if not events.json:
                printer = events.printer = events.printer or self._printer(events.as_field())
                printer.step()
                if printer.is_done:
                    events.json = b"".join(printer.parts).partition(_EVENTS)[2].removesuffix(b"]}")
                    events.printer = None

        while not events.json:
            await self._exchange.paced(step)
        return events.json

    async def framed(self, rest: bytes, events: Sequence[Events]) -> list[bytes]:
        if events and self._kind.endswith("json"):
            before, _, after = (await self._response(rest + _ONE_EVENT)).partition(_EVENTS + b"{}")
            parts = [before + _EVENTS]
            for each in events:
                parts += (await self._json_of(each), b",")
            parts[-1] = after
        else:
            parts = [await self._response(rest), *map(Events.as_field, events)]
        return [*parts, b"\n"] if self._kind == _LINES else [_ENVELOPE.pack(0, sum(map(len, parts))), *parts]

    async def write_chunk(self, data: bytes, /, *, is_last: bool) -> None:
        self._begin()
        self._is_amid_message = not is_last
        await self._exchange.write(data)

    def break_off(self, status: StatusError) -> None:
        self._fail(status)

    async def write(self, data: bytes, /) -> None:
        """Sends one response of a stream."""
        data = await self._response(data)
        self._begin()
        await self._exchange.write(self._framed(0, data))

    def _framed(self, flags: int, data: bytes) -> bytes:
        return data + b"\n" if self._kind == _LINES else _ENVELOPE.pack(flags, len(data)) + data

    def _begin(self) -> None:
        if not self._has_begun:
            self._has_begun = True
            self._exchange.begin(200, self._head)

    def _fail(self, error: HoldfastError | StatusError) -> None:
        status = error if isinstance(error, StatusError) else self._methods.status_of(error)
        if self._is_amid_message:  # the error would be read as the rest of it
            self._exchange.abort()
        elif self._has_begun:
            self._end({"error": error_json(status)})
        else:
            self._exchange.respond(failure(self._exchange.request, status))
        self._call.end()  # a client that does not read must not keep the handler running

    def _end(self, end: dict[str, Any]) -> None:
        self._begin()
        is_silent = self._kind == _LINES and not end
        self._exchange.finish(b"" if is_silent else self._framed(_END, json.dumps(end).encode()))
