"""The handlers of holdfast.v1.Devices. Any node serves any device, and keeps nothing of it between calls."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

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
from holdfast_node.requests import messages
from holdfast_node.requests.admission import WAITING_MAX, Queue
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.rpc.rights import recorded

REOPEN_S: Final = 0.2
"""The average pause of a watch whose shard has moved."""


class DevicesService:
    """See the module docstring."""

    def __init__(self, context: NodeContext, core: NodeCore, gateway: Gateway, forwarder: Forwarder) -> None:
        self._context, self._core = context, core
        self._shared = Shared(context, gateway, {}, asyncio.Lock())
        self._signals = Signals(context, forwarder)
        # Two queues, so that a returning fleet does not hold up its operators.
        self._of_devices, self._of_others = Queue(context.now), Queue(context.now)
        self._behind_locks = 0
        self._locks: WeakValueDictionary[tuple[str, str], asyncio.Lock] = WeakValueDictionary()

    def methods(self) -> list[Method]:
        """What the ports serve."""
        handlers: dict[str, Handler] = {name: partial(self._call, name) for name in methods.UNARY}
        return methods_of(pb, "Devices", handlers | {"Watch": self._watch})

    def _check(self, caller: Caller, method: str, request: Any) -> bool:
        """Raises HoldfastError. Returns whether the caller is only let in as the device."""
        context = self._context
        namespace = request.namespace = checked_namespace(request.namespace or DEFAULT_NAMESPACE)
        methods.check_request(request)
        is_device = context.gate.is_active and authorize(caller, namespace, method, request)
        if context.closing:
            raise error(Reason.STOPPED, "the node is shutting down")
        if context.feature_level < DEVICES_LEVEL:
            raise messages.invalid("method", "needs a finished upgrade: `holdfast cluster upgrade` tells how")
        space = self._core.namespaces.get(namespace)
        if space is not None and Eviction(space.eviction).evicts:
            raise messages.invalid(
                "namespace",
                f"{namespace} evicts keys, so it would lose devices: name their namespace, make one with"
                " `holdfast namespace create fleet --hashed --noevict`, or use `namespace set --noevict`",
            )
        return is_device

    async def _call(self, method: str, request: Any, call: Call) -> Any:
        await self._context.formed()
        caller = call.caller
        is_device = self._check(caller, method, request)
        store = ClusterStore(self._shared, request.namespace, call)
        if method == "SetSchema":
            call.on_start()
            with (
                recorded(caller, "Devices/SetSchema", request)
                if self._context.gate.enabled
                else nullcontext()
            ):
                response: Any = await methods.set_schema(store, request)
            await asyncio.sleep(1.1 * SCHEMA_VALID_S)
            return response
        queue = self._of_devices if is_device or method == "Sync" else self._of_others
        leave = await queue.enter(call.deadline - self._context.now(), self._group_of(request))
        call.on_start()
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
        entry = self._context.routing.map.locate(request.namespace, getattr(request, "device", "").encode())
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

    async def _watch(self, request: pb.DevicesWatchRequest, call: Call) -> None:
        await self._context.formed()
        caller, signal, is_first = call.caller, Signal(), True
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
            response = await self._missed(call, request, is_first=is_first)
            if is_first or response.point != request.since:
                await call.send(response)
            request.since, is_first = response.point, False

        self._check(caller, "Watch", request)
        self._context.gate.listeners.add(check_again)
        self._context.traffic.watches += 1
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
            self._context.traffic.watches -= 1
            self._context.gate.listeners.discard(check_again)

    async def _missed(self, watch: Call, request: Any, *, is_first: bool) -> pb.DevicesWatchResponse:
        timeout_s = limits.TIMEOUT_MS_DEFAULT / 1000
        while True:
            try:
                leave = await self._of_devices.enter(timeout_s, self._group_of(request), reserves=is_first)
                break
            except BusyError as busy:
                if is_first:
                    raise
                await asyncio.sleep(busy.retry_after_ms / 1000)
        watch.on_start()
        try:
            self._check(watch.caller, "Watch", request)
            store = ClusterStore(self._shared, request.namespace, Call(watch.caller, self._context.now()))
            return await methods.missed(store, request)
        finally:
            leave()
