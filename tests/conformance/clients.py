"""Gives every gRPC client the same interface: drivers in four languages, and two command-line tools.

A driver is started with `ADDRESS,... [CA CERT KEY]`. It uses the addresses in turn and has no retry policy.
It reads and writes lines. Each begins with the number of a call, and bytes are in base64:

    N unary METHOD TIMEOUT_MS gzip|identity REQUEST
    N open METHOD TIMEOUT_MS gzip|identity      starts a stream
    N send REQUEST
    N close                                     after the last request
    N read                                      until then, it takes no responses of the stream
    N cancel

    N message RESPONSE
    N status CODE MESSAGE HOLDFAST_ERROR_BIN
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
from asyncio.subprocess import PIPE
from base64 import b64decode, b64encode
from typing import NamedTuple

import holdfast
from google.protobuf import descriptor_pool, json_format
from google.protobuf.message_factory import GetMessageClass
from grpc import StatusCode
from holdfast.v1 import types_pb2

LINE_BYTES_MAX = 1 << 26
TIMEOUT_S = 60.0
CODES = {code.value[0]: code for code in StatusCode}


class Route(NamedTuple):
    """Where a client connects. blocks_all: one stream that is held up blocks its whole connection."""

    addresses: list[str]
    tls: holdfast.Tls | None = None
    blocks_all: bool = False


class Status(NamedTuple):
    """How a call has ended. error: from the trailers; empty if they have none."""

    code: StatusCode
    message: str
    error: types_pb2.Error


class Unable(Exception):
    """The client or its route has no way to do what a case needs."""


def response_class(method: str):
    """The class of a method's responses. Its generated module must be imported."""
    name = method[1:].replace("/", ".")
    return GetMessageClass(descriptor_pool.Default().FindMethodByName(name).output_type)


class Call:
    """One call. Subclasses have `send`, `close`, `cancel` and `_start_reading`."""

    def __init__(self, method: str) -> None:
        self.method = method
        self.events: asyncio.Queue = asyncio.Queue()
        self.is_reading = False

    async def next(self):
        """The next response, or the Status after the last one."""
        if not self.is_reading:
            self.is_reading = True
            self._start_reading()
        return await self.events.get()

    async def response(self):
        event = await self.next()
        assert not isinstance(event, Status), f"{event.code.name} instead of a response: {event.message}"
        return event

    async def rest(self) -> tuple[list, Status]:
        """The remaining responses and the status."""
        responses = []
        while not isinstance(event := await self.next(), Status):
            responses.append(event)
        return responses, event


class DriverCall(Call):
    def __init__(self, method: str, say) -> None:
        super().__init__(method)
        self.say = say

    def send(self, request) -> None:
        self.say("send", _encoded(request))

    def close(self) -> None:
        self.say("close")

    def cancel(self) -> None:
        self.say("cancel")

    def _start_reading(self) -> None:
        self.say("read")


def _encoded(request) -> str:
    return b64encode(request if isinstance(request, bytes) else request.SerializeToString()).decode()


class Driver:
    """A running driver, with one channel."""

    is_tool = False

    def __init__(self, command: list[str], route: Route) -> None:
        self.route = route
        self._command = [*command, ",".join(route.addresses), *(route.tls[:3] if route.tls else ())]
        self._calls: dict[int, DriverCall] = {}
        self._numbers = itertools.count()

    async def __aenter__(self):
        self._process = await asyncio.create_subprocess_exec(
            *self._command, stdin=PIPE, stdout=PIPE, limit=LINE_BYTES_MAX
        )
        self._reader = asyncio.create_task(self._read())
        return self

    async def __aexit__(self, *_) -> None:
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()
        await self._reader

    async def _read(self) -> None:
        async for line in self._process.stdout:
            number, kind, *rest = line.removesuffix(b"\n").split(b" ")
            call = self._calls[int(number)]
            if kind == b"message":
                call.events.put_nowait(response_class(call.method).FromString(b64decode(rest[0])))
            else:
                error = types_pb2.Error.FromString(b64decode(rest[2]))
                call.events.put_nowait(Status(CODES[int(rest[0])], b64decode(rest[1]).decode(), error))

    def _start(self, verb: str, method: str, timeout_s: float, gzip: bool, *request: str) -> DriverCall:
        number = next(self._numbers)

        def say(*words) -> None:
            self._process.stdin.write(" ".join(map(str, (number, *words))).encode() + b"\n")

        call = self._calls[number] = DriverCall(method, say)
        say(verb, method, round(timeout_s * 1000), "gzip" if gzip else "identity", *request)
        return call

    async def stream(self, method: str, *, timeout_s: float = TIMEOUT_S, gzip: bool = False) -> Call:
        return self._start("open", method, timeout_s, gzip)

    async def unary(self, method: str, request, *, gzip: bool = False) -> tuple[list, Status]:
        call = self._start("unary", method, TIMEOUT_S, gzip, _encoded(request))
        call.is_reading = True
        return await call.rest()


class ToolCall(Call):
    """A process that takes and prints JSON."""

    def __init__(self, method: str, process: asyncio.subprocess.Process, status_of) -> None:
        super().__init__(method)
        self.process = process
        self.reader: asyncio.Task | None = None
        self._status_of = status_of

    def send(self, request) -> None:
        if isinstance(request, bytes):
            raise Unable("a tool sends only valid messages to methods that it knows")
        self.process.stdin.write(json.dumps(json_format.MessageToDict(request)).encode() + b"\n")

    def close(self) -> None:
        self.process.stdin.close()

    def cancel(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.process.kill()

    def _start_reading(self) -> None:
        self.reader = asyncio.create_task(self._read())

    async def _read(self) -> None:
        lines = []
        async for line in self.process.stdout:
            lines.append(line)
            if line in (b"}\n", b"{}\n"):
                self.events.put_nowait(json_format.Parse(b"".join(lines), response_class(self.method)()))
                lines.clear()
        said = (await self.process.stderr.read()).decode()
        exit_status = await self.process.wait()
        if exit_status <= 0:
            status = Status(StatusCode.CANCELLED if exit_status else StatusCode.OK, said, types_pb2.Error())
        else:
            try:
                status = self._status_of(json.JSONDecoder().raw_decode(said)[0])
            except json.JSONDecodeError:
                status = Status(StatusCode.UNKNOWN, said, types_pb2.Error())
        self.events.put_nowait(status)


class Tool:
    """A command-line tool. Each call is a process, which learns the messages by reflection."""

    is_tool = True

    def __init__(self, command: list[str], route: Route) -> None:
        self.route = route
        self._command = command
        self._calls: list[ToolCall] = []

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_) -> None:
        for call in self._calls:
            call.cancel()
            await (call.reader or call.process.communicate())
        self._calls.clear()

    async def stream(self, method: str, *, timeout_s: float = TIMEOUT_S, gzip: bool = False) -> Call:
        if gzip:
            raise Unable("a tool does not compress requests")
        words = (*self._command, *self._arguments(method, timeout_s))
        process = await asyncio.create_subprocess_exec(
            *words, stdin=PIPE, stdout=PIPE, stderr=PIPE, limit=LINE_BYTES_MAX
        )
        self._calls.append(ToolCall(method, process, self._status_of))
        return self._calls[-1]

    async def unary(self, method: str, request, *, gzip: bool = False) -> tuple[list, Status]:
        call = await self.stream(method, gzip=gzip)
        call.send(request)
        call.close()
        return await call.rest()


class Grpcurl(Tool):
    def _arguments(self, method: str, timeout_s: float) -> list[str]:
        tls = self.route.tls
        security = ("-cacert", tls.ca, "-cert", tls.cert, "-key", tls.key) if tls else ("-plaintext",)
        limit = ("-max-time", str(timeout_s))
        return [*security, *limit, "-format-error", "-d", "@", self.route.addresses[0], method[1:]]

    @staticmethod
    def _status_of(said: dict) -> Status:
        error = types_pb2.Error()
        for detail in said.get("details", ()):
            json_format.ParseDict(detail, error, ignore_unknown_fields=True)
        return Status(CODES[said["code"]], said.get("message", ""), error)


class BufCurl(Tool):
    def _arguments(self, method: str, timeout_s: float) -> list[str]:
        tls = self.route.tls
        security = ("--cacert", tls.ca, "--cert", tls.cert, "--key", tls.key) if tls else ()
        url = f"{'https' if tls else 'http'}://{self.route.addresses[0]}{method}"
        protocol = ("--protocol", "grpc", *(() if tls else ("--http2-prior-knowledge",)))
        return ["curl", *protocol, *security, "--timeout", f"{timeout_s}s", "-d", "@-", url]

    @staticmethod
    def _status_of(said: dict) -> Status:
        error = b"".join(b64decode(detail["value"] + "==") for detail in said.get("details", ()))
        code = StatusCode[said["code"].upper().replace("CANCELED", "CANCELLED")]
        return Status(code, said.get("message", ""), types_pb2.Error.FromString(error))
