"""The ways into a node, behind one interface. They use only the public API, as generated stubs would.

A timeout is announced to the node, but the caller keeps waiting for the answer. To give a call up, cancel its
task: the entrance then does what its kind of client does, and resets the call or closes the connection.
"""

from __future__ import annotations

import asyncio
import base64
import copy
import itertools
import json
from collections.abc import Awaitable, Callable
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

import grpc
import holdfast
from google.protobuf import json_format
from holdfast._admin.clients import call_devices
from holdfast._shared import system
from holdfast._shared.protocol.wire import ERROR_METADATA
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import devices_pb2, types_pb2

from tests.virtual.devices import DEVICE_PORT
from tests.virtual.stubs import Stubs, error_in

NAMESPACE = "fleet"
LINEARIZABLE, SESSION = types_pb2.LEVEL_LINEARIZABLE, types_pb2.LEVEL_SESSION
NO_TOKEN = types_pb2.Token()
TIMEOUT_S = 20.0
_REDIRECTS = (Reason.NOT_LEADER, Reason.WRONG_SHARD, Reason.LAGGING, Reason.NO_QUORUM)


class NodeError(Exception):
    """An error of a node. Its text is the reason and the outcome, as the table of promises writes them."""

    def __init__(self, error: types_pb2.Error) -> None:
        reason = types_pb2.Reason.Name(error.reason).removeprefix("REASON_")
        outcome = types_pb2.Outcome.Name(error.outcome).removeprefix("OUTCOME_").lower()
        super().__init__(f"{reason} {outcome}")
        self.error = error


class Options(NamedTuple):
    """What a call may set besides its key and value."""

    timeout_s: float = TIMEOUT_S
    namespace: str = NAMESPACE
    ttl_ms: int = 0
    level: int = LINEARIZABLE
    token: types_pb2.Token = NO_TOKEN

    @property
    def timeout_ms(self) -> int:
        return round(1000 * self.timeout_s)


PUT = "put"
UPDATE, ROW, SYNC, IMPORT, DELETE = DEVICE_WRITES = "update", "row", "sync", "import", "delete"
_METHODS = {UPDATE: "Update", ROW: "Update", SYNC: "Sync", IMPORT: "Import", DELETE: "Delete"}

Attempt = Callable[..., Awaitable]
"""Sends a write, each time with the same identity. Returns the response, or for a put its revision.

With `is_retry=True`, the request says that it is not the first attempt, where the protocol asks for that.
"""


def _device_request(kind: str, device: str, value: str):
    """A write of the field `mode`. It has no request id, so only its entrance can recognise a retry."""
    mode = json.dumps({"mode": value})
    fields = {
        UPDATE: {"desired": mode, "first_attempt": True},
        ROW: {"row": {"version": 1, "desired": mode}, "first_attempt": True},
        SYNC: {"reported": mode, "first_attempt": True},
        IMPORT: {"document": {"desired": {"json": mode}}, "overwrite": True},
        DELETE: {},
    }
    return getattr(devices_pb2, f"Devices{_METHODS[kind]}Request")(device=device, **fields[kind])


@contextmanager
def _as_node_error():
    try:
        yield
    except grpc.aio.AioRpcError as failure:
        if failure.trailing_metadata().get(ERROR_METADATA) is None:  # the connection has failed
            raise
        raise NodeError(error_in(failure)) from None


def _checked(result: pb.Result) -> pb.Result:
    if result.HasField("error"):
        raise NodeError(result.error)
    return result


async def _revision_of(putting: Awaitable[pb.PutResponse]) -> int:
    return (await putting).revision


class Entrance:
    """One client of one node. Subclasses implement `_put` and `_get`.

    Attributes:
        has_keys: whether each write from `prepare` has an idempotency key.
    """

    has_keys = False

    def __init__(self, address: str, api_token: str = "") -> None:
        self.address = address
        self.stubs = Stubs(address)
        self.metadata = (("authorization", f"Bearer {api_token}"),) if api_token else ()

    async def aclose(self) -> None:
        await self.stubs.channel.close()

    async def open(self) -> None:
        """Connects, so that the next request goes straight into the node's socket."""
        await self.stubs.cache.GetTime(pb.GetTimeRequest(), metadata=self.metadata)

    async def put(self, key: str, value: str = "1", **options) -> types_pb2.Token:
        """Returns the session token of the write. Raises NodeError."""
        with _as_node_error():
            return await self._put(key, value, Options(**options))

    async def get(self, key: str, **options) -> str | None:
        """Returns None if the key is absent. Raises NodeError."""
        with _as_node_error():
            return await self._get(key, Options(**options))

    def prepare(self, kind: str, key: str, value: str = "1", **options) -> Attempt:
        """Makes a write of a key or a device that can be sent more than once. Attempts raise NodeError."""
        send = self._prepare(kind, key, value, Options(**options))

        async def attempt(*, is_retry: bool = False):
            with _as_node_error():
                return await send(is_retry)

        return attempt

    def _prepare(self, kind, key, value, options):
        """Unary calls and HTTP repeat the same bytes."""
        identity = (("idempotency-key", system.random_bytes(16).hex()),) if self.has_keys else ()
        if kind == PUT:
            request = pb.PutRequest(key={"namespace": options.namespace, "key_text": key}, value_text=value)
            call = partial(self._call_method, "Cache", "Put", request, options, identity)
            return lambda _: _revision_of(call())
        request = _device_request(kind, key, value)
        request.namespace = options.namespace
        return lambda _: self._call_method("Devices", _METHODS[kind], request, options, identity)

    async def _call_method(self, service, method, request, options, identity):
        stub = getattr(self.stubs, service.lower())
        return await getattr(stub, method)(request, metadata=(*self._headers(options), *identity))

    def _headers(self, options: Options):
        return (("grpc-timeout", f"{options.timeout_ms}m"), *self.metadata)


class Unary(Entrance):
    async def _put(self, key, value, options):
        name = pb.Key(namespace=options.namespace, key_text=key)
        request = pb.PutRequest(key=name, value_text=value, put={"ttl_ms": options.ttl_ms})
        return (await self.stubs.cache.Put(request, metadata=self._headers(options))).header.token

    async def _get(self, key, options):
        name = pb.Key(namespace=options.namespace, key_text=key)
        request = pb.GetRequest(key=name, get={"level": options.level}, token=options.token)
        response = await self.stubs.cache.Get(request, metadata=self._headers(options))
        return response.item.value.decode() if response.found else None


class KeyedUnary(Unary):
    has_keys = True


class DevicePort(Entrance):
    """It serves only devices."""

    def __init__(self, address: str, api_token: str = "") -> None:
        super().__init__(f"{address.partition(':')[0]}:{DEVICE_PORT}", api_token)

    async def open(self) -> None:
        request = devices_pb2.DevicesGetRequest(namespace=NAMESPACE, device="connects")
        await self.stubs.devices.Get(request, metadata=self.metadata)


class KeyedDevicePort(DevicePort):
    has_keys = True


class Batch(Entrance):
    async def _put(self, key, value, options):
        row = {"key_text": key, "value_text": value, "put": {"ttl_ms": options.ttl_ms}}
        request = pb.PutManyRequest(namespace=options.namespace, rows=[row])
        response = await self.stubs.cache.PutMany(request, metadata=self._headers(options))
        _checked(response.results[0])
        return response.header.token

    async def _get(self, key, options):
        request = pb.GetManyRequest(
            namespace=options.namespace, keys_text=[key], get={"level": options.level}, token=options.token
        )
        response = await self.stubs.cache.GetMany(request, metadata=self._headers(options))
        result = _checked(response.results[0])
        return result.value.decode() if result.revision else None


class Device(Entrance):
    """The key names a device, and the value is one of its desired settings."""

    async def _put(self, key, value, options):
        request = devices_pb2.DevicesUpdateRequest(
            namespace=options.namespace, device=key, desired=json.dumps({"mode": value}), with_token=True
        )
        response = await self.stubs.devices.Update(request, metadata=self._headers(options))
        return types_pb2.Token.FromString(response.token)

    async def _get(self, key, options):
        request = devices_pb2.DevicesGetRequest(
            namespace=options.namespace,
            device=key,
            level=options.level,
            token=options.token.SerializeToString(),
        )
        response = await self.stubs.devices.Get(request, metadata=self._headers(options))
        return json.loads(response.document.desired.json or "{}").get("mode")


class Http(Entrance):
    """HTTP/1.1, with a connection for each request. Like curl, it announces no timeout unless told to."""

    async def open(self) -> None:
        """It keeps no connection."""

    async def _put(self, key, value, options):
        _, headers, _ = await self._request("PUT", key, f"ttl_ms={options.ttl_ms}", value.encode(), options)
        return types_pb2.Token.FromString(base64.b64decode(headers["holdfast-session-token"]))

    async def _get(self, key, options):
        level = "session" if options.level == SESSION else "linearizable"
        status, _, body = await self._request("GET", key, f"level={level}", b"", options)
        return None if status == 404 else body.decode()

    async def _call_method(self, service, method, request, options, identity):
        headers = {"content-type": "application/json", **dict(identity)}
        body = json_format.MessageToJson(request).encode()
        _, _, answer = await self._exchange(
            "POST", f"/holdfast.v1.{service}/{method}", headers, body, options
        )
        response = pb.PutResponse if service == "Cache" else getattr(devices_pb2, f"Devices{method}Response")
        return json_format.Parse(answer, response())

    async def _request(self, verb, key, query, body, options):
        path = f"/v1/namespaces/{quote(options.namespace)}/keys/{quote(key)}?{query}"
        return await self._exchange(verb, path, {}, body, options)

    async def _exchange(self, verb, path, headers, body, options):
        host, port = self.address.split(":")
        headers |= {"host": host, "connection": "close", "content-length": len(body), **dict(self.metadata)}
        if options.timeout_s != TIMEOUT_S:
            headers["connect-timeout-ms"] = options.timeout_ms
        if options.token is not NO_TOKEN:
            headers["holdfast-session-token"] = base64.b64encode(options.token.SerializeToString()).decode()
        lines = [f"{verb} {path} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
        reader, writer = await asyncio.open_connection(host, int(port))
        try:
            writer.write("\r\n".join([*lines, "", ""]).encode())
            writer.write(body)
            return _parsed_response(await reader.read())
        finally:
            writer.close()


class KeyedHttp(Http):
    has_keys = True


def _parsed_response(response: bytes) -> tuple[int, dict[str, str], bytes]:
    if not response:
        raise ConnectionResetError("the node has closed the connection")
    head, _, body = response.partition(b"\r\n\r\n")
    first_line, *lines = head.decode().split("\r\n")
    status = int(first_line.split()[1])
    if status >= 400 and (details := json.loads(body).get("details")):  # an absent key has none
        raise NodeError(types_pb2.Error.FromString(base64.b64decode(details[0]["value"] + "==")))
    return status, {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}, body


class BareStream(Entrance):
    """Cache.Stream without a session. Each call is one frame."""

    forwards = False

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._call = self.stubs.cache.Stream(metadata=self.metadata)
        self._sequences = itertools.count(1)
        self._pending: dict[int, asyncio.Future[tuple[pb.Result, types_pb2.TokenEntry]]] = {}
        self._writing = asyncio.Lock()
        self._receiving: asyncio.Task[None] | None = None

    async def open(self) -> None:
        await self._greet()
        self._receiving = asyncio.create_task(self._receive())

    async def aclose(self) -> None:
        if self._receiving is not None:
            self._receiving.cancel()
        await super().aclose()

    async def _greet(self) -> None:
        await self._call.write(pb.StreamRequest(ping=True))
        await self._call.read()

    async def _receive(self) -> None:
        try:
            async for response in self._call:
                for answers in response.answers:
                    for result in answers.results:
                        self._pending.pop(result.sequence).set_result((result, answers.token))
        except grpc.aio.AioRpcError:
            pass  # the node has ended, and the calls that wait for it are cancelled

    def _operation(self, fields) -> pb.Operation:
        return pb.Operation(sequence=next(self._sequences), **fields)

    async def _exchange(self, operations, options):
        return await self._send(operations, options, forward=self.forwards)

    async def _send(self, operations, options, *, forward: bool):
        frame = pb.StreamRequest(
            operations=operations,
            namespace=options.namespace,
            timeout_ms=options.timeout_ms,
            token=None if options.token is NO_TOKEN else options.token,
            forward=forward,
        )
        futures = [asyncio.get_running_loop().create_future() for _ in operations]
        self._pending |= {each.sequence: future for each, future in zip(operations, futures, strict=True)}
        try:
            async with self._writing:
                await self._call.write(frame)
            return [await asyncio.shield(future) for future in futures]
        except asyncio.CancelledError:
            self._call.cancel()
            raise

    async def ask(self, *operations, **options) -> list[pb.Result]:
        """Sends the operations in one frame, and returns their results in that order."""
        options = Options(**options)
        answered = await self._exchange([self._operation(each) for each in operations], options)
        return [result for result, _ in answered]

    async def _put(self, key, value, options):
        fields = {"key": key.encode(), "put": {"value": value.encode(), "ttl_ms": options.ttl_ms}}
        ((result, entry),) = await self._exchange([self._operation(fields)], options)
        _checked(result)
        return types_pb2.Token(entries=[entry])

    def _prepare(self, kind, key, value, options):
        field = "put" if kind == PUT else f"{_METHODS[kind].lower()}_device"
        if kind == PUT:
            first = self._operation({"key": key.encode(), "put": {"value": value.encode()}})
        else:
            first = self._operation({field: _device_request(kind, key, value)})
        if first.not_after_ms:
            first.not_after_ms = system.wall_ms() + options.timeout_ms
        retry = copy.deepcopy(first)
        if hasattr(getattr(retry, field), "waited_ms"):
            getattr(retry, field).waited_ms = 1

        async def send(is_retry: bool):
            ((result, _),) = await self._exchange([retry if is_retry else first], options)
            return _checked(result).revision if kind == PUT else getattr(_checked(result), field)

        return send

    async def _get(self, key, options):
        fields = {"key": key.encode(), "get": {"level": options.level}}
        ((result, _),) = await self._exchange([self._operation(fields)], options)
        return result.value.decode() if _checked(result).revision else None


class ForwardedSession(BareStream):
    """Cache.Stream with a session, whose frames have `forward`. It allows a minute for retries."""

    forwards = True

    async def _greet(self) -> None:
        await self._call.write(pb.StreamRequest(hello={"session": system.random_bytes(16)}))
        assert (await self._call.read()).HasField("welcome")

    def _operation(self, fields) -> pb.Operation:
        operation = super()._operation(fields)
        if not fields.keys() & {"get", "scan"}:
            operation.not_after_ms = system.wall_ms() + 60_000
        return operation


class Session(ForwardedSession):
    """Cache.Stream with a session. As the manual says, it sends a redirected frame again with `forward`."""

    async def _exchange(self, operations, options):
        answered = await self._send(operations, options, forward=False)
        if any(result.error.reason in _REDIRECTS for result, _ in answered):
            return await self._send(operations, options, forward=True)
        return answered


class Sdk(Entrance):
    """The Python SDK. It chooses its nodes and repeats its requests itself, so each attempt is a new call."""

    async def open(self) -> None:
        self._client = await holdfast.connect(self.address, namespace=NAMESPACE)
        await self._client.get("connects")

    async def aclose(self) -> None:
        await self._client.aclose()
        await super().aclose()

    def _prepare(self, kind, key, value, options):
        return lambda _: self._write(kind, key, value, options.timeout_s)

    async def _write(self, kind, key, value, timeout_s):
        """Returns the result in the form of a response."""
        devices, mode = self._client.devices, {"mode": value}
        if kind == PUT:
            return (await self._client.put(key, value, timeout_s=timeout_s)).revision
        if kind == SYNC:
            return await devices.sync(key, None, mode, timeout_s=timeout_s)
        if kind == IMPORT:  # as `holdfast device import` does
            return await call_devices(self._client, _device_request(kind, key, value), timeout_s)
        if kind == DELETE:
            return devices_pb2.DevicesDeleteResponse(deleted=await devices.delete(key, timeout_s=timeout_s))
        updated = await devices.update(key, mode, row_version=1 if kind == ROW else None, timeout_s=timeout_s)
        return devices_pb2.DevicesUpdateResponse(
            revision=updated, version=updated.version, created=updated.created, superseded=updated.superseded
        )


ENTRANCES: dict[str, type[Entrance]] = {
    "unary": Unary,
    "batch": Batch,
    "HTTP": Http,
    "bare stream": BareStream,
    "session": Session,
    "forwarded session": ForwardedSession,
    "device": Device,
}
STREAMS = ("bare stream", "session", "forwarded session")
SESSIONS = STREAMS[1:]
KEYED: dict[str, type[Entrance]] = {
    "unary with a key": KeyedUnary,
    "HTTP with a key": KeyedHttp,
    "device port with a key": KeyedDevicePort,
}
SDK = "SDK"
EVERY_ENTRANCE = ENTRANCES | KEYED | {"device port": DevicePort, SDK: Sdk}
FOR_DEVICES = ("unary", "HTTP", "device port", *STREAMS, *KEYED)
"""The entrances of one node that offer every kind of device write."""
