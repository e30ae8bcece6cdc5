"""The handlers of holdfast.v1.Devices. Any node serves any device, and keeps nothing of it between calls."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

import grpc
from holdfast._shared.documents import methods
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast.errors import BusyError, HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.v1 import devices_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.policy import Eviction
from holdfast_node.devices.rights import authorize
from holdfast_node.devices.signals import Signal, Signals
from holdfast_node.devices.store import SCHEMA_VALID_S, ClusterStore, Shared
from holdfast_node.feature_levels import DEVICES_LEVEL
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.requests.admission import WAITING_MAX, Admission, on_start
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import MARGIN_S, MARGIN_SHARE, Unary
from holdfast_node.rpc import convert
from holdfast_node.rpc.rights import recorded
from holdfast_node.rpc.unary.peer_frames import PeerFrames

SERVICE: Final = "holdfast.v1.Devices"
TIMEOUT_S: Final = limits.TIMEOUT_MS_DEFAULT / 1000
REOPEN_S: Final = 0.2
"""The average pause of a watch whose shard has moved."""


class DevicesService:
    """See the module docstring."""

    def __init__(self, served: NodeContext, core: NodeCore, forwarder: Forwarder) -> None:
        self._served, self._core = served, core
        self._shared = Shared(served, Unary(served, PeerFrames(forwarder, served)), {}, asyncio.Lock())
        self._signals = Signals(served, forwarder)
        # Two queues, so that a returning fleet does not hold up its operators.
        self._of_devices, self._of_others = Admission(served.now), Admission(served.now)
        self._behind_locks = 0
        self._locks: WeakValueDictionary[tuple[str, str], asyncio.Lock] = WeakValueDictionary()

    def handler(self) -> grpc.GenericRpcHandler[Any, Any]:
        """What to register with the server."""

        def codecs(name: str) -> tuple[Any, Any]:
            request, response = (getattr(pb, f"Devices{name}{part}") for part in ("Request", "Response"))
            return request.FromString, response.SerializeToString

        handlers = {
            name: grpc.unary_unary_rpc_method_handler(partial(self._call, name), *codecs(name))
            for name in methods.UNARY
        }
        handlers["Watch"] = grpc.unary_stream_rpc_method_handler(self._watch, *codecs("Watch"))
        return grpc.method_handlers_generic_handler(SERVICE, handlers)

    def _check(self, caller: Caller, method: str, request: Any) -> bool:
        """Raises HoldfastError. Returns whether the caller is only let in as the device."""
        served = self._served
        namespace = request.namespace = checked_namespace(request.namespace or DEFAULT_NAMESPACE)
        methods.check_request(request)
        is_device = served.gate.is_active and authorize(caller, namespace, method, request)
        if served.closing:
            raise error(Reason.STOPPED, "the node is shutting down")
        if served.feature_level < DEVICES_LEVEL:
            raise convert.invalid("method", "needs a finished upgrade: `holdfast cluster upgrade` tells how")
        space = self._core.namespaces.get(namespace)
        if space is not None and Eviction(space.eviction).evicts:
            raise convert.invalid(
                "namespace",
                f"{namespace} evicts keys, so it would lose devices: name their namespace, make one with"
                " `holdfast namespace create fleet --hashed --noevict`, or use `namespace set --noevict`",
            )
        return is_device

    async def _call(self, method: str, request: Any, context: Any) -> Any:
        await self._served.formed()
        caller, timeout_s = self._served.caller(context), context.time_remaining()
        is_device = self._check(caller, method, request)
        timeout_s = TIMEOUT_S if timeout_s is None else min(timeout_s, limits.TIMEOUT_MS_MAX / 1000)
        timeout_s -= min(MARGIN_S, MARGIN_SHARE * timeout_s)
        store = ClusterStore(self._shared, request.namespace, caller, timeout_s)
        if method == "SetSchema":
            on_start.get()()
            with (
                recorded(caller, "Devices/SetSchema", request) if self._served.gate.enabled else nullcontext()
            ):
                response: Any = await methods.set_schema(store, request)
            await asyncio.sleep(1.1 * SCHEMA_VALID_S)
            return response
        queue = self._of_devices if is_device or method == "Sync" else self._of_others
        leave = await queue.enter(timeout_s, self._group_of(request))
        try:
            async with self._alone(store, request, leave) if method in methods.WRITES else nullcontext():
                await store.make_way(request.ByteSize())
                response = await methods.UNARY[method](store, request)
        finally:
            leave()
        if is_device and method == "Get" and response.HasField("document"):
            response.document.ClearField("labels")
        return response

    def _group_of(self, request: Any) -> int:
        entry = self._served.routing.map.locate(request.namespace, getattr(request, "device", "").encode())
        return entry.group if entry else 0

    @asynccontextmanager
    async def _alone(
        self, store: ClusterStore, request: Any, leave: Callable[[], None]
    ) -> AsyncIterator[None]:
        """Saves conflicts between this node's calls for one device. Correctness does not need it."""
        lock = self._locks.setdefault((request.namespace, request.device), asyncio.Lock())
        if must_wait := lock.locked():
            leave()  # one device must not hold up the next batch
            if self._behind_locks >= WAITING_MAX:
                raise error(
                    Reason.BUSY, "too many calls write this device", retry_after_ms=random.randint(200, 1000)
                )
        self._behind_locks += must_wait
        try:
            async with store.holding(lock):
                yield
        finally:
            self._behind_locks -= must_wait

    async def _watch(self, request: pb.DevicesWatchRequest, context: Any) -> None:
        await self._served.formed()
        caller, signal, is_first = self._served.caller(context), Signal(), True
        refusals: list[HoldfastError] = []

        def check_again() -> None:
            try:
                self._check(caller, "Watch", request)
            except HoldfastError as refusal:
                refusals.append(refusal)
                signal.set()

        async def send() -> None:
            nonlocal is_first
            if refusals:
                raise refusals[0]
            response = await self._missed(caller, request, is_first=is_first)
            if is_first or response.point != request.since:
                await context.write(response)
            request.since, is_first = response.point, False

        self._check(caller, "Watch", request)
        self._served.gate.listeners.add(check_again)
        self._served.traffic.watches += 1
        try:
            while True:
                try:
                    with self._signals.open(request.namespace, request.device.encode()) as signal:
                        while not signal.is_over:
                            await signal.wait()
                            signal.clear()  # before the read, so that no later change is missed
                            await send()
                except HoldfastError as problem:
                    if problem.reason is not Reason.WRONG_SHARD:
                        raise
                    await send()
                await asyncio.sleep(REOPEN_S * random.uniform(0.5, 1.5))
        finally:
            self._served.traffic.watches -= 1
            self._served.gate.listeners.discard(check_again)

    async def _missed(self, caller: Caller, request: Any, *, is_first: bool) -> pb.DevicesWatchResponse:
        while True:
            try:
                leave = await self._of_devices.enter(TIMEOUT_S, self._group_of(request), books=is_first)
                break
            except BusyError as busy:
                if is_first:
                    raise
                await asyncio.sleep(busy.retry_after_ms / 1000)
        try:
            self._check(caller, "Watch", request)
            return await methods.missed(
                ClusterStore(self._shared, request.namespace, caller, TIMEOUT_S), request
            )
        finally:
            leave()
