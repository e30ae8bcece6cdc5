"""Invalidates keys by deleting them, and retries failed deletes until they succeed.

Invariant: from the start of an invalidation until the cluster has confirmed it, `covers` is true for its
keys. Readers of this client then bypass them.

Any thread may call `covers`, `record_bound` and `bound_of`. Everything else belongs to the client's event
loop.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Coroutine, Iterable
from typing import Any, Final, NamedTuple

from holdfast._shared.logged_keys import logged_key
from holdfast.client import Client
from holdfast.errors import ClientUnusableError, HoldfastError, Reason
from holdfast.patterns._errors import InvalidationError
from holdfast.patterns._outages.shards import (
    PAUSE_S,
    PROBE_S,
    Shards,
    WaitPolicy,
    is_outage,
    log,
    logged_cache_key,
)

KEPT_MAX: Final = 100_000  # keys; beyond that their whole prefix is invalidated
AT_ONCE: Final = 1000
_RANGES: Final = -1  # the pseudo-group of prefix invalidations


class Scope(NamedTuple):
    """The keys to invalidate under a prefix. If `keys` is None, the whole prefix is invalidated."""

    prefix: bytes
    keys: frozenset[bytes] | None = None

    def covers(self, key: bytes) -> bool:
        return key.startswith(self.prefix) if self.keys is None else key in self.keys

    def __str__(self) -> str:
        if self.keys is None:
            return f"the keys at {logged_cache_key(self.prefix)}"  # a pattern makes a prefix of part of a key
        if len(self.keys) == 1:
            return logged_key(min(self.keys), self.prefix)
        return f"{len(self.keys)} keys at {self.prefix!r}"


_Batch = dict[bytes, int]
"""Maps keys or prefixes to the number of their invalidation. Only the latest one ends the bypass."""


class Invalidations:
    """The pending invalidations of one client, which are retried until the cluster confirms them."""

    def __init__(self, client: Client, shards: Shards) -> None:
        self._longest_bound_ms = 0
        self._client, self._shards = client, shards
        self._numbers = itertools.count()
        self._keys: _Batch = {}
        self._ranges: _Batch = {}
        self._unsettled: Counter[bytes] = Counter()  # keys with writes that may still land; see `after`
        self._queues: dict[int, _Batch] = {}  # the invalidations to retry, by group
        self._written_ms: OrderedDict[bytes, float] = OrderedDict()  # b"" stands for every key

    def covers(self, key: bytes) -> bool:
        """Returns whether the cluster may still hold a value that this client has invalidated."""
        if key in self._unsettled or key in self._keys:
            return True
        return bool(self._ranges and key.startswith(tuple(self._ranges)))

    def is_pending(self, scope: Scope) -> bool:
        """Returns whether an invalidation of the scope is still unconfirmed. Any thread may call this."""
        return scope.prefix in self._ranges if scope.keys is None else any(map(self.covers, scope.keys))

    def is_repeated(self, key: bytes) -> bool:
        """Returns whether a failed invalidation in the key's shard, or of a range, is being retried."""
        return self._shards.group_of(key) in self._queues or _RANGES in self._queues

    def record_bound(self, bound_ms: int | None) -> None:
        """Records a cache's staleness bound, so that the client remembers its own writes for that long."""
        if bound_ms and bound_ms > self._longest_bound_ms:
            self._longest_bound_ms = bound_ms

    def bound_of(self, key: bytes, bound_ms: int) -> int | None:
        """Returns the staleness bound to use when reading a key.

        Returns None, for a linearizable read, if a replica may still lack this client's own write.
        """
        own = self._written_ms
        if not own or key.startswith(self._client._near_prefixes):  # a near cache tracks its own writes
            return bound_ms
        latest_ms = max(own.get(key, -bound_ms), own.get(b"", -bound_ms))
        return None if self._client._backend.clock_ms() < latest_ms + bound_ms else bound_ms

    def written(self, key: bytes) -> None:
        """Records that the cluster has confirmed a write to the key."""
        if self._longest_bound_ms:
            own, now_ms = self._written_ms, self._client._backend.clock_ms()
            while own and next(iter(own.values())) + self._longest_bound_ms <= now_ms:
                own.popitem(last=False)
            own[key] = now_ms
            own.move_to_end(key)

    # ---- for callers ----

    def invalidate(self, scope: Scope, limit_s: float, wait_policy: WaitPolicy) -> asyncio.Future[int]:
        """Starts deleting keys, and returns a future for how many are known to have existed.

        Cancelling the future does not stop the deletes. Failed deletes are retried, and with `INSIST` they
        also raise InvalidationError.
        """
        tasks = [
            self._start(self._delete_part(group, batch, scope, limit_s, wait_policy), scope)
            for group, batch in self._keep(scope).items()
        ]

        async def all_parts() -> int:
            return sum(await asyncio.gather(*tasks))

        result = asyncio.shield(tasks[0] if len(tasks) == 1 else self._shards.start(all_parts()))
        result.add_done_callback(lambda _: result.cancelled() or result.exception())  # its caller may be gone
        return result

    def after(self, earlier: asyncio.Future[Any] | None, scope: Scope) -> None:
        """Makes reads bypass the scope's keys now, and deletes the keys once the task `earlier` ends.

        Until then, that task may still write them.

        Another invalidation of them that is confirmed meanwhile does not end the bypass.
        """
        keys = scope.keys or ()
        self._unsettled.update(keys)

        async def follow() -> None:
            try:
                if earlier is not None:
                    await asyncio.wait([earlier])
                for group, batch in self._keep(scope).items():
                    self._repeat(group, batch)
            finally:
                for key in keys:
                    self._unsettled[key] -= 1
                    if not self._unsettled[key]:
                        del self._unsettled[key]

        self._start(follow(), scope)

    # ---- deleting ----

    def _keep(self, scope: Scope) -> dict[int, _Batch]:
        """Records the scope as pending invalidation, and returns its keys or prefix by shard group."""
        number = next(self._numbers)
        if scope.keys is not None and self._queues and len(self._keys) >= KEPT_MAX:
            if scope.prefix not in self._ranges:
                log.warning(
                    "%d invalidations wait, so all keys at %r will be dropped", KEPT_MAX, scope.prefix
                )
        elif scope.keys is not None:
            parts: dict[int, _Batch] = defaultdict(dict)
            for key in scope.keys:
                self._keys[key] = parts[self._shards.group_of(key)][key] = number
            return parts
        self._ranges[scope.prefix] = number
        return {_RANGES: {scope.prefix: number}}

    def _start(self, work: Coroutine[Any, Any, Any], what: object) -> asyncio.Task[Any]:
        task = self._shards.start(work)
        self._client._home.finish_before_close(task, f"{what} may still be cached")
        return task

    async def _delete_part(
        self, group: int, batch: _Batch, scope: Scope, limit_s: float, wait_policy: WaitPolicy
    ) -> int:
        shards, key, is_range = self._shards, next(iter(batch)), group == _RANGES
        must_confirm = wait_policy is WaitPolicy.INSIST
        if not (must_confirm or shards.may_wait(key, limit_s, wait_policy, is_write=True)):
            self._repeat(group, batch)
            return 0
        attempt = self._start(self._first_attempt(group, batch), scope)
        error = None
        if await shards.wait(
            key, attempt, limit_s, is_write=True, is_range=is_range, wait_policy=wait_policy
        ):
            error = attempt.exception()
            if not (isinstance(error, HoldfastError) and is_outage(error)):
                return int(attempt.result())
        if must_confirm:
            why = error or "the cluster does not answer"
            message = f"{scope} may still be cached ({why}); this client retries the invalidation"
            raise InvalidationError(message) from error
        return 0

    async def _first_attempt(self, group: int, batch: _Batch) -> int:
        existed = 0
        try:
            while batch:
                existed += await self._delete_some(group, batch, AT_ONCE, self._client.timeout_s)
        except HoldfastError as error:
            if is_outage(error):
                self._repeat(group, batch)
            else:
                self._release(group, batch.items())
            raise
        return existed

    async def _delete_some(self, group: int, batch: _Batch, most: int, timeout_s: float) -> int:
        """Deletes up to `most` keys or prefixes of the batch, and returns how many existed.

        It removes the deleted ones from the batch, and raises the first error if any delete failed.
        """
        client, some = self._client, list(itertools.islice(batch.items(), most))
        deletes = [
            client.delete_range(prefix=name) if group == _RANGES else client.delete(name, timeout_s=timeout_s)
            for name, _ in some
        ]
        results = await asyncio.gather(*deletes, return_exceptions=True)
        for (name, number), result in zip(some, results, strict=True):
            if not isinstance(result, BaseException):
                self.written(b"" if group == _RANGES else name)
                self._release(group, [(name, number)])
                if batch[name] == number:
                    del batch[name]
        for result in results:
            if isinstance(result, BaseException):
                raise result
        return sum(map(bool, results))

    def _release(self, group: int, entries: Iterable[tuple[bytes, int]]) -> None:
        kept = self._ranges if group == _RANGES else self._keys
        for name, number in entries:
            if kept.get(name) == number:
                del kept[name]

    def _repeat(self, group: int, batch: _Batch) -> None:
        if group not in self._queues:
            self._queues[group] = {}
            task = self._shards.start_background(self._drain_queue(group))
            self._client._home.finish_before_close(task, "keys whose invalidation failed may still be cached")
        queue = self._queues[group]
        for name, number in batch.items():
            queue[name] = max(number, queue.get(name, 0))

    async def _drain_queue(self, group: int) -> None:
        try:
            await self._delete_all(group, self._queues[group])
        finally:
            self._release(group, self._queues.pop(group).items())  # some are left if the loop or client ends

    async def _delete_all(self, group: int, queue: _Batch) -> None:
        most, has_warned = 1, False
        while queue:
            try:
                await self._delete_some(group, queue, most, PROBE_S)
            except ClientUnusableError:
                raise
            except HoldfastError as error:
                is_brief = is_outage(error) and error.reason is not Reason.READ_ONLY
                if not (is_brief or has_warned):
                    log.warning("an invalidation is refused (%s); it is retried until it succeeds", error)
                    has_warned = True
                # Probe with one key until the shard is back. Rotate the keys, because one may always be
                # refused.
                first, most = next(iter(queue)), 1
                queue[first] = queue.pop(first)
                await asyncio.sleep(PAUSE_S if is_brief else PROBE_S)
            else:
                most = AT_ONCE
