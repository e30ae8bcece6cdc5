"""In-memory clients for testing programs that use Holdfast, without a cluster.

`FakeClient` is the real `Client`, with the same methods, argument checks and results, running on a dict in
memory. `FakeBlockingClient` is the equivalent for programs without an event loop.

Time stands still until you call `advance`. `fail_next` simulates rare failures: refusals, and writes with an
unknown outcome, which may or may not take effect. The fake does not retry, so the failure reaches your
program immediately.

The fake has no replicas, no routing and no connections that break. Its namespace is never hashed and never
full. `holdfast.patterns` works with it and follows its clock.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from holdfast._blocking.loop_thread import LoopThread
from holdfast._fake_store import FakeStore
from holdfast._process.home_loop import HomeLoop
from holdfast._session.call import WRITE, Answer
from holdfast._session.seen import Seen
from holdfast._shared.device_rules import NO_RULES
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.argument_types import real
from holdfast._shared.protocol.arguments import Compare, Step, key_bytes
from holdfast._shared.system import elapsed_ms
from holdfast.blocking import BlockingClient
from holdfast.changes import ChangeQueues
from holdfast.changes._fake import FakeChanges
from holdfast.client import Client
from holdfast.devices import Devices
from holdfast.devices._fake import FakeDevices
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.token import Token, TokenEntry
from holdfast.types import Event, EventKind, Level, Outcome, Served, WatchPoint
from holdfast.watch import Watch, WatchPart

__all__ = [
    "CLUSTER_ID",
    "DEFAULT_NAMESPACE",
    "GROUP",
    "METHODS",
    "NODE",
    "BlockingClient",
    "ChangeQueues",
    "Client",
    "Compare",
    "Devices",
    "Event",
    "EventKind",
    "FakeBackend",
    "FakeBlockingClient",
    "FakeClient",
    "FakeWatches",
    "HoldfastError",
    "Injection",
    "KeyRange",
    "Level",
    "Outcome",
    "Reason",
    "Replica",
    "Served",
    "Shard",
    "ShardMap",
    "Step",
    "Token",
    "TokenEntry",
    "Watch",
    "WatchPart",
    "WatchPoint",
    "error",
]


CLUSTER_ID: Final = "fake"
GROUP: Final = 2
NODE: Final = 1
METHODS: Final = (
    "get",
    "put",
    "delete",
    "delete_range",
    "compare_and_set",
    "increment",
    "touch",
    "scan",
    "txn",
    *(f"changes.{name}" for name in ("create", "list", "drop", "take", "confirm", "wait")),
    *(f"devices.{name}" for name in vars(Devices) if not name.startswith("_")),
)


class Injection(NamedTuple):
    """An error that the next call raises. If `happened` is set, the write takes effect anyway."""

    failure: HoldfastError
    happened: bool


class FakeBackend:
    """Executes the operations of a `FakeClient` on a `FakeStore`."""

    may_lack_news = False

    def __init__(self, now_ms: int, namespace: str, *, evicts: bool = False) -> None:
        self._namespace = namespace
        self.is_evicting = evicts
        self.token = Token(CLUSTER_ID)
        self.token_full = False  # the fake has one shard
        self.seen = Seen(self.token)
        self.store = FakeStore()
        self.now_ms = now_ms
        self.created_ms: dict[bytes, int] = {}  # when each device's latest document was created
        self.tombstones = self.store.tombstones
        self.device_rules = NO_RULES  # they outlive the schema's key
        self.injections: dict[str, deque[Injection]] = {method: deque() for method in METHODS}
        self.watches = FakeWatches(self.store)
        self.queues = FakeChanges(self, namespace)
        self.closed = False
        self._tasks: set[asyncio.Task[Any]] = set()
        self._heard_ms = {False: -math.inf, True: -math.inf}

    def submit(
        self,
        namespace: str,
        where: bytes,
        key: bytes,
        kind: wire.Kind,
        level: int,
        timeout_s: float,
        *,
        is_place: bool = False,
        paced: bool = False,
        make: object = None,
    ) -> asyncio.Future[Answer]:
        """Starts an operation on the in-memory store, and returns a future for its result."""
        del where, timeout_s, is_place, paced, make
        operation = wire.OperationMessage.FromString(wire.encoded(kind))
        operation.key = key
        return asyncio.ensure_future(self._carry_out(namespace, operation, level))

    async def _carry_out(self, namespace: str, operation: wire.OperationMessage, level: int) -> Answer:
        await asyncio.sleep(0)  # operations submitted together are concurrent, as in the real client
        with self.calling(_method(operation)):
            result = self.queues.apply(operation, self.now_ms)
        self._heard_ms[not level] = elapsed_ms()
        if result.HasField("error"):
            raise wire.failure(result.error, result.revision)
        index = self.store.revision
        start, end = self._shard(namespace).span()
        self.seen.add(TokenEntry(start, end, GROUP, index))
        return result, Served(Level(level or Level.LINEARIZABLE), NODE, index, 0)

    @contextmanager
    def calling(self, method: str) -> Iterator[None]:
        """Wraps a call, raising any error from `fail_next` before or after it and notifying watches."""
        if self.closed:
            raise error(Reason.STOPPED, "the client is closed")
        waiting = self.injections[method]
        injected = waiting.popleft() if waiting else None
        if injected is not None and not injected.happened:
            raise injected.failure
        yield
        self.watches.deliver()
        if injected is not None:
            raise injected.failure

    @property
    def map(self) -> ShardMap:
        """A shard map in which the client's namespace has a single shard."""
        return ShardMap(1, [self._shard(self._namespace)])

    def _shard(self, namespace: str) -> Shard:
        return Shard(namespace, KeyRange(b"", b""), GROUP, 1, (Replica(NODE, "fake:0"),), NODE)

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a task that is cancelled when the backend closes."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def clock_ms(self) -> float:
        """Returns the fake's current time in milliseconds."""
        return self.now_ms

    def heard_ms(self, group: int | None, is_write: bool) -> float:
        """Returns the real time (`elapsed_ms`) of the last response to a read or to a write."""
        del group
        return self._heard_ms[is_write]

    def is_cut_off(self, group: int, within_s: float) -> bool:
        """Returns False, because the fake is always reachable."""
        del group, within_s
        return False

    def ping(self, group: int) -> asyncio.Event:
        """Returns an event that is already set, because the fake responds immediately."""
        del group
        answered = asyncio.Event()
        answered.set()
        return answered

    async def wait_for_cluster(self, timeout_s: float | None) -> None:
        """Returns immediately, because the fake needs no connection."""

    def stored_prefixes(self, namespace: str) -> tuple[bytes, ...]:
        """Returns the prefixes of the consumers that write to a database."""
        del namespace
        return self.queues.stored_prefixes

    async def evicts(self, namespace: str, timeout_s: float) -> bool:
        """Returns whether the fake was created with `evicts=True`."""
        del namespace, timeout_s
        return self.is_evicting

    async def renew_apart(
        self, namespace: str, key: bytes, revision: int, ttl_ms: int, timeout_s: float
    ) -> bool:
        """Renews a lease, and returns False if its key no longer has this revision."""
        kind = wire.txn([Compare.revision(key, revision)], [Step.touch(key, ttl_ms=ttl_ms)], ())
        result, _ = await self.submit(namespace, key, b"", kind, WRITE, timeout_s)
        return bool(result.txn.succeeded)

    async def close(self) -> None:
        """Refuses further calls and cancels the background tasks."""
        self.closed = True
        for task in list(self._tasks):
            task.cancel()

    def __repr__(self) -> str:
        return f"<FakeBackend, {len(self.store.keys)} keys at revision {self.store.revision}>"


class FakeWatches:
    """Delivers the store's events to watches."""

    may_move: Final = True  # like the client, a watch may be used in one event loop after another

    def __init__(self, store: FakeStore) -> None:
        self._store = store
        self._parts: list[WatchPart] = []
        self.compacted_below = 0
        self.waiting: list[asyncio.Future[None]] = []  # device watches and consumers awaiting a change

    def start(self, watch: Watch) -> None:
        """Starts a watch at the caller's point, or else with a snapshot or at the next change."""
        point = watch.given_point(watch.keys, GROUP)
        part = WatchPart(watch, watch.keys, point)
        watch.parts.append(part)
        if point is None or not self._has_history_at(point):
            if point is not None and not watch.or_snapshot:
                message = f"the history does not have revision {point.revision}: use or_snapshot=True"
                watch.fail(error(Reason.COMPACTED, message, oldest_revision=self.compacted_below))
                return
            part.point = None
            self._begin(part)
        self._parts.append(part)
        self._deliver_to(part)

    def _has_history_at(self, point: WatchPoint) -> bool:
        is_ours = point.group == GROUP and point.cluster_id in ("", CLUSTER_ID)
        return is_ours and self.compacted_below <= point.revision <= self._store.revision

    def _begin(self, part: WatchPart) -> None:
        now = WatchPoint(GROUP, self._store.revision)
        snapshot = [
            Event(EventKind.SNAPSHOT, key, record.value, record.revision, None, record.deadline_ms)
            for key, record in sorted(self._store.keys.items())
            if key in part.keys
        ]
        if part.watch.or_snapshot:
            part.watch.feed(part, map(part.watch.shown, snapshot), now, caught_up=True)
        else:
            part.watch.feed(part, (), now)

    def deliver(self) -> None:
        """Delivers new events to all watches."""
        for part in list(self._parts):
            self._deliver_to(part)
        self._wake()

    def _wake(self) -> None:
        while self.waiting:
            if not (waiter := self.waiting.pop()).done():
                waiter.set_result(None)

    def _deliver_to(self, part: WatchPart) -> None:
        at = part.point.revision if part.point else 0
        events = [event for event in self._store.events_after(at) if event.key in part.keys]
        part.watch.feed(part, map(part.watch.shown, events), WatchPoint(GROUP, self._store.revision))

    def resume(self, watch: Watch, part: WatchPart) -> None:
        """Does nothing: the parts of these watches never pause."""

    def stop(self, watch: Watch) -> None:
        """Stops delivering events to the watch."""
        self._parts = [part for part in self._parts if part.watch is not watch]

    def close(self) -> None:
        """Ends all watches with reason STOPPED."""
        self._wake()
        for part in list(self._parts):
            part.watch.fail(error(Reason.STOPPED, "the client was closed"))


class FakeClient(Client):
    """A `Client` for tests that keeps its data in memory.

    ```python
    async with FakeClient() as client:
        await client.put("session/7", "anna", ttl=60)
        client.advance(61_000)
        assert not await client.get("session/7")
    ```

    Rollouts are not available, because they need a worker. Neither are groups, which rollouts change.

    Args:
        namespace: The namespace for all operations.
        level: The default consistency level of reads.
        timeout_s: The default timeout of operations.
        now_ms: The clock's initial value, as a Unix time in milliseconds.
        evicts: Behave like an evicting namespace, such as a cluster's `default`, which refuses locks,
            semaphores, rate limits and devices. Keys are still evicted only when you call `evict`.
    """

    def __init__(
        self,
        *,
        namespace: str = DEFAULT_NAMESPACE,
        level: Level = Level.LINEARIZABLE,
        timeout_s: float = 5.0,
        now_ms: int = 1_700_000_000_000,
        evicts: bool = False,
    ) -> None:
        self.backend = FakeBackend(now_ms, namespace, evicts=evicts)
        self._cached_functions: dict[bytes, Any] = {}  # those of other clients cannot meet their values
        super().__init__(
            self.backend, self.backend.watches, namespace=namespace, level=level, timeout_s=timeout_s
        )
        self._home = HomeLoop(may_move=True)  # tests run one event loop after the other

    @property
    def devices(self) -> Devices:
        """The device document API, backed by the fake's data."""
        return Devices(self, FakeDevices(self.backend))

    @property
    def changes(self) -> ChangeQueues:
        """The change queue API, backed by the fake's data. Its waits take real time."""
        return ChangeQueues(self, self.backend.queues)

    def fail_next(
        self,
        method: str,
        failure: HoldfastError | Reason | Outcome,
        *,
        happened: bool = False,
        times: int = 1,
    ) -> None:
        """Makes the next calls of a method fail.

        ```python
        client.fail_next("get", Reason.BUSY)
        client.fail_next("put", Outcome.UNKNOWN, happened=True)  # only the response is lost
        ```

        Args:
            method: The method's name, such as "put" or "devices.sync". "scan" also covers `scan_page`, and
                "delete" also covers `remove`.
            failure: The error to raise, a `Reason` for a refusal with that reason, or an `Outcome` for an
                error with that outcome.
            happened: Let the write take effect anyway. This requires an unknown outcome.
            times: The number of calls that fail.

        Raises:
            ValueError: The method is unknown, or `happened` is combined with a refusal.
        """
        if method not in METHODS:
            raise ValueError(f"no method {method!r}: use one of {', '.join(METHODS)}")
        if isinstance(failure, Outcome):
            reason = Reason.DEADLINE if failure is Outcome.UNKNOWN else Reason.BUSY
            failure = error(reason, "injected by fail_next", outcome=failure)
        elif isinstance(failure, Reason):
            failure = error(failure, "injected by fail_next")
        if happened and failure.outcome is Outcome.REFUSED:
            raise ValueError("a refused operation has no effect: happened=True requires an unknown outcome")
        self.backend.injections[method].extend([Injection(failure, happened)] * times)

    def advance(self, ms: int) -> None:
        """Advances the clock by `ms` milliseconds, expiring the keys that are due and notifying watches."""
        self.backend.now_ms += round(real(ms, "ms"))
        self.backend.store.expire(self.backend.now_ms)
        self.backend.watches.deliver()

    def evict(self, key: str | bytes) -> None:
        """Evicts a key, as a full namespace would."""
        self.backend.store.remove([key_bytes(key)], EventKind.EVICTED)
        self.backend.watches.deliver()

    def compact(self) -> None:
        """Discards the history of changes: a watch can no longer resume from an earlier point."""
        self.backend.watches.compacted_below = self.backend.store.revision


class FakeBlockingClient(BlockingClient):
    """A `BlockingClient` for tests that keeps its data in memory.

    ```python
    with FakeBlockingClient() as client:
        client.put("greeting", "hello")
        assert client.get("greeting").value == b"hello"
    ```

    It takes the same arguments as `FakeClient`. Any number of threads may use it, even in programs that run
    an event loop.
    """

    def __init__(
        self,
        *,
        namespace: str = DEFAULT_NAMESPACE,
        level: Level = Level.LINEARIZABLE,
        timeout_s: float = 5.0,
        now_ms: int = 1_700_000_000_000,
        evicts: bool = False,
    ) -> None:
        async def make() -> FakeClient:
            return FakeClient(
                namespace=namespace, level=level, timeout_s=timeout_s, now_ms=now_ms, evicts=evicts
            )

        thread = LoopThread()
        try:
            self._fake = thread.run(make())
        except BaseException:
            thread.stop()
            raise
        self._cached_functions = self._fake._cached_functions
        super().__init__(thread, self._fake)

    def fail_next(
        self,
        method: str,
        failure: HoldfastError | Reason | Outcome,
        *,
        happened: bool = False,
        times: int = 1,
    ) -> None:
        """Makes the next calls of a method fail. See `FakeClient.fail_next` for the arguments."""
        self._call(lambda: self._fake.fail_next(method, failure, happened=happened, times=times))

    def advance(self, ms: int) -> None:
        """Advances the clock by `ms` milliseconds, expiring the keys that are due and notifying watches."""
        self._call(lambda: self._fake.advance(ms))

    def evict(self, key: str | bytes) -> None:
        """Evicts a key, as a full namespace would."""
        self._call(lambda: self._fake.evict(key))

    def compact(self) -> None:
        """Discards the history of changes, so that a watch can no longer resume from an earlier point."""
        self._call(self._fake.compact)


def _method(operation: wire.OperationMessage) -> str:
    kind = operation.WhichOneof("kind") or "get"
    return "delete_range" if kind == "delete" and operation.delete.HasField("range") else kind
