"""Generated stubs in a virtual world. grpcio has threads and sockets of its own, so it cannot run there."""

from __future__ import annotations

from collections.abc import AsyncIterator

import grpc
from holdfast._shared.network.channels import PATIENCE
from holdfast._shared.network.lookups import Lookups
from holdfast._shared.network.python_channel import PythonChannel


class StubChannel:
    """The SDK's channel with those methods of `grpc.aio.Channel` that a stub needs for one request."""

    def __init__(self, address: str) -> None:
        self._channel = PythonChannel(address, None, Lookups(), PATIENCE)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        await self._channel.close(grace)

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        if try_to_connect:
            self._channel._current()
        return self._channel.get_state()

    def unary_unary(self, method: str, request_serializer, response_deserializer, **_):
        async def call(request, *, timeout: float | None = None, metadata=()):  # noqa: ASYNC109 - grpcio's name
            send = self._channel.unary_unary(method)
            response = await send(request_serializer(request), timeout=timeout, metadata=tuple(metadata))
            return response_deserializer(response)

        return call

    def unary_stream(self, method: str, request_serializer, response_deserializer, **_):
        async def call(request, *, metadata=()) -> AsyncIterator:
            responses = self._channel.unary_stream(method)(
                request_serializer(request), metadata=tuple(metadata)
            )
            try:
                async for response in responses:
                    yield response_deserializer(response)
            finally:
                responses.cancel()

        return call

    def stream_stream(self, method: str, **_) -> None:
        """Such calls are left to the SDK."""
