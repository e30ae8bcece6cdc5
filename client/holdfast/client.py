"""The asyncio client.

Invariant: every method ends by its deadline. It returns a result, or raises a HoldfastError whose `outcome`
shows whether the operation may have had an effect.

The methods validate arguments, submit operations to the session and convert the results. `_bulk` handles
lists and ranges of keys, `_session` routes and retries, and `_shared/protocol/wire.py` encodes.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from datetime import timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from holdfast._bulk import many, ranges
from holdfast._bulk.many import reading
from holdfast._bulk.ranges import Backend, ItemIterator
from holdfast._process.home_loop import HomeLoop, running_loop
from holdfast._session.binding import Binding, Fence
from holdfast._session.call import WRITE
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.argument_types import invalid, octets, text, whole
from holdfast._shared.protocol.arguments import (
    BOUND_MS_MAX,
    SCAN_LIMIT_MAX,
    Compare,
    Step,
    check_addition,
    check_put_conditions,
    check_txn_size,
    checked_bound,
    checked_level,
    checked_namespace,
    checked_revision,
    checked_timeout,
    key_bytes,
    key_range,
    new_ttl_in_ms,
    range_to_delete,
    session_token,
    ttl_in_ms,
    txn_parts,
    value_bytes,
    watch_points,
)
from holdfast.errors import Reason, RefusedError, error
from holdfast.keys import DEFAULT_NAMESPACE, KEY_BYTES_MAX, VALUE_BYTES_MAX
from holdfast.shardmap import Shard
from holdfast.token import BadTokenError, Token
from holdfast.types import (
    DeleteResult,
    IncrementResult,
    Item,
    Level,
    Page,
    PutResult,
    Reading,
    TxnResult,
    WatchPoint,
)
from holdfast.watch import Watch, WatchDriver

if TYPE_CHECKING:
    from holdfast.changes import ChangeQueues
    from holdfast.devices import Devices
    from holdfast.groups import Groups
    from holdfast.rollouts import Rollouts

__all__ = [
    "DEFAULT_NAMESPACE",
    "KEY_BYTES_MAX",
    "VALUE_BYTES_MAX",
    "BadTokenError",
    "Client",
    "Compare",
    "DeleteResult",
    "IncrementResult",
    "Item",
    "Level",
    "Page",
    "PutResult",
    "Reading",
    "Reason",
    "Shard",
    "Step",
    "Token",
    "TxnResult",
    "Watch",
    "WatchDriver",
    "WatchPoint",
    "checked_default_level",
    "error",
    "merge_token",
    "shard_of",
]

_BOUNDED = (None, Level.BOUNDED)


class Client:
    """An asyncio client for one namespace of a cluster. Create it with `holdfast.connect`.

    ```python
    async with holdfast.connect("127.0.0.1:7400") as client:
        await client.put("device/7/interval", "30", ttl=3600)
        reading = await client.get("device/7/interval")
    ```

    A client has one session and belongs to one event loop. Concurrent operations, such as those started by
    `asyncio.gather`, take effect in no defined order.

    A key is a `str`, which is sent as UTF-8, or `bytes`, and is 1 to 1024 bytes long. The client retries an
    operation until its `timeout_s` has passed, which defaults to the client's timeout.

    Any operation can raise the following errors. `holdfast.errors` has the full list.

    - `InvalidError`: An argument is invalid.
    - `RefusedError`: The operation had no effect. Subclasses include `DeadlineError`, `UnavailableError` and
      `BusyError`.
    - `UnknownOutcomeError`: A write may or may not have taken effect. Reads never raise this error.

    Attributes:
        namespace: The namespace of all operations.
        level: The default consistency level of reads.
        timeout_s: The default timeout of operations, in seconds.
    """

    def __init__(
        self,
        backend: Backend,
        watches: WatchDriver,
        *,
        namespace: str = DEFAULT_NAMESPACE,
        level: Level = Level.LINEARIZABLE,
        timeout_s: float = 5.0,
    ) -> None:
        self.level = checked_default_level(level)
        self.namespace = checked_namespace(namespace)
        self.timeout_s = checked_timeout(timeout_s)
        self._home = HomeLoop()
        self._backend = backend
        self._watches = watches
        self._near_hit: Callable[[bytes, int], Reading | None] | None = None
        self._near_devices: Callable[[], Any] | None = None
        self._near_prefixes: tuple[bytes, ...] = ()
        self._following: dict[str, Any] = {}  # the request of each consumer's running `changes.follow`
        levels = set(Level) - {Level.BOUNDED}
        self._gets: dict[Level, bytes] = {known: wire.get(known) for known in levels}

    @property
    def devices(self) -> Devices:
        """The API for the device documents in this client's namespace."""
        from holdfast.devices import Devices, _remote  # most programs never load them

        if self._near_devices:
            return Devices(self, self._near_devices())
        return Devices(self, _remote.RemoteDevices(self._backend))  # type: ignore[arg-type]  # a session

    @property
    def groups(self) -> Groups:
        """The API for the groups that give the devices of this client's namespace their defaults."""
        from holdfast.groups import Groups

        return Groups(self)

    @property
    def rollouts(self) -> Rollouts:
        """The API for staged rollouts of device settings in this client's namespace."""
        from holdfast.rollouts import Rollouts

        return Rollouts(self)

    @property
    def changes(self) -> ChangeQueues:
        """The API for the change queues of this client's namespace."""
        from holdfast.changes import ChangeQueues, _remote

        # The fake overrides this, so the backend is a session here.
        return ChangeQueues(self, _remote.RemoteChanges(self._backend))  # type: ignore[arg-type]

    # ---- one key ----

    async def get(
        self,
        key: str | bytes,
        *,
        level: Level | None = None,
        bound_ms: int | None = None,
        or_linearizable: bool = False,
        timeout_s: float | None = None,
    ) -> Reading:
        """Reads the value of a key.

        ```python
        if reading := await client.get("greeting"):
            print(reading.value, reading.revision)
        ```

        Args:
            key: The key to read.
            level: How fresh the value must be. Defaults to the client's level, or to `BOUNDED` if `bound_ms`
                is given.
            bound_ms: How stale a `BOUNDED` read may be, from 1 to 3,600,000 milliseconds.
            or_linearizable: Fall back to a `LINEARIZABLE` read if no replica can guarantee `bound_ms`.
            timeout_s: Overrides the client's timeout.

        Returns:
            The value, its revision and its time to live. For a missing key, it is falsy and `value` is None.
        """
        if running_loop() is not self._home.loop:
            self._home.check()
        raw = key if type(key) is bytes and 0 < len(key) <= KEY_BYTES_MAX else key_bytes(key)
        if self._near_hit and type(bound_ms) is int and 0 < bound_ms <= BOUND_MS_MAX and level in _BOUNDED:
            cached = self._near_hit(raw, bound_ms)
            if cached is not None:
                return cached
        is_named = level is None or (type(level) is Level and level in self._gets)
        if bound_ms is None and not or_linearizable and is_named:
            level = self.level if level is None else level
            kind = self._gets[level]
        else:
            level, bound = self._level(level, bound_ms, or_linearizable)
            kind = wire.get(level, bound, or_linearizable)
        timeout = self.timeout_s if timeout_s is None else checked_timeout(timeout_s)
        answer = await self._backend.submit(self.namespace, raw, raw, kind, level, timeout)
        return answer[0] if type(answer[0]) is Reading else reading(answer)

    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        ttl_ms: int | None = None,
        ttl: float | timedelta | None = None,
        if_revision: int | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        return_previous: bool = False,
        timeout_s: float | None = None,
    ) -> PutResult:
        """Writes the value of a key.

        ```python
        await client.put("lock/backup", "host-3", ttl=30, if_absent=True)
        ```

        Args:
            key: The key to write.
            value: The value, at most 1 MiB. A `str` is sent as UTF-8.
            ttl_ms: The time to live in milliseconds, from 10 ms to 10 years. By default the key does not
                expire, even if its previous value had a time to live.
            ttl: The time to live in seconds or as a `timedelta`, instead of `ttl_ms`.
            if_revision: Write only if the key has exactly this revision. A missing key has revision 0.
            if_absent: Write only if the key does not exist.
            if_present: Write only if the key exists.
            return_previous: Return the value that was replaced.
            timeout_s: Overrides the client's timeout.

        Returns:
            The key's new revision, and the previous value if requested.

        Raises:
            ConditionFailedError: The condition did not hold. The error has the key's current `revision`.
            UnknownOutcomeError: The write may have taken effect. Read the key before you retry.
        """
        if running_loop() is not self._home.loop:
            self._home.check()
        raw = key if type(key) is bytes and 0 < len(key) <= KEY_BYTES_MAX else key_bytes(key)
        body = value if type(value) is bytes and len(value) <= VALUE_BYTES_MAX else value_bytes(value)
        kind: wire.Kind
        if if_revision is None and not (if_absent or if_present or return_previous):
            kind = body, 0 if ttl_ms is ttl is None else ttl_in_ms(ttl_ms, ttl, "put.ttl_ms")
        else:
            check_put_conditions(if_revision, if_absent, if_present)
            lifetime = ttl_in_ms(ttl_ms, ttl, "put.ttl_ms")
            kind = wire.put(body, lifetime, if_revision, if_absent, if_present, return_previous)
        timeout = self.timeout_s if timeout_s is None else checked_timeout(timeout_s)
        result, _ = await self._backend.submit(self.namespace, raw, raw, kind, WRITE, timeout)
        if type(result) is PutResult:
            return result
        return PutResult(result.revision, _value(result) if return_previous else None)

    async def delete(
        self,
        key: str | bytes,
        *,
        if_revision: int | None = None,
        return_previous: bool = False,
        timeout_s: float | None = None,
    ) -> DeleteResult:
        """Deletes a key from the cluster. To delete its write-behind database row too, use `remove`.

        Args:
            key: The key to delete.
            if_revision: Delete only if the key has exactly this revision.
            return_previous: Return the deleted value.
            timeout_s: Overrides the client's timeout.

        Returns:
            A result that is truthy if the key existed.

        Raises:
            ConditionFailedError: The revision did not match. The error has the key's current `revision`.
        """
        check_put_conditions(if_revision, False, False)
        kind = wire.delete(if_revision, return_previous)
        result = await self._write(key, kind, timeout_s)
        return DeleteResult(result.revision, result.deleted, _value(result) if return_previous else None)

    async def remove(
        self, key: str | bytes, *, if_revision: int | None = None, timeout_s: float | None = None
    ) -> DeleteResult:
        """Deletes a key, and has write-behind delete its database row.

        The row is deleted even if the key is not in the cluster. The arguments, result and errors are the
        same as for `delete`.
        """
        check_put_conditions(if_revision, False, False)
        self._home.check()
        kind = wire.delete(if_revision, False, removes=True)
        result = await self._write(key, kind, timeout_s)
        return DeleteResult(result.revision, result.deleted, None)

    async def compare_and_set(
        self,
        key: str | bytes,
        revision: int,
        value: str | bytes,
        *,
        ttl_ms: int | None = None,
        ttl: float | timedelta | None = None,
        timeout_s: float | None = None,
    ) -> PutResult:
        """Writes a key only if it still has the given revision.

        Use it to update a value that other clients may also change:

        ```python
        reading = await client.get("config")
        await client.compare_and_set("config", reading.revision, edited(reading.value))
        ```

        Args:
            key: The key to write.
            revision: The revision that the key must have, or 0 if the key must not exist.
            value: The new value.
            ttl_ms: The time to live in milliseconds. By default the key does not expire.
            ttl: The time to live in seconds or as a `timedelta`, instead of `ttl_ms`.
            timeout_s: Overrides the client's timeout.

        Returns:
            The key's new revision.

        Raises:
            ConditionFailedError: The revision did not match. The error has the key's current `revision`.
        """
        revision = checked_revision("compare_and_set.revision", revision)
        body, lifetime = value_bytes(value), ttl_in_ms(ttl_ms, ttl, "compare_and_set.ttl_ms")
        result = await self._write(key, wire.compare_and_set(revision, body, lifetime), timeout_s)
        return PutResult(result.revision)

    async def increment(
        self,
        key: str | bytes,
        by: int = 1,
        *,
        initial: int = 0,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl_ms: int | None = None,
        ttl: float | timedelta | None = None,
        timeout_s: float | None = None,
    ) -> IncrementResult:
        """Atomically adds to a counter, which is a signed 64-bit integer stored as decimal text.

        Args:
            key: The counter's key.
            by: The number to add, which may be negative.
            initial: The value to which `by` is added if the key does not exist.
            minimum: Refuse the increment if the new value would be below this.
            maximum: Refuse the increment if the new value would be above this.
            ttl_ms: The time to live in milliseconds if the key is created. An existing key keeps its expiry.
            ttl: The time to live in seconds or as a `timedelta`, instead of `ttl_ms`.
            timeout_s: Overrides the client's timeout.

        Returns:
            The new value and revision.

        Raises:
            ConditionFailedError: The new value would be out of bounds.
            RefusedError: The stored value is not a decimal integer (reason `WRONG_TYPE`).
        """
        check_addition("increment", by, initial, minimum, maximum)
        lifetime = ttl_in_ms(ttl_ms, ttl, "increment.ttl_ms")
        kind = wire.increment(by, initial, minimum, maximum, lifetime)
        result = await self._write(key, kind, timeout_s)
        return IncrementResult(result.revision, result.number)

    async def touch(
        self,
        key: str | bytes,
        *,
        ttl_ms: int | None = None,
        ttl: float | timedelta | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Changes the time to live of an existing key. The value and its revision stay the same.

        Pass `ttl_ms` in milliseconds, or `ttl` in seconds or as a `timedelta`. With `ttl_ms=0`, the key no
        longer expires.

        Returns:
            The revision of this change, or 0 if the key does not exist.
        """
        result = await self._write(key, wire.touch(new_ttl_in_ms(ttl_ms, ttl, "touch.ttl_ms")), timeout_s)
        return result.revision

    # ---- lists ----

    async def get_many(
        self,
        keys: Iterable[str | bytes],
        *,
        level: Level | None = None,
        bound_ms: int | None = None,
        or_linearizable: bool = False,
        timeout_s: float | None = None,
    ) -> list[Reading]:
        """Reads many keys in batches, which is much faster than reading them one at a time.

        Each key is read independently, so the values are not a snapshot. Use `scan_page` or `txn` if you need
        one.

        Args:
            keys: Any number of keys.
            level: The consistency level, as in `get`.
            bound_ms: How stale a `BOUNDED` read may be, as in `get`.
            or_linearizable: Fall back to a `LINEARIZABLE` read if no replica can guarantee `bound_ms`.
            timeout_s: The timeout for the whole call. By default the client's timeout applies, and restarts
                after every response.

        Returns:
            One reading for each key, in the order given.

        Raises:
            SomeFailedError: At least one read failed. Its `outcomes` has a result or an error for each key.
        """
        self._home.check()
        raws = many.keys_of(keys)
        level, bound = self._level(level, bound_ms, or_linearizable)
        kind = wire.get(level, bound, or_linearizable)
        reads = [(raw, kind) for raw in raws]
        limit_s = self._timeout(timeout_s)
        with many.span(self._backend, "get_many", self.namespace):
            return await many.run_all(
                self._backend,
                self.namespace,
                reads,
                level,
                limit_s,
                reading,
                extend_deadline=timeout_s is None,
            )

    async def put_many(
        self,
        items: many.Items,
        *,
        ttl_ms: int | None = None,
        ttl: float | timedelta | None = None,
        timeout_s: float | None = None,
    ) -> list[PutResult]:
        """Writes many keys in batches, which is much faster than writing them one at a time.

        This is not a transaction, so some writes may succeed while others fail. Use `txn` to write
        atomically.

        Args:
            items: A dict, or `(key, value)` pairs. The writes may take effect in any order.
            ttl_ms: The time to live of each key in milliseconds. By default the keys do not expire.
            ttl: The time to live in seconds or as a `timedelta`, instead of `ttl_ms`.
            timeout_s: The timeout for the whole call. By default the client's timeout applies, and restarts
                after every response.

        Returns:
            One result for each item, in the order given.

        Raises:
            SomeFailedError: At least one write failed. Its `outcomes` has a result or an error for each item.
        """
        self._home.check()
        lifetime = ttl_in_ms(ttl_ms, ttl, "put.ttl_ms")
        writes = [(key, (value, lifetime)) for key, value in many.pairs_of(items)]
        limit_s = self._timeout(timeout_s)
        with many.span(self._backend, "put_many", self.namespace):
            return await many.run_all(
                self._backend,
                self.namespace,
                writes,
                WRITE,
                limit_s,
                many.put_result,
                extend_deadline=timeout_s is None,
            )

    # ---- ranges ----

    async def scan_page(
        self,
        *,
        prefix: str | bytes | None = None,
        start: str | bytes | None = None,
        end: str | bytes | None = None,
        limit: int = 100,
        from_: bytes = b"",
        keys_only: bool = False,
        level: Level | None = None,
        bound_ms: int | None = None,
        or_linearizable: bool = False,
        timeout_s: float | None = None,
    ) -> Page:
        """Reads one page of a range of keys, in key order. Use `scan` to read all pages.

        A page is a consistent snapshot of part of one shard. It ends at `limit` items, at about 1 MiB of
        values, or at the end of the shard, so even a short or empty page may have a `next`.

        In a hashed namespace, the keys of one unit are in order and units are ordered by their hash. If the
        range spans several units, every shard is searched, and each page examines at most 2000 keys.

        Args:
            prefix: Read the keys with this prefix.
            start: The start of the range (inclusive), instead of `prefix`.
            end: The end of the range (exclusive), instead of `prefix`.
            limit: The maximum number of items, from 1 to 1000.
            from_: The previous page's `next`. By default the page begins at the start of the range.
            keys_only: Omit the values.
            level: The consistency level, as in `get`.
            bound_ms: How stale a `BOUNDED` read may be, as in `get`.
            or_linearizable: Fall back to a `LINEARIZABLE` read if no replica can guarantee `bound_ms`.
            timeout_s: Overrides the client's timeout.
        """
        self._home.check()
        keys = key_range(prefix, start, end)
        if not 1 <= whole(limit, "scan.limit") <= SCAN_LIMIT_MAX:
            raise invalid("scan.limit", f"must be 1 to {SCAN_LIMIT_MAX}, not {limit}")
        chosen, bound = self._level(level, bound_ms, or_linearizable)
        request = ranges.ScanRequest(keys, limit, keys_only, chosen, bound, or_linearizable)
        cursor = octets(from_, "scan.from_")
        return await ranges.read_page(
            self._backend, self.namespace, request, cursor, self._timeout(timeout_s)
        )

    def scan(
        self,
        *,
        prefix: str | bytes | None = None,
        start: str | bytes | None = None,
        end: str | bytes | None = None,
        limit: int | None = None,
        keys_only: bool = False,
        level: Level | None = None,
        bound_ms: int | None = None,
        or_linearizable: bool = False,
        timeout_s: float | None = None,
    ) -> AsyncIterator[Item]:
        """Iterates over a range of keys in order.

        ```python
        async for item in client.scan(prefix="device/7/"):
            print(item.key, item.value)
        ```

        The scan reads one page at a time, across shards. Each page is consistent, but the scan as a whole is
        not a snapshot. `limit` caps the total number of items, and `timeout_s` applies to each page.
        `scan_page` describes the other arguments and the order in a hashed namespace.
        """
        if limit is not None and whole(limit, "scan.limit") < 0:
            raise invalid("scan.limit", f"must not be negative, but is {limit}")

        async def items() -> AsyncGenerator[Item]:
            left = limit if limit is not None else float("inf")
            cursor, binding = b"", Binding()
            while left > 0:
                with binding.applied():
                    page = await self.scan_page(
                        prefix=prefix,
                        start=start,
                        end=end,
                        limit=int(min(SCAN_LIMIT_MAX, left)),
                        from_=cursor,
                        keys_only=keys_only,
                        level=level,
                        bound_ms=bound_ms,
                        or_linearizable=or_linearizable,
                        timeout_s=timeout_s,
                    )
                for item in page.items:
                    yield item
                left -= len(page.items)
                cursor = page.next
                if not cursor:
                    return

        return ItemIterator(items())

    async def delete_range(
        self,
        *,
        prefix: str | bytes | None = None,
        start: str | bytes | None = None,
        end: str | bytes | None = None,
        all_keys: bool = False,
        atomic: bool = False,
        timeout_s: float | None = None,
    ) -> int:
        """Deletes all keys in a range. Give `prefix`, `start`, `end` or `all_keys`; no bound may be empty.

        By default it deletes up to 1000 keys at a time. If a step fails, earlier steps are not undone.

        Args:
            prefix: Delete the keys with this prefix.
            start: The start of the range (inclusive), instead of `prefix`.
            end: The end of the range (exclusive), instead of `prefix`.
            all_keys: Delete every key of the namespace, instead of a range.
            atomic: Delete all keys in one step. This is refused if there are more than 1000 keys or they span
                several shards. In a hashed namespace, only the keys of one unit are sure to share a shard.
            timeout_s: The timeout for each step. Defaults to the client's timeout.

        Returns:
            The number of deleted keys.
        """
        self._home.check()
        keys = range_to_delete(prefix, start, end, all_keys=all_keys)
        delete = ranges.delete_atomically if atomic else ranges.delete_in_pages
        with Binding().applied():
            return await delete(self._backend, self.namespace, keys, self._timeout(timeout_s))

    async def wait_for_table(self, job: str = "", *, timeout_s: float | None = None) -> int:
        """Waits until everything that a followed table's database has committed so far can be read.

        A fake follows no table, and returns at once.

        Args:
            job: The job that follows the table. By default, all such jobs of the namespace.
            timeout_s: Overrides the client's timeout.

        Returns:
            The time up to which all commits have arrived, in ms since 1970.

        Raises:
            DeadlineError: The job is behind, or cannot reach its database.
            ConditionFailedError: The job is paused or stopped, or the cluster refuses a row.
            InvalidError: The namespace has no such job.
        """
        from holdfast._session.table_wait import wait_for_table  # its stubs load only if they are needed

        self._home.check()
        return await wait_for_table(self._backend, self.namespace, text(job, "job"), self._timeout(timeout_s))

    # ---- transactions ----

    async def txn(
        self,
        compares: Iterable[Compare] = (),
        then: Iterable[Step] = (),
        otherwise: Iterable[Step] = (),
        *,
        timeout_s: float | None = None,
    ) -> TxnResult:
        """Atomically runs the steps in `then` if all conditions hold, and the steps in `otherwise` if not.

        This example moves a value if the target key is free:

        ```python
        moved = await client.txn(
            [Compare.absent("new")],
            [Step.put("new", value), Step.delete("old")],
        )
        ```

        All keys must be in one shard, which is always true for the keys of one unit.

        Args:
            compares: The conditions. If there are none, `then` runs.
            then: The steps to run if all conditions hold.
            otherwise: The steps to run if any condition does not hold.
            timeout_s: Overrides the client's timeout.

        Returns:
            A result that is truthy if all conditions held, with the results of the steps that ran.

        Raises:
            InvalidError: The transaction is empty, or exceeds 128 conditions, 128 steps or 1 MiB.
            ConditionFailedError: A step's own condition did not hold, so no step took effect.
            RefusedError: The keys are in different shards (reason `CROSS_SHARD`).
        """
        self._home.check()
        conditions = txn_parts("txn.compares", compares, Compare)
        yes, no = txn_parts("txn.then", then, Step), txn_parts("txn.otherwise", otherwise, Step)
        kind = wire.txn(conditions, yes, no)
        check_txn_size(len(conditions), len(yes) + len(no), len(kind))
        where = (conditions or yes or no)[0].key
        fence = next((each for each in conditions if isinstance(each, Fence)), None)
        binding = Binding(fence.origin) if fence else None
        try:
            with binding.applied() if binding else nullcontext():
                result, _ = await self._backend.submit(
                    self.namespace, where, b"", kind, WRITE, self._timeout(timeout_s)
                )
        except RefusedError:
            if binding and binding.is_broken and not no:  # the lease is lost, so its fence does not hold
                return TxnResult(False, 0, ())
            raise
        steps = tuple(wire.step_result(step) for step in result.txn.results)
        return TxnResult(result.txn.succeeded, result.revision, steps)

    # ---- watches ----

    def watch(
        self,
        *,
        prefix: str | bytes | None = None,
        start: str | bytes | None = None,
        end: str | bytes | None = None,
        from_: WatchPoint | Sequence[WatchPoint] = (),
        or_snapshot: bool = False,
        with_previous: bool = False,
        keys_only: bool = False,
    ) -> Watch:
        """Returns an iterator over the changes to a range of keys, or by default to all keys.

        ```python
        async with client.watch(prefix="device/") as changes:
            async for change in changes:
                print(change.kind.name, change.key, change.value)
        ```

        The watch survives node failures and shard splits and moves without missing or repeating a change.
        Changes are ordered within a shard, but not across shards. In a hashed namespace, a range of several
        units is watched in every shard. Close the watch when you are done, or use it as a context manager.

        Args:
            prefix: Watch the keys with this prefix.
            start: The start of the range (inclusive), instead of `prefix`.
            end: The end of the range (exclusive), instead of `prefix`.
            from_: The `points` of an earlier watch to resume from. By default the watch has every change
                from the start of its `async with` block, or on a blocking client from this call's return.
            or_snapshot: If `from_` is missing or too old, first deliver all existing keys as `SNAPSHOT`
                events between two `Mark` items. Otherwise a `from_` that is too old fails with reason
                `COMPACTED`.
            with_previous: Include the previous value in each event, if the shard still has it.
            keys_only: Omit the values from events.
        """
        self._home.check()
        return Watch(
            self._watches,
            self.namespace,
            key_range(prefix, start, end),
            watch_points(from_),
            or_snapshot=or_snapshot,
            with_previous=with_previous,
            keys_only=keys_only,
            timeout_s=self._timeout(None),
        )

    # ---- the session ----

    @property
    def token(self) -> bytes:
        """The session token, which records what this client has read and written.

        Pass it to another client with `merge_token` or `connect(session=...)`. That client's `SESSION` reads
        then see everything that this client has seen. Responses without a token, such as those of
        `devices.list`, are covered only after this client has read their shards linearizably.

        Raises:
            RefusedError: The session has used more than the 1024 key ranges that a token can hold (reason
                `BAD_TOKEN`).
        """
        token = self._backend.seen.exported()
        if token is None:
            message = "the session has used more key ranges than a token can hold (1024): make a new client"
            raise error(Reason.BAD_TOKEN, message)
        return wire.token_bytes(token)

    def merge_token(self, token: bytes) -> None:
        """Merges another client's `token`, so that `SESSION` reads also see what that client had seen.

        A token that is ahead of the cluster costs one `LINEARIZABLE` read in each shard that it names.

        Raises:
            RefusedError: The bytes are not a token, or the token belongs to another cluster (reason
                `BAD_TOKEN`).
        """
        with _as_bad_token():
            self._backend.seen.add_imported(wire.token_from_bytes(session_token(token)))

    async def aclose(self) -> None:
        """Closes the client and its watches. May be called more than once.

        Operations in progress fail. Writes that were already sent raise `UnknownOutcomeError`, and all others
        are refused. Only cache invalidations, cache refreshes and lock releases get up to `timeout_s` to
        finish.
        """
        if self._home.is_closed:
            return
        if is_ours := not self._home.is_inherited:  # in a forked process the connections are the parent's
            self._home.check()
        try:
            if is_ours:
                await self._home.close_when_finished(self.timeout_s)
        finally:
            self._watches.close()
            await self._backend.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.namespace}, {self._backend!r}>"

    # ---- parts ----

    def _timeout(self, timeout_s: float | None) -> float:
        return self.timeout_s if timeout_s is None else checked_timeout(timeout_s)

    def _level(self, level: Level | None, bound_ms: int | None, or_linearizable: bool) -> tuple[Level, int]:
        if level is None:
            level = self.level if bound_ms is None else Level.BOUNDED
        level = checked_level(level)
        return level, checked_bound(level, bound_ms, or_linearizable)

    async def _write(self, key: str | bytes, kind: bytes, timeout_s: float | None) -> wire.Result:
        if running_loop() is not self._home.loop:
            self._home.check()
        raw = key_bytes(key)
        answer = await self._backend.submit(self.namespace, raw, raw, kind, WRITE, self._timeout(timeout_s))
        result: wire.Result = answer[0]
        return result


def checked_default_level(level: Level) -> Level:
    """Validates and returns a client's default read level. Raises `InvalidError` for `BOUNDED`."""
    level = checked_level(level)
    if level is Level.BOUNDED:
        raise invalid("level", "BOUNDED cannot be the default: pass bound_ms to each read instead")
    return level


def merge_token(own: Token, other: bytes) -> bool:
    """Merges an encoded session token into `own`, and returns False if not all of it fits.

    Raises `RefusedError` with reason `BAD_TOKEN` if the token is invalid.
    """
    with _as_bad_token():
        return own.merge(wire.token_from_bytes(session_token(other)))


@contextmanager
def _as_bad_token() -> Iterator[None]:
    try:
        yield
    except BadTokenError as exc:
        raise error(Reason.BAD_TOKEN, str(exc), field="token") from exc


def _value(result: wire.Result) -> bytes | None:
    return result.value if result.HasField("value") else None


def shard_of(client: Client, key: str | bytes) -> Shard | None:
    """Returns the shard that serves a key, or None if the namespace is not in the client's shard map."""
    return client._backend.map.locate(client.namespace, key_bytes(key))
