"""Generated stubs in a virtual world. grpcio has threads and sockets of its own, so it cannot run there."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Iterator, Sequence
from contextlib import contextmanager

import grpc
import pytest
from holdfast._shared import system
from holdfast._shared.network.channels import TIMEOUTS
from holdfast._shared.network.lookups import Lookups
from holdfast._shared.network.python_channel import PythonChannel
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol import wire
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub, WatchStub
from holdfast.v1.changes_pb2_grpc import ChangesStub
from holdfast.v1.cluster_pb2_grpc import ClusterStub
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast.v1.mirrors_pb2_grpc import MirrorsStub
from holdfast.v1.placement_pb2_grpc import PlacementStub

from tests.integration.direct import SESSION_ID_BYTES, text_key
from tests.virtual.world import until


@contextmanager
def _as_in_grpcio() -> Iterator[None]:
    """Raises a failure as grpcio does, but only with its binary trailers."""
    try:
        yield
    except TransportError as failure:
        trailers = grpc.aio.Metadata(*failure.trailers.items())
        raise grpc.aio.AioRpcError(failure.status, grpc.aio.Metadata(), trailers, failure.details) from None


class StubChannel:
    """The SDK's channel with those methods of `grpc.aio.Channel` that a stub needs."""

    def __init__(self, address: str) -> None:
        self._channel = PythonChannel(address, None, Lookups(), TIMEOUTS)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        await self._channel.close(grace)

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        if try_to_connect:
            self._channel._current()
        connection = self._channel._connection
        return connection.state if connection else grpc.ChannelConnectivity.IDLE

    def unary_unary(self, method: str, request_serializer, response_deserializer, **_):
        async def call(request, *, timeout: float | None = None, metadata=()):  # noqa: ASYNC109 - grpcio's name
            with _as_in_grpcio():
                response = await self._channel.call(
                    method, request_serializer(request), timeout, tuple(metadata)
                )
            return response_deserializer(response)

        return call

    def unary_stream(self, method: str, request_serializer, response_deserializer, **_):
        def call(request=None, *, metadata=()) -> StreamingCall:
            encoded = None if request is None else request_serializer(request)
            started = self._channel.stream(method, tuple(metadata), encoded)
            return StreamingCall(started, request_serializer, response_deserializer)

        return call

    stream_stream = unary_stream


class StreamingCall:
    """A call with a stream of responses. It begins with its first `write` or `read`."""

    def __init__(self, call, encode, decode) -> None:
        self._call = call
        self._encode = encode
        self._decode = decode

    async def write(self, request) -> None:
        with _as_in_grpcio():
            await self._call.write(self._encode(request))

    async def initial_metadata(self) -> None:
        """Opens the call without a request, and waits for the headers of the response."""
        connection = self._call._connection
        connection.waiting[self._call] = None
        connection.admit()
        connection.flush()
        await until(lambda: self._call._received_headers, "the headers of the response", within_s=1)

    async def read(self):
        """The next response, or `grpc.aio.EOF`."""
        with _as_in_grpcio():
            response = await self._call.read()
        return self._decode(response) if isinstance(response, bytes) else grpc.aio.EOF

    async def __aiter__(self) -> AsyncIterator:
        try:
            while (response := await self.read()) is not grpc.aio.EOF:
                yield response
        finally:
            self.cancel()

    def cancel(self) -> None:
        self._call.cancel()


class Stubs:
    """The stubs of one node, as a program without the SDK has them."""

    def __init__(self, address: str) -> None:
        self.channel = StubChannel(address)
        self.cache = CacheStub(self.channel)
        self.watch = WatchStub(self.channel)
        self.placement = PlacementStub(self.channel)
        self.cluster = ClusterStub(self.channel)
        self.changes = ChangesStub(self.channel)
        self.devices = DevicesStub(self.channel)
        self.mirrors = MirrorsStub(self.channel)

    async def put(self, key: str, value: str, *, namespace: str = "", **fields) -> pb.PutResponse:
        put = pb.Put(value=value.encode(), **fields)
        return await self.cache.Put(pb.PutRequest(key=text_key(key, namespace), put=put))

    async def get(self, key: str, *, namespace: str = "", token=None, **fields) -> pb.GetResponse:
        request = pb.GetRequest(key=text_key(key, namespace), get=pb.Get(**fields), token=token)
        return await self.cache.Get(request)

    async def session(self) -> Session:
        """Opens Cache.Stream with a new session."""
        call = self.cache.Stream()
        await call.write(pb.StreamRequest(hello=pb.Hello(session=system.random_bytes(SESSION_ID_BYTES))))
        return Session(call, (await call.read()).welcome)


class Session:
    """A Cache.Stream after its welcome. stamp_ms: the latest clock of the node's groups at that time."""

    def __init__(self, call: StreamingCall, welcome: pb.Welcome) -> None:
        self.stamp_ms = max((entry.stamp_ms for entry in welcome.stamps), default=0)
        self._call = call
        self._sequence = 0

    def operation(self, key: bytes = b"", **kind) -> pb.Operation:
        self._sequence += 1
        not_after_ms = 0 if kind.keys() & {"get", "scan"} else self.stamp_ms + 60_000
        return pb.Operation(sequence=self._sequence, key=key, not_after_ms=not_after_ms, **kind)

    async def ask(self, operations: Sequence[pb.Operation], **frame) -> list[pb.Result]:
        """Sends one frame. Returns the results in the order of its operations."""
        await self._call.write(pb.StreamRequest(operations=operations, **frame))
        results: dict[int, pb.Result] = {}
        while len(results) < len(operations):
            for answers in (await self._call.read()).answers:
                results |= {result.sequence: result for result in answers.results}
        return [results[operation.sequence] for operation in operations]


async def failure_of(call: Awaitable) -> grpc.aio.AioRpcError:
    """The status of a call that must fail."""
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    return raised.value


def error_in(failure: grpc.aio.AioRpcError) -> types_pb2.Error:
    """The error that the node has attached to a status."""
    attached = failure.trailing_metadata().get(wire.ERROR_METADATA)
    assert attached is not None, f"no node has refused the call: {failure!r}"
    return types_pb2.Error.FromString(attached)


async def error_of(call: Awaitable) -> types_pb2.Error:
    """The node's error for a call that must fail."""
    return error_in(await failure_of(call))


HOUR_MS = 3_600_000


def without_times(message):
    """Removes what depends on the time, or on which replica has answered. A time to live counts in hours."""
    for field, value in message.ListFields():
        if field.name == "ttl_ms" and isinstance(value, int):
            message.ttl_ms = value // HOUR_MS + 1
        elif field.name == "ttl_ms":
            value[:] = [each and each // HOUR_MS + 1 for each in value]
        elif field.name in ("age_ms", "stamp_ms", "applied_index", "index", "node", "leader"):
            setattr(message, field.name, type(value)("1"))
        elif field.name == "hot_keys":
            message.ClearField(field.name)
        elif field.message_type is not None:
            for part in [value] if hasattr(value, "ListFields") else value:
                without_times(part)
    return message
