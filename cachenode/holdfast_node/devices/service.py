"""The handlers of holdfast.v1.Devices.

Any node accepts any call. It serves reads itself, and sends writes to the leader of their shard (writer.py).
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

from holdfast._shared.device_rules import NO_RULES
from holdfast._shared.documents import checks, methods
from holdfast._shared.documents.groups import Groups
from holdfast._shared.documents.home import Home, home_of
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast.errors import BusyError, HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.v1 import devices_pb2 as pb

from holdfast_node.cache.policy import NO_MIRROR, Mirror
from holdfast_node.devices import levels, operations, redaction, repeats, reserved_keys
from holdfast_node.devices.fleet_watch import watch_fleet
from holdfast_node.devices.group_store import ClusterGroupStore, GroupKeeper
from holdfast_node.devices.guards import evicts_devices
from holdfast_node.devices.history import device_history
from holdfast_node.devices.permissions import authorize, only_observes
from holdfast_node.devices.rules import RuleKeeper
from holdfast_node.devices.signals import Signal, Signals
from holdfast_node.devices.store import LARGE_COPIED_BYTES, ClusterStore, Shared
from holdfast_node.devices.versions import VersionCopies
from holdfast_node.devices.writer import DeviceWriter
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.requests.admission import Queue, Ticket
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import OWN_CREDENTIALS, Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import Done, Handler, Method, QuickHandler, methods_of
from holdfast_node.requests.outbox import Outbox
from holdfast_node.requests.request import RequestSpec
from holdfast_node.rpc.permissions import recorded
from holdfast_node.rpc.placement.leader import LeaderCalls
from holdfast_node.rpc.watch_service import WatchService
from holdfast_node.shard.origin import Origin

REOPEN_S: Final = 0.2
"""The average pause of a watch whose shard has moved."""
PAUSE_S_MAX: Final = 3.0
"""The longest pause of an open watch while the queue is full."""
OWN_CALL_S: Final = 3.0
FOLLOWERS_MAX: Final = 512
"""The most queued calls that may be under way beside another call of their device. Further ones get BUSY."""

Finish = Callable[[Any, Origin | None], None]
"""A callback for the response or exception, and the origin of the latest result for the device's key."""


class DevicesService:
    def __init__(self, context: NodeContext, core: NodeCore, gateway: Gateway, forwarder: Forwarder) -> None:
        self._context = context
        self._core = core
        copies = VersionCopies(core, self.own_store, self.in_task)
        self._shared = Shared(
            context, gateway, self.in_task, copies.write, asyncio.Lock(), Counter(), WeakValueDictionary(), {}
        )
        leader = LeaderCalls(context, core, forwarder)
        self.rules = RuleKeeper(context, core, leader, self)
        self.groups = GroupKeeper(context, core, leader)
        self.writer = DeviceWriter(context, self)
        context.start_device_calls = self.writer.start
        context.check_reserved_keys = partial(reserved_keys.check_write, context)
        self._signals = Signals(context, forwarder)
        self._watch_prefix = WatchService(context, forwarder).watch_prefix
        # Three queues for each namespace, so that neither a returning fleet nor a search holds up others.
        self._queues: defaultdict[tuple[str, str], Queue] = defaultdict(partial(Queue, context.now))
        self._queued_writes: Counter[tuple[str, str]] = Counter()  # those under way, by namespace and device
        self._followers = 0
        self._tasks: set[asyncio.Task[None]] = set()
        core.metadata_listeners.add(self._forget_deleted_namespaces)

    def _forget_deleted_namespaces(self) -> None:
        """Drops the bridge runs and queues of deleted namespaces.

        A queue that still has calls finishes them, because they and its timer refer to it.
        """
        names = self._core.namespaces
        runs = self._shared.runs
        for name in runs.keys() - names.keys():
            del runs[name]
        for name, callers in list(self._queues):
            if name and name not in names:
                del self._queues[name, callers]

    def methods(self) -> list[Method]:
        """Returns the methods that both the main port and the device port serve."""
        quick: dict[str, QuickHandler] = {}
        for name in methods.UNARY.keys() - {"SetSchema"}:
            enter = self._enter_write if name in methods.WRITES else self._enter
            quick[name] = partial(enter, name)
        others = {"SetSchema": self._set_schema, "Watch": self._watch, "WatchFleet": self._watch_fleet}
        served = []
        for method in methods_of(pb, "Devices", others, quick):
            if method.path.split("/")[-1] in methods.WRITES:
                served.append(method._replace(refusal=repeats.status_of))
            else:
                served.append(method)
        return served

    def history_methods(self, key_history: Handler) -> list[Method]:
        """Returns the History method, which only the main port serves because a history names users.

        `key_history` is the handler of Cache.History.
        """

        async def serve(request: pb.DevicesHistoryRequest, call: Call) -> pb.DevicesHistoryResponse:
            await self._context.formed()
            self._check(call.caller, "History", request)
            self._authorize(call, "History", request)
            return await device_history(request, call, self.store(request.namespace, call), key_history)

        return methods_of(pb, "Devices", {"History": serve})

    async def close(self) -> None:
        """Cancels the remaining calls, and waits for them to end."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def in_task(self, work: Coroutine[Any, Any, Any], done: Callable[[Any], None]) -> None:
        """Passes the result of `work`, or its error, to `done`."""

        async def run() -> None:
            try:
                outcome = await work
            except HoldfastError as exc:
                outcome = exc
            except Exception:  # noqa: BLE001 - `defect` logs it
                outcome = operations.defect("a device call")
            done(outcome)

        task = asyncio.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: work.close())  # it may have been cancelled before it began

    def _check(self, caller: Caller, method: str, request: Any) -> bool:
        """Validates and authorizes a request, and returns whether the caller is admitted only as a device.

        Raises HoldfastError if the request is refused.
        """
        context = self._context
        namespace = request.namespace = checked_namespace(request.namespace or DEFAULT_NAMESPACE)
        checks.check_request(request)
        is_device = context.authorizer.is_active and authorize(caller, namespace, method, request)
        if context.closing:
            raise error(Reason.STOPPED, "the node is shutting down")
        self.check_namespace(namespace)
        return is_device

    def names_of(self, namespace: str) -> tuple[str, ...]:
        """Returns the names that a frame's operation may give as its namespace.

        The result is empty if the namespace cannot hold devices.
        """
        try:
            self.check_namespace(namespace)
        except HoldfastError:
            return ()
        return "", namespace

    def check_namespace(self, namespace: str) -> None:
        """Raises INVALID if the namespace cannot hold devices."""
        space = self._core.namespaces.get(namespace)
        if space is not None and space.eviction.evicts:
            raise evicts_devices(namespace)

    def _authorize(self, call: Call, method: str, request: Any) -> bool:
        """Authorizes a call, and returns whether the caller is admitted only as the device.

        The permissions are checked again if they change during the call.
        """
        check = partial(authorize, call.caller, request.namespace, method, request)
        is_device = self._context.authorizer.is_active and check()
        call.clearance = call.caller.passed(check)
        return is_device

    async def _set_schema(self, request: Any, call: Call) -> Any:
        await self._context.formed()
        self._check(call.caller, "SetSchema", request)
        self._authorize(call, "SetSchema", request)
        is_recorded = self._context.authorizer.enabled
        with recorded(call.caller, "Devices/SetSchema", request) if is_recorded else nullcontext():
            return await self.rules.set_schema(request, call)

    def _enter_write(self, method: str, request: Any, call: Call, done: Done) -> None:
        finish = partial(repeats.finish, request, call, done)
        try:
            if call.is_repeated and not (call.idempotency_key and repeats.lacking_field(request)):
                repeats.accept(request)
            self._enter(method, request, call, finish)
        except HoldfastError as refusal:
            finish(refusal.with_traceback(None))

    def _enter(self, method: str, request: Any, call: Call, respond: Done) -> None:
        """Checks a unary call, and starts or queues it. Raises HoldfastError if it is refused."""
        done = partial(_respond, respond)
        if self._check(call.caller, method, request) or method == "Sync":
            queue = self._queue(request.namespace, "devices")
        elif method in methods.WRITES:
            self._write(method, repeats.spec_of(request, call), call, done)
            return
        else:
            queue = self._queue(request.namespace, "searches" if method in methods.SEARCHES else "operators")
        ticket = Ticket(call, self._group_of(request), partial(self._start, queue, method, request, done))
        try:
            queue.enter(ticket)
        except HoldfastError as refusal:
            self._context.count_refusal(request.namespace, refusal)
            raise

    def _queue(self, namespace: str, callers: str) -> Queue:
        if namespace not in self._core.namespaces:
            namespace = ""
        return self._queues[namespace, callers]

    def _start(
        self,
        queue: Queue,
        method: str,
        request: Any,
        done: Finish,
        ticket: Ticket,
        refusal: HoldfastError | None,
    ) -> None:
        if refusal is not None:
            context = self._context
            reason = refusal.reason.name
            context.count_refusal(request.namespace, refusal)
            context.slow.add_wait(request.namespace, "device", reason, ticket.call.began, context.now())
            done(refusal, None)
            return

        def finish(outcome: Any, origin: Origin | None) -> None:
            queue.leave(ticket)
            done(outcome, origin)

        try:
            if method in methods.WRITES:
                self._write_queued(queue, ticket, method, request, finish)
            else:
                self._read(method, request, ticket.call, finish)
        except HoldfastError as exc:
            finish(exc.with_traceback(None), None)

    def _write_queued(self, queue: Queue, ticket: Ticket, method: str, request: Any, done: Finish) -> None:
        """Starts a write from a queue, whose next batch must not wait for a device that sends many."""
        under_way = self._queued_writes
        name = (request.namespace, request.device)
        is_follower = name in under_way
        if is_follower:
            queue.leave(ticket)
            if self._followers >= FOLLOWERS_MAX:
                message = "too many calls are writing to this device"
                raise error(Reason.BUSY, message, retry_after_ms=random.randint(200, 1000))

        def finish(outcome: Any, origin: Origin | None) -> None:
            if is_follower:
                self._followers -= 1
            under_way[name] -= 1
            if not under_way[name]:
                del under_way[name]
            done(outcome, origin)

        self._write(method, repeats.spec_of(request, ticket.call), ticket.call, finish)
        if is_follower:
            self._followers += 1
        under_way[name] += 1

    def start_write(self, method: str, spec: RequestSpec, call: Call, done: Finish) -> None:
        """Checks and starts the write of a stream. Raises HoldfastError if it is refused."""
        self._check(call.caller, method, _request_in(spec))
        self._write(method, spec, call, done)

    def _write(self, method: str, spec: RequestSpec, call: Call, done: Finish) -> None:
        """Sends a write to its leader. `done` is called by the call's deadline, unless this raises."""
        request = _request_in(spec)
        is_device = self._authorize(call, method, request)  # a permission may have ended while it waited
        store = self.store(spec.namespace, call)
        store.follow(request.device.encode())
        if not (is_device or call.caller.may_read(spec.namespace, request.device.encode())):
            done = partial(_redacted, request, done)
        store.start_write(spec, partial(_finish, store, request, is_device, done))

    def start_get(self, method: str, request: pb.DevicesGetRequest, call: Call, done: Finish) -> None:
        """Checks and starts the get of a stream. Raises HoldfastError if it is refused."""
        self._check(call.caller, method, request)
        self._read(method, request, call, done)

    def _read(self, method: str, request: Any, call: Call, done: Finish) -> None:
        """Starts a read. `done` is called by the call's deadline, unless this raises."""
        is_device = self._authorize(call, method, request)  # a permission may have ended while it waited
        store = self.store(request.namespace, call)
        if method == "Get":
            request.fetch |= is_device
            store.follow(request.device.encode())
            if request.view == request.VIEW_DESIRED and not request.fetch:
                store.large_bytes = LARGE_COPIED_BYTES
        self.in_task(self._serve(store, method, request), partial(_finish, store, request, is_device, done))

    async def _serve(self, store: ClusterStore, method: str, request: Any) -> Any:
        mirror = self.mirror_of(request.namespace)
        await store.make_way(request.ByteSize())
        response: Any
        if method == "Get" and (request.level or request.bound_ms):
            response = await levels.get(store, request, levels.options_of(request, self._context), mirror)
        elif method == "GetSchema":
            response = await self.rules.get_schema(store, request)
        else:
            response = await methods.UNARY[method](store, request)
        if store.age_ms:
            operations.add_age(response, store.age_ms, mirror)
        return response

    def store(self, namespace: str, call: Call) -> ClusterStore:
        """Returns access to a namespace's keys, for a call whose permissions have been checked."""
        space = self._core.namespaces.get(namespace)
        rules = space.device_rules if space else NO_RULES
        groups = self.groups_of(namespace)
        return ClusterStore(self._shared, namespace, call, self.home(namespace), rules, groups)

    def group_store(self, namespace: str, call: Call) -> ClusterGroupStore:
        """Returns access to a namespace's groups, for a call whose permissions have been checked."""
        return ClusterGroupStore(self.groups, namespace, call)

    def own_store(self, namespace: str) -> ClusterStore:
        """Returns access to a namespace's keys for work that the node does by itself."""
        context = self._context
        caller = Caller(context.authorizer, OWN_CREDENTIALS, context.is_node_proof)
        return self.store(namespace, Call(caller, context.now(), OWN_CALL_S))

    def home(self, namespace: str) -> Home:
        """Returns the namespace's `Home`: its identity, and how its documents are stored."""
        context = self._context
        space = self._core.namespaces.get(namespace)
        is_stored = space is not None and any(each.stores for each in space.consumers)
        is_plain = space is not None and space.suits_plain_documents and self._has_capacity_for_plain()
        return home_of(namespace, space.home if space else 0, context.incarnation, is_stored, is_plain)

    def _has_capacity_for_plain(self) -> bool:
        """Returns whether there is capacity to store documents in plain form.

        They count about twice as much, which must fill neither the shards nor the disk.
        """
        memory = self._core.agent.memory
        has_small_disk = memory.disk is not None and memory.disk.keys_bytes_max < 2 * memory.keys_bytes_max
        return self._core.metadata.splits_by_size and not has_small_disk

    def groups_of(self, namespace: str) -> Groups:
        """Returns the namespace's groups, as far as this node knows them."""
        return self._core.groups.of(namespace)

    def mirror_of(self, namespace: str) -> Mirror:
        """Returns the namespace's mirror setting, as far as this node knows it."""
        space = self._core.namespaces.get(namespace)
        if not space:
            return NO_MIRROR
        return space.mirror

    def _group_of(self, request: Any) -> int:
        entry = self._context.routing.map.locate(request.namespace, getattr(request, "device", "").encode())
        if not entry:
            return 0
        return entry.group

    async def _watch_fleet(self, request: pb.DevicesWatchFleetRequest, call: Call) -> None:
        await self._context.formed()
        self._check(call.caller, "WatchFleet", request)
        await watch_fleet(request, call, self._watch_prefix, self._context.now)

    async def _watch(self, request: pb.DevicesWatchRequest, call: Call) -> None:
        await self._context.formed()
        self._check(call.caller, "Watch", request)
        # Every device sends a point, so no watch counts as resuming. The watch stays open through a split.
        async with self._context.counted_watch(request.namespace, resumes=False):
            await self._follow(request, call)

    async def _follow(self, request: pb.DevicesWatchRequest, call: Call) -> None:
        caller = call.caller
        signal = Signal()
        is_first = True
        refusals: list[HoldfastError] = []
        outbox = Outbox(self._context.outboxes, call.stream)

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
            await self._context.authorizer.settled()
            self._check(caller, "Watch", request)
            if is_first or response.point != request.since:
                request.since = response.point
                is_first = False
                data = response.SerializeToString()
                del response  # A slow client must hold only the memory that is accounted for.
                await outbox.send(data)

        self._context.authorizer.listeners.add(check_again)
        self._context.traffic.watches += 1
        try:
            while True:
                try:
                    with self._signals.open(request.namespace, request.device.encode()) as signal:
                        while not signal.is_over:
                            await signal.wait()
                            signal.clear()  # before the read, so that no later change is missed
                            await send()
                except HoldfastError as exc:
                    if exc.reason is not Reason.WRONG_SHARD:
                        raise
                    await send()
                await asyncio.sleep(REOPEN_S * random.uniform(0.5, 1.5))
        finally:
            self._context.traffic.watches -= 1
            self._context.authorizer.listeners.discard(check_again)

    async def _changes(self, call: Call, request: Any, *, is_device: bool) -> pb.DevicesWatchResponse:
        store = self.store(request.namespace, call)
        authorizer = self._context.authorizer
        observes = authorizer.is_active and only_observes(call.caller, request.namespace, request.device)
        if request.with_token:
            store.follow(request.device.encode())
        response = await methods.missed(store, request, for_device=not observes)
        response.token = store.token(is_narrow=is_device)
        if store.age_ms:
            operations.add_age(response, store.age_ms, self.mirror_of(request.namespace))
        return response

    async def _missed(self, watch: Call, request: Any, *, is_first: bool) -> pb.DevicesWatchResponse:
        queue = self._queue(request.namespace, "devices")
        while True:
            turn: asyncio.Future[HoldfastError | None] = asyncio.get_running_loop().create_future()
            step = Call(watch.caller, self._context.now())
            ticket = Ticket(step, self._group_of(request), partial(_wake, turn))
            try:
                queue.enter(ticket, reserves=is_first)
                refusal = await turn
                if refusal:
                    raise refusal
                is_device = self._check(watch.caller, "Watch", request)
                return await self._changes(step, request, is_device=is_device)
            except BusyError as busy:
                if is_first:
                    raise
                pause_s = min(busy.retry_after_ms / 1000, PAUSE_S_MAX)
            finally:
                step.end()
                queue.leave(ticket)
            await asyncio.sleep(pause_s)


def _respond(done: Done, outcome: Any, _: Origin | None) -> None:
    if isinstance(outcome, Exception):
        done(outcome)
    else:
        done(outcome.SerializeToString())


def _request_in(spec: RequestSpec) -> Any:
    return getattr(spec.operation, spec.operation.WhichOneof("kind") or "")


def _finish(store: ClusterStore, request: Any, is_device: bool, done: Finish, outcome: Any) -> None:
    """Passes a call's outcome on, with its session token, and without what a device may not see."""
    if not isinstance(outcome, Exception):
        if getattr(request, "with_token", False):
            outcome.token = store.token(is_narrow=is_device)
        if is_device:
            _hide_from_device(outcome)
    done(outcome, store.origin(is_narrow=is_device))


def _redacted(request: Any, done: Finish, outcome: Any, origin: Origin | None) -> None:
    """Passes a write's outcome on to a caller who may not read the device."""
    if isinstance(outcome, HoldfastError):
        done(redaction.redacted_error(request, outcome), origin)
    else:
        redaction.redact_response(request, outcome)
        done(outcome, origin)


def _hide_from_device(response: Any) -> None:
    """Removes labels, defaults and the names of rollouts. They can reveal which group a device is in."""
    for _, part in response.ListFields():
        if isinstance(part, pb.DeviceDocument):
            for name in ("labels", "rollouts", "defaults", "unset", "fallbacks", "refused_row"):
                part.ClearField(name)


def _wake(turn: asyncio.Future[HoldfastError | None], _: Ticket, refusal: HoldfastError | None) -> None:
    if not turn.done():
        turn.set_result(refusal)
