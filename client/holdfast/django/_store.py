"""Runs a Django cache's operations on the cluster. All but `read` run on the client's event loop.

- Every write waits for an election. Reads do not, and neither does storing what a read has loaded.
- A `set` that fails leaves no old value: it is retried as a delete. `Throttles` is the exception.
- `add`, `incr` and `touch` serve as locks and counters. If they fail, they report it and delete nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any, Final

from holdfast._shared.cached_values import CLAIM_MS, LOADING, PLACEHOLDER_MS
from holdfast._shared.protocol.arguments import TTL_MS_MIN, Compare, Step
from holdfast.client import Client
from holdfast.django._options import Options
from holdfast.django._values import MISSING, NEVER_MS, data_of, stored_ttl_ms
from holdfast.errors import ConditionFailedError, HoldfastError, Reason
from holdfast.patterns._caching import caching
from holdfast.patterns._loading.loader import bound_here
from holdfast.patterns._outages.callers import Caller
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.invalidations import AT_ONCE, Scope
from holdfast.patterns._outages.shards import WaitPolicy, is_outage
from holdfast.types import Level, Reading

PAGE_KEYS: Final = 500
NOT_AN_INT64: Final = object()


class Store:
    """Reads and writes a Django cache's keys under one prefix. A `ttl_ms` of None means no expiry."""

    wait_policy = WaitPolicy.ELECTION  # how long writes wait for the cluster
    reads_wait = False  # reads wait as writes do, because the caller would store what it makes of a miss
    raises_limits = False  # `add` raises if the namespace is full or beyond its rate

    def __init__(self, prefix: bytes, options: Options, bound_ms: int | None = None) -> None:
        self.prefix, self.bound_ms, self.limit_s = prefix, bound_ms, options.limit_s
        self.confirms = options.confirm_deletes == "all"
        # The longest time to live of a marker, which a key may hold instead of a value.
        self.mark_ms = PLACEHOLDER_MS if options.follow_transactions else CLAIM_MS

    async def read(self, caller: Caller, key: bytes) -> Reading | None:
        """Reads a key, or returns None if it is unavailable."""
        reading = await caller.read(key, bound_here(self.bound_ms), self.limit_s)
        if reading is None and self.reads_wait and not caller.cluster.invalidations.covers(key):
            return await caller.run(self.read_for_update(caller.cluster, key))
        return reading

    async def set(self, cluster: Cluster, key: bytes, data: bytes, ttl_ms: int | None) -> bool:
        put = partial(caching(cluster.client).put, key, data, ttl_ms=stored_ttl_ms(ttl_ms))
        return (
            await cluster.write(self.prefix, key, put, self.limit_s, wait_policy=self.wait_policy) is not None
        )

    async def delete(self, cluster: Cluster, scope: Scope, *, may_raise: bool = True) -> int:
        """Deletes the keys or prefix in `scope`, and returns how many keys are known to have existed.

        May raise InvalidationError.
        """
        wait_policy = self.delete_wait_policy(may_raise)
        return await cluster.invalidations.invalidate(scope, self.limit_s, wait_policy)

    def delete_wait_policy(self, may_raise: bool) -> WaitPolicy:
        return WaitPolicy.INSIST if self.confirms and may_raise else WaitPolicy.ELECTION

    async def remove(self, cluster: Cluster, key: bytes, revision: int) -> None:
        """Deletes a value unless it has been replaced.

        With revision 0, or in an outage, it always deletes.
        """
        delete = partial(cluster.client.delete, key, if_revision=revision or None)
        with contextlib.suppress(ConditionFailedError):
            await cluster.write(self.prefix, key, delete, self.limit_s, wait_policy=self.wait_policy)

    async def add(
        self, cluster: Cluster, key: bytes, data: bytes, ttl_ms: int | None, *, is_of_read: bool = False
    ) -> int | None:
        """Stores a value if the key has none.

        Returns the new revision, 0 if the key already has a value, or None if the cluster did not respond.
        With `is_of_read`, the value was loaded by a read, so the call does not wait for an election.
        """
        wait_policy = WaitPolicy.NONE if is_of_read else self.wait_policy
        client, is_abandoned = cluster.client, False

        async def add() -> int:
            revision = await put_if(client, key, data, ttl_ms, lambda seen: data_of(seen) is None)
            if revision and is_abandoned:  # a lock that would never be released
                await client.delete(key, if_revision=revision)
            return revision

        try:
            return await cluster.attempt(
                key, add, self.limit_s, wait_policy=wait_policy, raises_limits=self.raises_limits
            )
        finally:
            is_abandoned = True

    async def incr(self, cluster: Cluster, key: bytes, delta: int) -> Any:
        """Adds `delta` to a cached integer and returns the sum.

        Returns `MISSING` if the key is missing, or None if the cluster did not respond.

        Returns NOT_AN_INT64, and changes nothing, if the value or the sum is not a 64-bit integer.
        """
        incr = partial(_incr, cluster.client, key, delta)
        return await cluster.attempt(key, incr, self.limit_s, wait_policy=self.wait_policy)

    async def read_for_update(self, cluster: Cluster, key: bytes) -> Reading | None:
        """Reads the latest value, waiting as long as a write would. Returns None if there is no response."""
        read = partial(latest, cluster.client, key)
        return await cluster.attempt(key, read, self.limit_s, wait_policy=self.wait_policy)

    async def update(self, cluster: Cluster, key: bytes, seen: Reading, data: bytes) -> bool | None:
        """Replaces a value and keeps its timeout.

        Returns False if the value has changed since `seen`, or None if the cluster did not respond.
        """

        async def update() -> bool:
            ttl_ms = max(stored_ttl_ms(seen.ttl_ms or None), TTL_MS_MIN)
            try:
                await caching(cluster.client).compare_and_set(key, seen.revision, data, ttl_ms=ttl_ms)
            except ConditionFailedError:
                return False
            return True

        return await cluster.attempt(key, update, self.limit_s, wait_policy=self.wait_policy)

    async def touch(self, cluster: Cluster, key: bytes, ttl_ms: int | None) -> bool:
        async def touch() -> bool:
            while data_of(seen := await latest(cluster.client, key)) is not None:
                if ttl_ms is None and not 0 < seen.ttl_ms <= NEVER_MS:
                    break  # as in Redis: there is no timeout to remove
                is_same = Compare.revision(key, seen.revision)
                if await cluster.client.txn([is_same], [Step.touch(key, ttl_ms=stored_ttl_ms(ttl_ms))]):
                    return True
            return False

        return bool(await cluster.attempt(key, touch, self.limit_s, wait_policy=self.wait_policy))

    # ---- a `set` in two steps ----

    async def reserve(self, cluster: Cluster, key: bytes) -> int:
        """Returns the key's revision for a later `publish`, or 0 if the cluster did not respond.

        A missing key gets a placeholder first, so that a delete also changes the revision.
        """

        async def reserve() -> int:
            marked = await put_if(cluster.client, key, LOADING, PLACEHOLDER_MS, lambda seen: not seen)
            return marked or (await latest(cluster.client, key)).revision

        return await cluster.attempt(key, reserve, self.limit_s, wait_policy=self.wait_policy) or 0

    async def publish(self, cluster: Cluster, key: bytes, mark: int, data: bytes, ttl_ms: int | None) -> None:
        """Stores a value if the key still has the revision `mark`, which `reserve` returned.

        Otherwise it deletes the key, because either value may be the newer one.
        """
        put = partial(caching(cluster.client).compare_and_set, key, mark, data, ttl_ms=stored_ttl_ms(ttl_ms))
        try:
            await cluster.write(self.prefix, key, put, self.limit_s, wait_policy=self.wait_policy)
        except ConditionFailedError:
            await self.delete(cluster, Scope(self.prefix, frozenset([key])), may_raise=False)

    # ---- ranges ----

    async def scan(
        self,
        cluster: Cluster,
        prefix: bytes,
        matches: Callable[[bytes], object] | None,
        wait_policy: WaitPolicy,
    ) -> dict[bytes, bool] | None:
        """Returns the matching keys and whether each has a value, or None if the cluster did not respond.

        It reads only the values of matching keys that expire soon enough to be marks.
        """
        client, shards, cursor = cluster.client, cluster.shards, b""
        has_value: dict[bytes, bool] = {}

        while True:
            page = shards.start(
                client.scan_page(prefix=prefix, from_=cursor, limit=PAGE_KEYS, keys_only=True)
            )
            if not await shards.wait(prefix, page, self.limit_s, is_range=True, wait_policy=wait_policy):
                return None
            try:
                listed, cursor, _ = page.result()
            except HoldfastError as error:
                if not is_outage(error):
                    raise
                return None
            items = [each for each in listed if matches is None or matches(each.key)]
            has_value |= {each.key: not cluster.invalidations.covers(each.key) for each in items}
            doubted = [each.key for each in items if 0 < each.ttl_ms <= self.mark_ms]
            for key, reading in zip(
                doubted, await cluster.read_many(doubted, None, self.limit_s), strict=True
            ):
                has_value[key] = data_of(reading) is not None
            if not cursor:
                return has_value


class Throttles(Store):
    """The store for the throttles of Django REST framework, which count with `get` and `set`.

    An outage must not restart their counts, so reads wait for an election and a failed `set` deletes nothing.
    Only the key tells them from code that reads a row, changes it and sets it, whose old value must go.
    """

    reads_wait = True

    async def set(self, cluster: Cluster, key: bytes, data: bytes, ttl_ms: int | None) -> bool:
        put = partial(caching(cluster.client).put, key, data, ttl_ms=stored_ttl_ms(ttl_ms))
        return await cluster.attempt(key, put, self.limit_s, wait_policy=self.wait_policy) is not None


async def together[T](calls: Iterable[Callable[[], Coroutine[Any, Any, T]]]) -> list[T]:
    """Runs the calls concurrently, `AT_ONCE` at a time, and returns their results in order.

    If one raises, the others still run, so that every delete is at least retried.
    """
    waiting = list(calls)
    if len(waiting) == 1:
        return [await waiting[0]()]
    results: list[Any] = []
    for first in range(0, len(waiting), AT_ONCE):
        batch = waiting[first : first + AT_ONCE]
        results += await asyncio.gather(*(call() for call in batch), return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return results


async def latest(client: Client, key: bytes) -> Reading:
    return await client.get(key, level=Level.LINEARIZABLE)


async def put_if(
    client: Client, key: bytes, data: bytes, ttl_ms: int | None, may_replace: Callable[[Reading], bool]
) -> int:
    """Stores `data` and returns the new revision, or returns 0 if `may_replace` rejects the current value."""
    ttl_ms = stored_ttl_ms(ttl_ms)
    while may_replace(seen := await latest(client, key)):
        try:
            return (await caching(client).compare_and_set(key, seen.revision, data, ttl_ms=ttl_ms)).revision
        except ConditionFailedError:
            continue
    return 0


async def _incr(client: Client, key: bytes, delta: int) -> Any:
    try:
        done = await caching(client).txn([Compare.exists(key)], [Step.increment(key, delta)])
    except HoldfastError as error:
        if error.reason not in {Reason.WRONG_TYPE, Reason.CONDITION_FAILED}:
            raise
        return NOT_AN_INT64
    return done.results[0].number if done else MISSING
