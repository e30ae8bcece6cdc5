"""The keys of a namespace as one call of Devices sees them: `holdfast._shared.documents.methods.Store`."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator
from typing import Final, NamedTuple

from holdfast._shared.documents import methods
from holdfast.errors import ConditionFailedError, DeadlineError, Reason, error
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import Asked

SCHEMA_VALID_S: Final = 0.5
"""From the start of its read. SetSchema answers this much later, when no node uses the old schema."""
CONFLICT_PAUSE_S: Final = 0.004
LARGE_BYTES, LARGE_PAUSE_S = 4096, 0.001


class Shared(NamedTuple):
    """What all calls use. schemas: by namespace, each with the time until which it is valid."""

    context: NodeContext
    gateway: Gateway
    schemas: dict[str, tuple[float, str]]
    large: asyncio.Semaphore


class ClusterStore:
    """The rights of the caller must have been checked."""

    def __init__(self, shared: Shared, namespace: str, call: Call) -> None:
        self._context, self._gateway, self._schemas, self._large = shared
        self._namespace, self._caller = namespace, call.caller.cleared(namespace)
        self._call, self._began, self._deadline = call, call.began, call.deadline
        self._is_large = False
        self.now_ms = self.elapsed_ms = 0

    @contextlib.asynccontextmanager
    async def holding(self, lock: asyncio.Semaphore) -> AsyncIterator[None]:
        """Raises DEADLINE. Not an asyncio.Lock: that one seems free while it passes to the next in line."""
        try:
            async with (
                asyncio.timeout(self._deadline - self._context.now())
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
        """Call before working on this much JSON. A batch of large calls in a row would cause elections."""
        self._is_large |= size_bytes > LARGE_BYTES
        if self._is_large:
            async with self.holding(self._large):
                await asyncio.sleep(LARGE_PAUSE_S)

    async def ask(self, operation: pb.Operation) -> pb.Result:
        step = Call(self._caller, self._context.now())  # the memory of its answer is released after it
        step.deadline = self._deadline
        if step.deadline <= step.began or self._call.is_over:
            raise error(Reason.DEADLINE, "the deadline passed while other calls changed the document")
        try:
            answers, result = await self._gateway.ask(Asked(self._namespace, operation), step)
        except ConditionFailedError:
            await asyncio.sleep(CONFLICT_PAUSE_S * random.random())
            raise
        finally:
            step.end()
        self.now_ms = answers.stamp_ms or self._context.wall_ms()
        self.elapsed_ms = int(1000 * (self._context.now() - self._began))
        if operation.HasField("get") or operation.HasField("scan"):
            await self.make_way(result.ByteSize())
        elif self._is_large:
            with contextlib.suppress(DeadlineError):  # the write has taken effect
                await self.make_way(0)
        return result

    async def schema(self) -> str:
        now, (until, text) = self._context.now(), self._schemas.get(self._namespace, (0.0, ""))
        if now >= until:
            text = (await methods.get_schema(self)).schema
            self._schemas[self._namespace] = now + SCHEMA_VALID_S, text
        return text

    def place_of(self, key: bytes) -> bytes:
        units = self._context.routing.hashed_by(self._namespace)
        return key if units is None else units.placed(key)
