"""The keys of a namespace as one call of Devices sees them: `holdfast._documents.methods.Store`."""

from __future__ import annotations

import asyncio
import random
from typing import Any, Final, NamedTuple

from holdfast._documents import methods
from holdfast.errors import ConditionFailedError, Reason, error
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.rpc.access.callers import Caller
from holdfast_node.rpc.service_context import ServiceContext
from holdfast_node.rpc.unary.calls import Unary
from holdfast_node.rpc.unary.requests import Asked

SCHEMA_VALID_S: Final = 0.5
"""From the start of its read. SetSchema answers so much later, when no node uses the old schema any more."""
CONFLICT_PAUSE_S: Final = 0.004


class Shared(NamedTuple):
    """What all calls use. schemas: by namespace, each with the time until which it is valid."""

    served: ServiceContext
    unary: Unary
    schemas: dict[str, tuple[float, str]]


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
        self._served, self._unary, self._schemas = shared
        self._namespace, self._caller = namespace, caller.cleared(namespace)
        self._began, self.timeout_s = self._served.now(), timeout_s
        self.now_ms = self.elapsed_ms = 0

    async def ask(self, operation: pb.Operation) -> pb.Result:
        left_s, scope = self._began + self.timeout_s - self._served.now(), _Scope()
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
