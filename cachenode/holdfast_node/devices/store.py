"""The keys of a namespace as one call of Devices sees them: `holdfast._shared.documents.methods.Store`."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import methods
from holdfast.errors import ConditionFailedError, DeadlineError, Reason, error
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Unary
from holdfast_node.rpc.cache.unary import Asked

SCHEMA_VALID_S: Final = 0.5
"""From the start of its read. SetSchema answers so much later, when no node uses the old schema any more."""
CONFLICT_PAUSE_S: Final = 0.004
LARGE_BYTES, LARGE_PAUSE_S = 4096, 0.001


class Shared(NamedTuple):
    """What all calls use. schemas: by namespace, each with the time until which it is valid."""

    served: NodeContext
    unary: Unary
    schemas: dict[str, tuple[float, str]]
    large: asyncio.Lock


class _Scope:
    """Stands for the gRPC call in one operation, so that the memory of its answer is released after it."""

    def __init__(self) -> None:
        self.callbacks: list[Any] = []
        self.add_done_callback = self.callbacks.append

    def invocation_metadata(self) -> tuple[()]:
        return ()


class ClusterStore:
    """The rights of `caller` must have been checked."""

    def __init__(self, shared: Shared, namespace: str, caller: Caller, timeout_s: float) -> None:
        self._served, self._unary, self._schemas, self._large = shared
        self._namespace, self._caller = namespace, caller.cleared(namespace)
        self._began, self._is_large = self._served.now(), False
        self._deadline = self._began + timeout_s
        self.now_ms = self.elapsed_ms = 0

    @contextlib.asynccontextmanager
    async def holding(self, lock: asyncio.Lock) -> AsyncIterator[None]:
        """Raises DEADLINE."""
        try:
            async with (
                asyncio.timeout(self._deadline - self._served.now())
                if lock.locked()
                else contextlib.nullcontext()
            ):
                await lock.acquire()
        except TimeoutError:
            raise error(Reason.DEADLINE, "the deadline passed while other calls came first") from None
        try:
            yield
        finally:
            lock.release()

    async def make_way(self, size_bytes: int) -> None:
        """Call before working on so much JSON. A batch of large calls in a row would cause elections."""
        self._is_large |= size_bytes > LARGE_BYTES
        if self._is_large:
            async with self.holding(self._large):
                await asyncio.sleep(LARGE_PAUSE_S)

    async def ask(self, operation: pb.Operation) -> pb.Result:
        left_s, scope = self._deadline - self._served.now(), _Scope()
        if left_s <= 0:
            raise error(Reason.DEADLINE, "the deadline passed while other calls changed the document")
        try:
            header, result = await self._unary.ask(
                Asked(self._namespace, operation), left_s, scope, self._caller
            )
        except ConditionFailedError:
            await asyncio.sleep(CONFLICT_PAUSE_S * random.random())
            raise
        finally:
            for callback in scope.callbacks:
                callback(scope)
        self.now_ms = header.stamp_ms or self._served.wall_ms()
        self.elapsed_ms = int(1000 * (self._served.now() - self._began))
        if operation.HasField("get") or operation.HasField("scan"):
            await self.make_way(result.ByteSize())
        elif self._is_large:
            with contextlib.suppress(DeadlineError):  # the write has taken effect
                await self.make_way(0)
        return result

    async def schema(self) -> str:
        now, (until, text) = self._served.now(), self._schemas.get(self._namespace, (0.0, ""))
        if now >= until:
            text = (await methods.get_schema(self)).schema
            self._schemas[self._namespace] = now + SCHEMA_VALID_S, text
        return text

    def place_of(self, key: bytes) -> bytes:
        units = self._served.routing.hashed_by(self._namespace)
        return key if units is None else units.placed(key)
