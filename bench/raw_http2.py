"""A client of HTTP/2 that sends whatever bytes it is given, for tests of bad clients.

It obeys flow control only in `upload`. After its preface it grants no window by itself.
"""

from __future__ import annotations

import asyncio
import itertools
import socket
import ssl
import struct
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self

import ngh2
from holdfast.v1 import cache_pb2 as pb

MAGIC = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
END_STREAM, ACK, END_HEADERS = 1, 1, 4
NO_ERROR, PROTOCOL_ERROR, INTERNAL_ERROR, REFUSED_STREAM, CANCEL, ENHANCE_YOUR_CALM = 0, 1, 2, 7, 8, 11
FRAME_BYTES = 16_384
WINDOW_MAX = 2**31 - 1
_FIRST_WINDOW = 65_535
_HEAD = struct.Struct(">IBI")  # length and type, flags, stream


def frame(kind: int, flags: int = 0, stream: int = 0, payload: bytes = b"") -> bytes:
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def preface(window: int = WINDOW_MAX) -> bytes:
    """Builds the connection preface, with `window` bytes for each stream.

    It turns the node's header table off, so that each block can be decoded alone.
    """
    settings = frame(SETTINGS, payload=struct.pack(">HIHI", 1, 0, 4, window))
    return MAGIC + settings + grant(0, WINDOW_MAX - _FIRST_WINDOW)


def grant(stream: int, size_bytes: int) -> bytes:
    return frame(WINDOW_UPDATE, 0, stream, size_bytes.to_bytes(4))


def reset(stream: int) -> bytes:
    return frame(RST_STREAM, 0, stream, CANCEL.to_bytes(4))


def message(data: bytes, flag: int = 0) -> bytes:
    """Adds gRPC's length prefix to a message. A `flag` of 1 marks it as compressed."""
    return bytes([flag]) + len(data).to_bytes(4) + data


def get_of(key: bytes) -> bytes:
    return message(pb.GetRequest(key={"key": key}).SerializeToString())


def block(fields: Mapping[str, str | bytes | None]) -> bytes:
    """Encodes header fields as HPACK literals, leaving out those whose value is None."""
    return b"".join(b"\0" + _text(name) + _text(value) for name, value in fields.items() if value is not None)


def call_block(path: str, more: Mapping[str, str | bytes | None] | None = None) -> bytes:
    """Encodes the headers of a gRPC call, with changes from `more`."""
    pseudo = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "node"}
    return block({**pseudo, "content-type": "application/grpc", **(more or {})})


def headers(stream: int, fields: bytes) -> bytes:
    """Splits a header block into HEADERS and CONTINUATION frames."""
    return b"".join(
        frame(CONTINUATION if at else HEADERS, END_HEADERS * is_last, stream, part)
        for at, part, is_last in _parts(fields)
    )


def data(stream: int, body: bytes, *, ends: bool = True) -> bytes:
    """Splits a body into DATA frames."""
    return b"".join(frame(DATA, ends and is_last, stream, part) for _, part, is_last in _parts(body))


def _parts(whole: bytes) -> list[tuple[int, bytes, bool]]:
    starts = range(0, len(whole) or 1, FRAME_BYTES)
    return [(at, whole[at : at + FRAME_BYTES], at == starts[-1]) for at in starts]


def _text(text: str | bytes) -> bytes:
    value = text.encode() if isinstance(text, str) else text
    if len(value) < 127:
        return bytes([len(value)]) + value
    length, rest = bytearray([127]), len(value) - 127
    while rest >= 128:
        length.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*length, rest]) + value


class Goaway(NamedTuple):
    last_stream: int
    code: int
    text: bytes


@dataclass(slots=True)
class Response:
    """Everything that was received on one stream, including the error code of a RST_STREAM."""

    blocks: list[bytes] = field(default_factory=list)
    body: bytearray = field(default_factory=bytearray)
    is_over: bool = False
    reset: int | None = None
    granted: int = 0

    @property
    def fields(self) -> dict[str, str]:
        """The decoded headers and trailers."""
        decoder: Any = ngh2.Connection(ngh2.Role.CLIENT)
        decoder.initiate_connection()
        decoder.send_request([(b":method", b"GET"), (b":scheme", b"http"), (b":path", b"/"), (b"host", b"a")])
        decoder.data_to_send()
        frames = (frame(HEADERS, END_HEADERS | at, 1, each) for at, each in enumerate(self.blocks))
        decoder.receive_data(frame(SETTINGS) + b"".join(frames))
        pairs = (pair for event in decoder.events() for pair in getattr(event, "headers", ()))
        return {name.decode(): value.decode() for name, value in pairs}

    @property
    def status(self) -> int:
        return int(self.fields["grpc-status"])


class RawClient(asyncio.Protocol):
    """An HTTP/2 connection that sends arbitrary bytes and records what the node sends back.

    Attributes:
        answers: Whether the client acknowledges pings and settings.
        name: The client's own host and port.
        notices: The frame types of the node's pings and GOAWAYs, in the order of their arrival.
        unparsed: The received bytes that do not yet form a whole frame.
    """

    def __init__(self) -> None:
        self.transport: Any = None
        self.name = ("", 0)
        self.responses: defaultdict[int, Response] = defaultdict(Response)
        self.goaways: list[Goaway] = []
        self.notices: list[int] = []
        self.pings: list[bytes] = []
        self.unparsed = bytearray()
        self.answers = True
        self.is_closed = self.is_full = False
        self.numbers = itertools.count(1, 2)
        self._window = _FIRST_WINDOW
        self._pongs = 0
        self._changed = asyncio.Event()

    @classmethod
    async def connect(cls, address: str, first: bytes = preface(), tls: ssl.SSLContext | None = None) -> Self:
        host, _, port = address.rpartition(":")
        _, client = await asyncio.get_running_loop().create_connection(cls, host, int(port), ssl=tls)
        client.send(first)
        return client

    def send(self, *parts: bytes) -> None:
        if not self.transport.is_closing():
            self.transport.write(b"".join(parts))

    def start(self, fields: bytes, body: bytes | None = None, *, ends: bool = True) -> int:
        """Opens a stream, and returns its number."""
        number = next(self.numbers)
        self.send(headers(number, fields), b"" if body is None else data(number, body, ends=ends))
        return number

    async def upload(self, number: int, body: bytes, *, ends: bool = True) -> None:
        """Sends a body as the stream's window allows, until the response is over."""
        response = self.responses[number]
        for _, part, is_last in _parts(body):
            response.granted -= len(part)
            await self.until(lambda: self._window + response.granted >= 0 or response.is_over)
            await self.until(lambda: not self.is_full)
            if response.is_over or self.is_closed:
                return
            self.send(frame(DATA, ends and is_last, number, part))

    def abort(self) -> None:
        """Resets the connection, which frees its port at once."""
        if not self.transport.is_closing():
            linger = struct.pack("ii", 1, 0)
            self.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
            self.transport.abort()

    async def response(self, number: int) -> Response:
        await self.until(lambda: self.responses[number].is_over)
        return self.responses[number]

    async def settle(self) -> None:
        """Waits until the node has read all that was sent, and its output so far has arrived."""
        for _ in range(2):  # the answer to a ping overtakes other output
            before = self._pongs
            self.send(frame(PING, payload=bytes(8)))
            await self.until(lambda before=before: self._pongs > before)

    async def until(self, is_reached: Callable[[], object] = lambda: False) -> None:
        """Waits for a condition, or for the end of the connection."""
        while not (is_reached() or self.is_closed):
            self._changed.clear()
            await self._changed.wait()

    # ---- called by the loop ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport, self.name = transport, transport.get_extra_info("sockname")

    def data_received(self, data: bytes) -> None:
        buffer = self.unparsed
        buffer += data
        while len(buffer) >= _HEAD.size and len(buffer) >= (end := _HEAD.size + int.from_bytes(buffer[:3])):
            first, flags, stream = _HEAD.unpack_from(buffer)
            payload = bytes(buffer[_HEAD.size : end])
            del buffer[:end]
            if stream:
                self._take(self.responses[stream], first & 255, flags, payload)
            else:
                self._take_control(first & 255, flags, payload)
        self._changed.set()

    def _take(self, response: Response, kind: int, flags: int, payload: bytes) -> None:
        if kind == HEADERS:
            response.blocks.append(payload)
        elif kind == DATA:
            response.body += payload
        elif kind == WINDOW_UPDATE:
            response.granted += int.from_bytes(payload)
        elif kind == RST_STREAM:
            response.reset = int.from_bytes(payload)
        response.is_over |= kind == RST_STREAM or bool(flags & END_STREAM)

    def _take_control(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == SETTINGS and not flags & ACK:
            self._window = dict(struct.iter_unpack(">HI", payload)).get(4, self._window)
            if self.answers:
                self.send(frame(SETTINGS, ACK))
        elif kind == PING and flags & ACK:
            self._pongs += 1
        elif kind == PING:
            self.notices.append(PING)
            self.pings.append(payload)
            if self.answers:
                self.send(frame(PING, ACK, 0, payload))
        elif kind == GOAWAY:
            self.notices.append(GOAWAY)
            self.goaways.append(Goaway(*struct.unpack_from(">II", payload), payload[8:]))

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        self._changed.set()

    def connection_lost(self, _: Exception | None) -> None:
        self.is_closed = True
        self._changed.set()
