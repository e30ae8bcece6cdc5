"""The asyncio and blocking forms of `client.changes`.

They validate arguments and convert results. `_remote.py` or `_fake.py` makes the calls.
"""

from __future__ import annotations

import asyncio
import builtins
import inspect
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from holdfast._blocking.adapters import Adapter, blocking
from holdfast._process.home_loop import HomeLoop
from holdfast._shared.consumers import (
    LEASE_MS_DEFAULT,
    LEASE_MS_MAX,
    LEASE_MS_MIN,
    QUEUE_BYTES_MAX,
    QUEUE_BYTES_MIN,
    READER,
    wait_advice,
)
from holdfast._shared.logged_errors import ExplainedError
from holdfast._shared.logged_keys import logged_key
from holdfast._shared.protocol.argument_types import flag, invalid, octets, real, text, whole, wrong_type
from holdfast._shared.protocol.arguments import checked_revision, key_bytes
from holdfast._shared.retry import is_transient
from holdfast._shared.system import elapsed_ms
from holdfast.changes._follow import Follower, Handled
from holdfast.changes._reader import Reader, new_id
from holdfast.changes._results import (
    PAGE_CHANGES_MAX,
    ChangePage,
    Consumer,
    Refusals,
    Round,
    consumer_of,
    page_of,
)
from holdfast.errors import ClientUnusableError, DeadlineError, HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import ShardMap
from holdfast.units import EVERYWHERE
from holdfast.v1 import changes_pb2 as pb
from holdfast.v1 import placement_pb2

PARALLEL_MAX: Final = 64
WAIT_S_MAX: Final = 10.0
CHANGE_MEMORY_BYTES: Final = 128
"""The minimum memory that a change occupies in this process, however short its key and value are."""
REASON_CHARACTERS_MAX: Final = 200
SLOW_TIMEOUT_S: Final = 10.0
"""The minimum default timeout for calls that carry a page or wait for all shards."""
_CallbackRequest = tuple[Callable[[Any], Any], Any, "asyncio.Future[Any]"]
"""A function to run in the caller's thread, its argument, and the future for its result."""


class _LateError(DeadlineError, ExplainedError):
    """A write is not stored yet. The message has the reason for which a consumer has postponed it."""


class Service(Protocol):
    """The interface to `holdfast.v1.Changes` and to the consumer methods of `Placement`."""

    @property
    def map(self) -> ShardMap: ...

    async def call(self, request: Any, timeout_s: float, place: bytes | None = None) -> Any:
        """Sends a request and returns the response, or raises HoldfastError. `place` is a routing hint."""


class _Client(Protocol):
    """The part of `Client` that `ChangeQueues` needs."""

    namespace: str
    timeout_s: float
    _home: HomeLoop
    _following: dict[str, pb.ChangesTakeRequest]

    def _timeout(self, timeout_s: float | None) -> float: ...


class ChangeQueues:
    """Manages and reads the change queues of a namespace. Available as `client.changes`.

    Each consumer has a queue that keeps changes until the consumer confirms them.

    ```python
    async def handle(page):
        for change in page.changes:
            print(change.key, change.value)

    consumer = await client.changes.create("search", prefix="product/")
    await client.changes.follow(consumer, handle)
    ```

    `create` and `drop` need the `admin` permission, and reading needs `consume`. The methods raise the same
    errors as `Client`. If you pass a `Consumer` instead of a name, no gap can go unnoticed: the call fails if
    that consumer has been dropped (`UNKNOWN_CONSUMER`) or the cluster has been recovered (`BAD_TOKEN`).
    """

    def __init__(self, client: _Client, service: Service) -> None:
        self._client, self._service = client, service
        self._following = client._following  # other Takes of this client share its leases

    # ---- consumers ----

    async def create(
        self,
        name: str,
        *,
        prefix: str | bytes = b"",
        copies: bool = False,
        stores: bool = False,
        bytes_max: int | None = None,
        starts_over: bool = False,
        copy_number: int = 0,
        timeout_s: float | None = None,
    ) -> Consumer:
        """Creates and returns a consumer that receives every change from now on.

        Call it again to change `bytes_max` or `copy_number`.

        Args:
            name: 1 to 64 characters from a-z, 0-9, '.', '_' and '-'. A namespace has at most 16 consumers.
            prefix: Receive only the keys with this prefix.
            copies: Begin with a copy of the existing keys.
            stores: Declares that the consumer writes to a database (see `wait`). It then receives only writes
                and `remove` calls, and not `delete` calls, expiries, evictions or values that
                `holdfast.patterns` caches.
            bytes_max: The capacity of the queue in each shard, at least 1 MiB. Defaults to the current
                capacity, or to 64 MiB for a new consumer.
            starts_over: When the queue is full, drop it and copy the keys again. By default a full queue
                refuses writes.
            copy_number: Increase this number to receive all existing keys again. The queue is kept.
            timeout_s: The timeout in seconds. Defaults to the client's timeout, but at least 10.
        """
        size = 0 if bytes_max is None else whole(bytes_max, "bytes_max")
        if bytes_max is not None and not QUEUE_BYTES_MIN <= size <= QUEUE_BYTES_MAX:
            raise invalid("bytes_max", f"must be 1 MiB to 1 TiB, not {size} bytes")
        settings: Any = {
            "name": _name(name),
            "prefix": octets(prefix, "prefix"),
            "copies": flag(copies, "copies"),
            "stores": flag(stores, "stores"),
            "bytes_max": size,
            "starts_over": flag(starts_over, "starts_over"),
            "copy_number": checked_revision("copy_number", copy_number),
        }
        request = placement_pb2.SetNamespaceRequest(name=self._client.namespace, set_consumer=settings)
        response = await self._call(request, self._slow_timeout(timeout_s))
        return next(
            consumer_of(each, response.namespace, response.incarnation)
            for each in response.namespace.consumers
            if each.name == name
        )

    async def list(self, *, timeout_s: float | None = None) -> builtins.list[Consumer]:
        """Returns the namespace's consumers, each with its backlog if that is known."""
        response = await self._call(placement_pb2.ListNamespacesRequest(), timeout_s)
        for namespace in response.namespaces:
            if namespace.name == self._client.namespace:
                return [consumer_of(each, namespace, response.incarnation) for each in namespace.consumers]
        raise error(Reason.UNKNOWN_NAMESPACE, f"there is no namespace {self._client.namespace!r}")

    async def drop(self, name: str, *, discard: bool = False, timeout_s: float | None = None) -> None:
        """Removes a consumer, if it exists.

        Raises:
            ConditionFailedError: The consumer has unconfirmed changes, and `discard` is False.
        """
        request = placement_pb2.SetNamespaceRequest(
            name=self._client.namespace, drop_consumer=_name(name), discard_changes=flag(discard, "discard")
        )
        await self._call(request, self._slow_timeout(timeout_s))

    # ---- consuming ----

    async def follow(
        self,
        consumer: str | Consumer,
        handle: Callable[[ChangePage], Awaitable[Refusals | None]],
        *,
        on_round: Callable[[Round], Awaitable[object]] | None = None,
        once: bool = False,
        refused: bool = False,
        empty: bool = False,
        parallel: int = 8,
        limit: int = PAGE_CHANGES_MAX,
        wait_s: float = 0.5,
        lease_s: float | None = LEASE_MS_DEFAULT / 1000,
    ) -> int:
        """Calls `handle` with each page of changes, and confirms the page when `handle` returns.

        The call runs until it is cancelled, and continues through outages. If `handle` raises, the exception
        propagates and the page stays in the queue. A change may be delivered more than once. While another
        `follow` is reading the same consumer, this one waits.

        Args:
            consumer: A consumer or its name.
            handle: Processes a page. It may return `{key: reason}` for changes that it cannot apply, which
                are then set aside.
            on_round: Called with the time up to which all changes have been handled, even while nothing
                changes.
            once: Return after one round through all keys. The call then fails during an outage, or if another
                reader keeps the consumer.
            refused: Handle only the changes that were set aside. Requires `once`.
            empty: Also call `handle` for pages without changes.
            parallel: How many pages from different ranges are handled concurrently, from 1 to 64. The same
                number is read ahead. A page holds up to about 1 MiB, or less if `parallel` is above 8.
            limit: The maximum number of changes in a page, from 1 to 4000.
            wait_s: How long a round lasts when nothing changes, from 0.01 to 10 seconds.
            lease_s: How long this process may be silent before another reader can take over, from 1 to 600
                seconds. Pass None to take no lease, if your target system itself rejects a former reader.

        Returns:
            With `once`, the Unix time in milliseconds up to which all changes have been handled.

        Raises:
            ConditionFailedError: Another reader has taken over.
        """
        _check_follow_options(parallel, wait_s, refused=refused, once=once)
        request, lease_ms = self._take_request(consumer, limit, refused), _lease_ms(lease_s)

        async def take(places: KeyRange, handled: Handled | None, may_wait: bool) -> ChangePage:
            request.page_bytes = follower.page_bytes
            request.limit = min(limit, follower.page_bytes // CHANGE_MEMORY_BYTES)
            page = await self._take(request, places, handled, may_wait * wait_s, None)
            request.consumer_id, request.incarnation = page.consumer_id, page.incarnation
            return page

        async def checked(page: ChangePage) -> Refusals | None:
            refusals: Refusals | None = await call(page)
            _receipt(page, refusals, "the result of `handle`")
            return refusals

        cuts = partial(self._cuts, consumer.prefix if isinstance(consumer, Consumer) else b"")
        call, on_round = _awaiting(handle, "handle"), on_round and _awaiting(on_round, "on_round")
        check = self._client._home.check
        follower = Follower(take, self.confirm, cuts, check, checked, on_round, parallel, once, empty)
        if not lease_ms or (refused and request.reader):
            return await follower.run()
        request.reader, request.lease_ms = new_id(), lease_ms
        return await self._run_as_reader(follower, request)

    async def _run_as_reader(self, follower: Follower, request: pb.ChangesTakeRequest) -> int:
        follower.reader = reader = Reader(self._call, request, self._client.timeout_s)
        releases = True
        try:
            others = partial(self._cuts, b"", EVERYWHERE)
            await follower.call_with_retries(partial(reader.acquire, self._slow_timeout(None), others))
            self._following[request.consumer] = request
            return await follower.run()
        except HoldfastError as exc:
            # The handler of a blocking client may still be at work on another range.
            is_of_cluster = is_transient(exc.reason) or exc.field == READER
            releases = not (is_of_cluster and follower.has_cut_off_handler)
            raise
        finally:
            if self._following.get(request.consumer) is request:
                del self._following[request.consumer]
            if releases:  # in a task of its own: after a TaskGroup has failed, this one may seem cancelled
                await asyncio.create_task(reader.release())

    async def take(
        self,
        consumer: str | Consumer,
        *,
        start: bytes = b"",
        end: bytes = b"",
        limit: int = PAGE_CHANGES_MAX,
        wait_s: float = 0,
        refused: bool = False,
        peek: bool = False,
        timeout_s: float | None = None,
    ) -> ChangePage:
        """Reads a page of changes, which stay in the queue until you `confirm` it.

        Most programs use `follow` instead.

        Args:
            consumer: A consumer or its name.
            start: The previous page's `next`. By default a new round begins.
            end: The place at which the round ends (exclusive). By default it ends after the last key.
            limit: The maximum number of changes in the page, from 1 to 4000.
            wait_s: How long to wait for a change if there is none, at most 10 seconds.
            refused: Return only the changes that were set aside, with their reasons.
            peek: Inspect the queue, even while another client follows the consumer. Such a page cannot be
                confirmed.
            timeout_s: The timeout in seconds.
        """
        if not 0 <= real(wait_s, "wait_s") <= WAIT_S_MAX:
            raise invalid("wait_s", f"must be 0 to {WAIT_S_MAX:g} s, not {wait_s}")
        places = KeyRange(octets(start, "start"), octets(end, "end"))
        request = self._take_request(consumer, limit, refused)
        if flag(peek, "peek"):
            request.peek, request.reader, request.lease_ms = True, "", 0
        return await self._take(request, places, None, wait_s, timeout_s)

    async def confirm(
        self,
        page: ChangePage,
        refusals: Refusals | None = None,
        *,
        discard: bool = False,
        timeout_s: float | None = None,
    ) -> int:
        """Removes a page's changes from the queue, and returns how many were confirmed.

        Keys that have changed again since the page was read stay in the queue.

        Args:
            page: A page returned by `take`.
            refusals: The changes that could not be applied, as `{key: reason}`. Each is set aside until a
                later change replaces it.
            discard: For a page of refused changes, marks the removed changes as abandoned, so that `wait`
                does not report them as stored.
            timeout_s: The timeout in seconds. Defaults to the client's timeout, but at least 10.
        """
        if not isinstance(page, ChangePage):
            raise wrong_type("page", "a page of `take`", page)
        request = pb.ChangesConfirmRequest(namespace=self._client.namespace, **_receipt(page, refusals))
        request.discard = flag(discard, "discard")
        if not page.receipt:
            return 0
        return int((await self._call(request, self._slow_timeout(timeout_s), page.places.start)).confirmed)

    async def wait(self, key: str | bytes, revision: int = 0, *, timeout_s: float | None = None) -> None:
        """Waits until a write or removal has reached the database.

        That is the case once every consumer that `stores` the key has confirmed the change.

        Args:
            key: The key, or the name of a device.
            revision: The revision that the write returned. Without it, the call waits for the key's latest
                change since the consumer was created, and guarantees nothing about earlier changes.
            timeout_s: Overrides the client's timeout.

        Raises:
            DeadlineError: The change is not stored yet. It stays in the queue and will be stored later.
            RefusedError: The database rejected the change (reason `NOT_STORED`), or no consumer stores this
                key (`UNKNOWN_CONSUMER`).
        """
        raw, namespace = key_bytes(key), self._client.namespace
        request = pb.ChangesWaitRequest(
            namespace=namespace, key=raw, revision=checked_revision("revision", revision)
        )
        try:
            await self._call(request, timeout_s, self._service.map.units_of(namespace).placed(raw))
        except DeadlineError as exc:  # the last attempt often times out without a message from the node
            advice = f": {wait_advice(namespace)}"
            what = f"{logged_key(raw)} is not known to be stored yet"
            why = exc.message.replace(advice, "")
            late = _LateError(Reason.DEADLINE, f"{what} ({why}){advice}")
            late.logged = f"DEADLINE: {what}{advice}"
            raise late from None

    # ---- parts ----

    def _take_request(self, consumer: str | Consumer, limit: int, refused: bool) -> pb.ChangesTakeRequest:
        if not 1 <= whole(limit, "limit") <= PAGE_CHANGES_MAX:
            raise invalid("limit", f"must be 1 to {PAGE_CHANGES_MAX}, not {limit}")
        known = consumer if isinstance(consumer, Consumer) else Consumer(consumer)
        running = self._following.get(_name(known.name), pb.ChangesTakeRequest())
        return pb.ChangesTakeRequest(
            namespace=self._client.namespace,
            consumer=known.name,
            reader=running.reader,
            lease_ms=running.lease_ms,
            consumer_id=known.id,
            incarnation=known.incarnation,
            limit=limit,
            refused=flag(refused, "refused"),
        )

    async def _take(
        self,
        common: pb.ChangesTakeRequest,
        places: KeyRange,
        handled: Handled | None,
        wait_s: float,
        timeout_s: float | None,
    ) -> ChangePage:
        fields = {"from": places.start, **(_receipt(*handled) if handled else {})}
        request = pb.ChangesTakeRequest(until=places.end, wait_ms=round(1000 * wait_s), **fields)
        request.MergeFrom(common)
        # One attempt gets 40% of the timeout, and a node waits for at most half of an attempt.
        limit_s = max(self._slow_timeout(None), 5 * wait_s) if timeout_s is None else timeout_s
        asked_at = elapsed_ms() / 1000
        return page_of(await self._call(request, limit_s, places.start), places.start, asked_at)

    def _cuts(self, prefix: bytes, places: KeyRange) -> builtins.list[bytes]:
        """Returns the boundaries between the shards that hold the prefix's keys within `places`."""
        known, namespace = self._service.map, self._client.namespace
        wanted = known.units_of(namespace).places_of(KeyRange.of_prefix(prefix)) or EVERYWHERE
        return [shard.range.start for shard in known.overlapping(namespace, places.intersect(wanted))[1:]]

    def _slow_timeout(self, timeout_s: float | None) -> float:
        return max(self._client.timeout_s, SLOW_TIMEOUT_S) if timeout_s is None else timeout_s

    async def _call(self, request: Any, timeout_s: float | None, place: bytes | None = None) -> Any:
        self._client._home.check()
        return await self._service.call(request, self._client._timeout(timeout_s), place)


def _name(given: str) -> str:
    if not text(given, "consumer"):
        raise invalid("consumer", "needs a name")
    return given


def _check_follow_options(parallel: int, wait_s: float, *, refused: bool, once: bool) -> None:
    if not 1 <= whole(parallel, "parallel") <= PARALLEL_MAX:
        raise invalid("parallel", f"must be 1 to {PARALLEL_MAX}, not {parallel}")
    if not 0.01 <= real(wait_s, "wait_s") <= WAIT_S_MAX:
        raise invalid("wait_s", f"must be 0.01 to {WAIT_S_MAX:g} s, not {wait_s}")
    if flag(refused, "refused") and not once:
        raise invalid(
            "refused",
            "needs once=True, because a change that is refused again would be redelivered immediately",
        )


def _lease_ms(lease_s: float | None) -> int:
    if lease_s is not None and not LEASE_MS_MIN <= 1000 * real(lease_s, "lease_s") <= LEASE_MS_MAX:
        raise invalid("lease_s", f"must be {LEASE_MS_MIN // 1000} to {LEASE_MS_MAX // 1000} s, not {lease_s}")
    return round(1000 * (lease_s or 0))


def _receipt(page: ChangePage, refusals: Refusals | None, name: str = "refusals") -> dict[str, Any]:
    """Returns the request fields that confirm a page.

    A refusal for a key outside the page is an error, because a mistyped key would confirm the change that the
    caller meant to refuse.
    """
    if refusals is None:
        return {"receipt": page.receipt}
    if not isinstance(refusals, Mapping):
        raise wrong_type(name, "None or {key: reason}", refusals)
    keys, listed = {change.key for change in page.changes}, []
    for key, reason in refusals.items():
        if (raw := key_bytes(key, name)) not in keys:
            raise invalid(name, f"{key!r} is not a key of the page")
        shown = str(reason)[:REASON_CHARACTERS_MAX].encode(errors="replace").decode()
        listed.append({"key": raw, "reason": shown or "no reason was given"})
    return {"receipt": page.receipt, "refusals": listed}


def _awaiting(function: Callable[[Any], Any], field: str) -> Callable[[Any], Awaitable[Any]]:
    """Wraps a plain or async callback in a coroutine function."""
    if not callable(function):
        raise wrong_type(field, "a function", function)

    async def call(argument: Any) -> Any:
        try:
            result = function(argument)
            return await result if inspect.isawaitable(result) else result
        except asyncio.CancelledError as exc:
            if (task := asyncio.current_task()) and task.cancelling():
                raise
            # Otherwise this range would stop silently while the others continue.
            raise RuntimeError(f"`{field}` has awaited something that was cancelled") from exc

    return call


class BlockingChangeQueues(Adapter[ChangeQueues]):
    """The blocking form of `ChangeQueues`, with the same methods."""

    def __init__(self, client: Adapter[Any]) -> None:
        super().__init__(client._thread, client._inner.changes, client)

    create = blocking(ChangeQueues.create)
    list = blocking(ChangeQueues.list)
    drop = blocking(ChangeQueues.drop)
    take = blocking(ChangeQueues.take)
    confirm = blocking(ChangeQueues.confirm)
    wait = blocking(ChangeQueues.wait)

    def follow(
        self,
        consumer: str | Consumer,
        handle: Callable[[ChangePage], Refusals | None],
        *,
        on_round: Callable[[Round], object] | None = None,
        once: bool = False,
        refused: bool = False,
        empty: bool = False,
        parallel: int = 8,
        limit: int = PAGE_CHANGES_MAX,
        wait_s: float = 0.5,
        lease_s: float | None = LEASE_MS_DEFAULT / 1000,
    ) -> int:
        """Calls `handle` with each page of changes, and confirms the page when `handle` returns.

        The arguments, result and errors are the same as for `ChangeQueues.follow`. The callbacks must be
        plain functions, and run one at a time in the caller's thread.
        """
        callbacks: asyncio.Queue[_CallbackRequest | None] = asyncio.Queue()

        def relayed(function: Callable[[Any], Any]) -> Callable[[Any], Awaitable[Any]]:
            def ask(argument: Any) -> asyncio.Future[Any]:
                callbacks.put_nowait(
                    (function, argument, answer := asyncio.get_running_loop().create_future())
                )
                return answer

            return ask

        def ended(task: asyncio.Task[int]) -> None:
            callbacks.put_nowait(None)
            if not task.cancelled():
                task.exception()  # or asyncio would log it after `close`

        def start() -> asyncio.Task[int]:
            work = self._inner.follow(
                consumer, relayed(handle), on_round=on_round and relayed(on_round), once=once,
                refused=refused, empty=empty, parallel=parallel, limit=limit, wait_s=wait_s, lease_s=lease_s,
            )  # fmt: skip
            task = asyncio.create_task(work)
            task.add_done_callback(ended)
            return task

        task = self._call(start)
        try:
            while (call := self._thread.run(callbacks.get())) is not None:
                self._serve(*call)
            return task.result()
        finally:
            with suppress(ClientUnusableError):
                self._thread.run(_stop(task))

    def _serve(self, function: Callable[[Any], Any], argument: Any, answer: asyncio.Future[Any]) -> None:
        if answer.cancelled():
            return
        result = function(argument)
        if inspect.iscoroutine(result):  # it has done nothing, so its page must not be confirmed
            result.close()
            raise wrong_type("handle", "a plain function in a blocking client", function)
        self._call(lambda: None if answer.cancelled() else answer.set_result(result))


async def _stop(task: asyncio.Task[int]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
