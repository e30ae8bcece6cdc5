"""The clients that run through a failure and its recovery, recording what they see for the judge.

Every key begins with a slot, and shards are cut only between slots. A key is written once, so the cluster's
final state shows which writes it has lost.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import random
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

import grpc
import holdfast
from holdfast import HoldfastError, Level, Mark, MarkKind, Reason
from holdfast._shared.network.transport_error import TransportError
from holdfast.patterns import Lease, Lock, PatternError
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub, WatchStub
from holdfast.v1.types_pb2 import LEVEL_SESSION

from holdfast_chaos.recovery.judge import Miss, Observed, Token, Write, findings
from holdfast_chaos.workloads.tasks import cancel, is_wanted, now_ms

SLOTS: Final = [f"{number:02}" for number in range(32)]
DEVICES: Final = [f"{slot}-device" for slot in SLOTS[2::4]]
CALLS_IN_FLIGHT: Final = 5
"""The number of concurrent calls per client, so that it continues while some wait for a slow node."""
CALL_S, PATIENT_S, SETTLE_S = 2.0, 30.0, 30.0
BOUND_MS: Final = 1000
_WRITTEN: Final = "/written/"
CHANNEL_OPTIONS: Final = (("grpc.enable_http_proxy", 0), ("grpc.max_reconnect_backoff_ms", 200))
_FAILED: Final = (HoldfastError, PatternError, grpc.aio.AioRpcError)
_IS_SESSION_READER: Final = ContextVar("is_session_reader", default=False)
"""Marks the session reader's tasks, because all clients share one logger.

A client's tasks inherit the value from the task that calls the client.
"""

Step = Callable[[], Awaitable[object]]


class Users:
    """The writers, readers, watches, lock holders and devices of a recovery run."""

    def __init__(self, endpoints: str, seen: Observed, rng: random.Random) -> None:
        self._endpoints, self._seen, self._rng = endpoints, seen, rng
        self._numbers = itertools.count(1)
        self._load: list[asyncio.Task[None]] = []
        self._warned_ms = 0.0
        self._own: list[str] = []  # the keys that the session reader has written
        self._tokens: dict[str, Any] = {}  # the stub client's session tokens, by key
        self._cached: set[str] = set()
        self._fences: dict[str, list[Lease]] = defaultdict(list)
        self._mirrors: dict[str, dict[str, str]] = defaultdict(dict)
        self._devices: dict[str, tuple[str, dict[str, Any]]] = {name: ("", {}) for name in DEVICES}

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Runs all clients during the block."""
        async with AsyncExitStack() as stack:
            logging.getLogger("holdfast").addFilter(self._record_warning)
            stack.callback(logging.getLogger("holdfast").removeFilter, self._record_warning)
            connect = partial(holdfast.connect, self._endpoints, timeout_s=PATIENT_S)
            self._client = await stack.enter_async_context(connect())
            self._near = await stack.enter_async_context(connect(near_cache=holdfast.NearCache("")))
            self._session = await _as_session_reader(stack.enter_async_context(connect()))
            self._channels = [
                await stack.enter_async_context(grpc.aio.insecure_channel(address, CHANNEL_OPTIONS))
                for address in self._endpoints.split(",")
            ]
            renewing = await stack.enter_async_context(self._client.watch(or_snapshot=True))
            await _caught_up(renewing)
            plain = await stack.enter_async_context(self._client.watch(from_=renewing.points))
            await self.use_every_range()
            self._client.timeout_s = self._near.timeout_s = self._session.timeout_s = CALL_S
            lasting = [self._watch("watch", plain), self._watch("watch with snapshots", renewing)]
            lasting += [self._watch_prefix(), *(self._hold(f"{slot}/held") for slot in SLOTS[1::8])]
            tasks = [asyncio.create_task(work) for work in lasting]
            self._load = [asyncio.create_task(self._repeat(*each)) for each in self._steps()]
            try:
                yield
            finally:
                await cancel([*self._load, *tasks])

    def _steps(self) -> list[tuple[Step, float]]:
        """Returns the steps that make up the load, each with its mean pause in seconds."""
        steps: list[tuple[Step, float]] = [
            (partial(self._put, self._client), 0.2),
            (lambda: _as_session_reader(self._use_session()), 0.3),
            (self._use_stub, 0.3),
            (self._use_near_cache, 0.2),
        ] * CALLS_IN_FLIGHT
        steps += [(partial(self._use_device, name), 0.5) for name in DEVICES]
        return steps + [(partial(self._lock, f"{slot}/lock"), 0.5) for slot in SLOTS[5::8]]

    async def _repeat(self, step: Step, pause_s: float) -> None:
        while is_wanted():
            with suppress(*_FAILED):
                await step()
            await asyncio.sleep(self._rng.expovariate(1 / pause_s))

    # ---- writes and reads ----

    def _begin(self, slot: str = "") -> tuple[str, str]:
        value = str(next(self._numbers))
        key = f"{slot or self._rng.choice(SLOTS)}{_WRITTEN}{value}"
        self._seen.writes[key] = Write(value, now_ms())
        return key, value

    def _end(self, key: str, **outcome: Any) -> None:
        self._seen.writes[key] = self._seen.writes[key]._replace(**outcome)

    async def _put(self, client: holdfast.Client, slot: str = "", timeout_s: float = CALL_S) -> str:
        key, value = self._begin(slot)
        try:
            await client.put(key, value, timeout_s=timeout_s)
        except holdfast.RefusedError:
            self._end(key, is_refused=True)
            raise
        self._end(key, acked_ms=now_ms())
        return key

    async def use_every_range(self) -> None:
        """Waits until an existing client has made a write and a linearizable read in every key range."""

        async def use(slot: str) -> None:
            await self._client.get(await self._put(self._client, slot, PATIENT_S), timeout_s=PATIENT_S)

        await asyncio.gather(*(_until_answered(partial(use, slot)) for slot in SLOTS))

    async def _stored(self) -> dict[str, str]:
        items = self._client.scan(timeout_s=PATIENT_S)
        return {i.key.decode(): i.value.decode() async for i in items if _WRITTEN.encode() in i.key}

    def _record_warning(self, record: logging.LogRecord) -> bool:
        if _IS_SESSION_READER.get() and "with a new session" in record.getMessage():
            self._warned_ms = now_ms()
        return True

    async def _use_session(self) -> None:
        with suppress(HoldfastError):
            self._own.append(await self._put(self._session))
        if self._own:
            await self._read_own(self._rng.choice(self._own[-10:]))

    async def _read_own(self, key: str) -> None:
        if not await self._session.get(key, level=Level.SESSION):
            self._seen.misses.append(Miss("SDK client", key, self._warned_ms))

    async def _use_stub(self) -> None:
        key, value = self._begin()
        request = pb.PutRequest(key=pb.Key(key_text=key), value_text=value)
        with suppress(grpc.aio.AioRpcError):
            answer = await CacheStub(self._rng.choice(self._channels)).Put(request, timeout=CALL_S)
            self._end(key, acked_ms=now_ms())
            self._tokens[key] = answer.header.token
        if self._tokens:
            await self._read_with_token(self._rng.choice(list(self._tokens)[-10:]))

    async def _read_with_token(self, key: str) -> None:
        get = pb.Get(level=LEVEL_SESSION)
        request = pb.GetRequest(key=pb.Key(key_text=key), get=get, token=self._tokens[key])
        try:
            if not (await CacheStub(self._rng.choice(self._channels)).Get(request, timeout=CALL_S)).found:
                self._seen.misses.append(Miss("stub client", key, 0))
        except grpc.aio.AioRpcError as failure:
            refusal = TransportError.from_grpcio(failure).node_error
            if refusal is None or refusal.reason is not Reason.BAD_TOKEN:
                raise

    async def _use_near_cache(self) -> None:
        key = self._rng.choice(list(self._seen.writes)[-20:])
        await self._near.get(key, bound_ms=BOUND_MS)
        self._cached.add(key)

    # ---- watches ----

    async def _watch(self, name: str, watch: holdfast.Watch) -> None:
        mirror = self._mirrors[name]
        try:
            async for item in watch:
                if not isinstance(item, Mark):
                    _apply_change(mirror, item.key, item.value)
                elif item.kind is MarkKind.SNAPSHOT_BEGINS:
                    for key in list(filter(item.holds, mirror)):
                        del mirror[key]
        except HoldfastError as error:
            self._seen.ended[name] = str(error)

    async def _watch_prefix(self) -> None:
        mirror, request = self._mirrors["WatchPrefix"], pb.WatchPrefixRequest(or_snapshot=True)
        while is_wanted():
            try:
                async for response in WatchStub(self._rng.choice(self._channels)).WatchPrefix(request):
                    if response.start_over:
                        mirror.clear()
                    for event in response.events:
                        _apply_change(mirror, event.key, event.value if event.HasField("value") else None)
                    request.point = response.point
            except grpc.aio.AioRpcError as failure:
                if failure.code() is not grpc.StatusCode.UNAVAILABLE:
                    self._seen.ended["WatchPrefix"] = str(failure.details())
                    return
            await asyncio.sleep(0.1)

    # ---- locks and devices ----

    async def _lock(self, name: str) -> None:
        """Holds a lock briefly, and attempts two fenced writes.

        One uses the current lease, and the other uses a random lease that was ever granted for this lock.
        """
        async with Lock(self._client, name, ttl=CALL_S).hold(wait=0) as lease:
            self._seen.grants.append(Token(name, lease.token, now_ms()))
            self._fences[name].append(lease)
            for each in (lease, self._rng.choice(self._fences[name])):
                await self._try_fence(name, each)

    async def _hold(self, name: str) -> None:
        """Holds a lock until it is lost, and keeps attempting fenced writes even after that."""
        grant = None
        with suppress(*_FAILED):
            async with Lock(self._client, name, ttl=600).hold() as lease:
                self._seen.grants.append(grant := Token(name, lease.token, now_ms()))
                self._seen.held.add(grant)
                self._load.append(
                    asyncio.create_task(self._repeat(lambda: self._try_fence(name, lease), 0.3))
                )
                await asyncio.Event().wait()
        self._seen.held -= {grant}

    async def _try_fence(self, name: str, lease: Lease) -> None:
        began_ms = now_ms()
        if (await self._client.txn([lease.fence], [holdfast.Step.put(f"{name}/work", "done")])).succeeded:
            self._seen.passes.append(Token(name, lease.token, began_ms))

    async def _use_device(self, name: str) -> None:
        if self._rng.random() < 0.7:
            number = next(self._numbers)  # a new field, so that no later update hides a lost one
            await self._client.devices.update(name, {f"field{number}": number})
        await self._sync(name)

    async def _sync(self, name: str) -> None:
        point, settings = self._devices[name]
        began_ms = now_ms()
        changes = await self._client.devices.sync(name, point, {"up": True})
        settings = changes.applied_to(settings)
        self._devices[name] = changes.point, settings
        if began_ms < self._seen.killed_ms:
            self._seen.earlier_fields[name] = set(settings)

    # ---- the end ----

    async def settle(self) -> None:
        """Stops the load, and records the final data of the cluster and of each client.

        Watches and lock holders get time to catch up first.
        """
        seen = self._seen
        await cancel(self._load)
        await asyncio.sleep(BOUND_MS / 1000)
        self._client.timeout_s = self._near.timeout_s = self._session.timeout_s = PATIENT_S
        end_ms = now_ms() + 1000 * SETTLE_S
        while True:
            seen.stored = stored = await self._stored()  # reread: a cancelled write may still arrive
            seen.copies = {name: (mirror, stored) for name, mirror in self._mirrors.items()}
            if now_ms() > end_ms or not {"copy", "lease"} & dict(findings(seen)).keys():
                break
            await asyncio.sleep(0.3)
        for key in seen.lost():
            if key in self._own:
                await _as_session_reader(self._read_own(key))
            elif key in self._tokens:
                await _until_answered(partial(self._read_with_token, key))
        keys = sorted(self._cached)
        readings = await asyncio.gather(*(self._near.get(key, bound_ms=BOUND_MS) for key in keys))
        cached = {key: r.value.decode() for key, r in zip(keys, readings, strict=True) if r.value is not None}
        seen.copies["near cache"] = cached, {key: stored[key] for key in keys if key in stored}
        for name in DEVICES:
            await _until_answered(partial(self._sync, name))
            document = await self._client.devices.get(name)
            seen.copies[name] = self._devices[name][1], document.desired if document else {}


async def _caught_up(watch: holdfast.Watch) -> None:
    """Consumes the watch's initial snapshot, which is empty."""
    waiting = SLOTS
    while waiting:
        mark = await anext(watch)
        if isinstance(mark, Mark) and mark.kind is MarkKind.CAUGHT_UP:
            waiting = [slot for slot in waiting if not mark.holds(slot)]


def _apply_change(mirror: dict[str, str], key: bytes, value: bytes | None) -> None:
    if value is None:
        mirror.pop(key.decode(), None)
    elif _WRITTEN.encode() in key:
        mirror[key.decode()] = value.decode()


async def _as_session_reader(work: Awaitable[Any]) -> Any:
    before = _IS_SESSION_READER.set(True)
    try:
        return await work
    finally:
        _IS_SESSION_READER.reset(before)


async def _until_answered(step: Step) -> None:
    while is_wanted():
        with suppress(*_FAILED):
            await step()
            return
        await asyncio.sleep(0.1)
    raise asyncio.CancelledError
