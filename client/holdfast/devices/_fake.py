"""The devices of `holdfast.testing`: the code of the nodes, over the fake's keys."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

from holdfast._shared.documents import methods
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import Reason, error
from holdfast.v1 import cache_pb2 as pb


class FakeDevices:
    """`_client.Service` and `methods.Store` over a `FakeBackend`."""

    has_queues = True
    elapsed_ms = home = age_ms = 0

    def __init__(self, backend: Any) -> None:
        self._backend = backend
        self.now_ms: int = backend.now_ms

    async def call(self, method: str, request: Any, timeout_s: float) -> Any:
        del timeout_s
        await asyncio.sleep(0)
        with self._backend.calling("devices." + method.replace("Schema", "_schema").lower()):
            return await methods.UNARY[method](self, request)

    async def watch(self, request: Any) -> AsyncGenerator[Any]:
        waiting = self._backend.watches.waiting
        with self._backend.calling("devices.watch"):
            pass
        while not self._backend.closed:
            response = await methods.missed(self, request)
            if response.point != request.since:
                request.since = response.point
                yield response
            else:
                waiting.append(asyncio.get_running_loop().create_future())
                await waiting[-1]
        raise error(Reason.STOPPED, "the client was closed")

    async def read(self, key: bytes) -> tuple[bytes, int]:
        found = await self.ask(pb.Operation(sequence=1, key=key, get=pb.Get()))
        return found.value, found.revision

    async def ask(self, operation: wire.OperationMessage) -> wire.Result:
        if self._backend.is_evicting:
            raise invalid("namespace", "evicts keys, so it would lose devices: leave out evicts=True")
        result: wire.Result = self._backend.queues.apply(operation, self._backend.now_ms)
        if result.HasField("error"):
            raise wire.failure(result.error, result.revision)
        # A document that is created again needs a later time, even if the clock has not advanced.
        # Otherwise the points of the deleted document would be valid for it.
        created_ms = self._backend.created_ms
        if operation.HasField("compare_and_set") and not operation.compare_and_set.revision:
            created_ms[operation.key] = self.now_ms
        self.now_ms = max(1, self._backend.now_ms, created_ms.get(operation.key, 0) + (not result.revision))
        return result

    async def schema(self) -> str:
        return (await methods.get_schema(self)).schema

    def place_of(self, key: bytes) -> bytes:
        return key
