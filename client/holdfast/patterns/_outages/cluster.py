"""Gives caches outage-tolerant access to the cluster.

No operation waits long for the cluster, and a failed write leaves no old value behind.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from holdfast._shared.retry import MIRROR, is_rate_limited
from holdfast._shared.system import elapsed_ms
from holdfast.client import Client
from holdfast.errors import ConditionFailedError, HoldfastError, Reason, SomeFailedError
from holdfast.patterns._outages.invalidations import Invalidations, Scope
from holdfast.patterns._outages.shards import PAUSE_S, Shards, WaitPolicy, is_outage, log, logged_cache_key
from holdfast.types import Level, Reading

WARN_EVERY_MS: Final = 60_000


def _names_limit(error: HoldfastError) -> bool:
    return error.reason is Reason.OUT_OF_SPACE or is_rate_limited(error)


def if_current(reading: Reading | None) -> Reading | None:
    """Returns the reading, or None if its age is unknown.

    Such a reading comes from a former primary, which invalidations no longer reach.
    """
    return None if reading is None or reading.served.level is Level.ANY else reading


class Cluster:
    """Outage-tolerant access to the cluster through one client. Its coroutines run on the client's loop.

    In all methods, `limit_s` is how long a shard may stay silent, and a result of None means that the key is
    unavailable. They raise only errors that the application has caused.
    """

    def __init__(self, client: Client) -> None:
        self.client = client
        self.shards = Shards(client)
        self.invalidations = Invalidations(client, self.shards)
        self._warn_at_ms = 0.0

    @staticmethod
    def of(client: Client) -> Cluster:
        """Returns the client's `Cluster`, creating it on first use. Any thread may call this."""
        known = vars(client)
        cluster: Cluster = known.get("_cluster") or known.setdefault("_cluster", Cluster(client))
        return cluster

    async def settled(self) -> None:
        """Waits for background writes and then for outages to end, each for up to the client's timeout."""
        await self.client._home.finish(self.client.timeout_s)
        await self.shards.recovered()

    # ---- reading ----

    def from_memory(self, key: bytes, bound_ms: int | None) -> Reading | None:
        """Returns the key's reading from the near cache, or None on a miss. Any thread may call this."""
        hit = self.client._near_hit
        return hit(key, bound_ms) if hit and bound_ms and not self.invalidations.covers(key) else None

    def read_options(self, key: bytes, bound_ms: int | None) -> dict[str, Any] | None:
        """Returns the arguments for `get`, or None if the key is bypassed. Any thread may call this."""
        if self.invalidations.covers(key) or self.shards.is_down(key):
            return None
        if bound_ms and self.invalidations.bound_of(key, bound_ms):
            return {"bound_ms": bound_ms, "or_linearizable": True}
        return {"level": Level.LINEARIZABLE}

    def first_try_s(self, limit_s: float) -> float:
        """Returns the timeout for the first attempt of a read.

        That attempt cannot tell a silent shard from a busy process, but `read_again` can.
        """
        return self.shards.limit_s(limit_s) / 2

    async def read_many(
        self, keys: Sequence[bytes], bound_ms: int | None, limit_s: float
    ) -> list[Reading | None]:
        readings: dict[bytes, Any] = {key: self.from_memory(key, bound_ms) for key in keys}
        to_read = {
            key: options
            for key in keys
            if readings[key] is None and (options := self.read_options(key, bound_ms))
        }
        if to_read:
            options = min(to_read.values(), key=len)  # linearizable, if one of them must be
            began_ms = elapsed_ms()
            outcomes: Sequence[Any]
            try:
                outcomes = await self.client.get_many(to_read, timeout_s=self.first_try_s(limit_s), **options)
            except SomeFailedError as some:
                outcomes = some.outcomes
            readings.update(zip(to_read, outcomes, strict=True))
            failed = {key: each for key, each in readings.items() if isinstance(each, HoldfastError)}
            again = [self.read_again(key, options, began_ms, limit_s, each) for key, each in failed.items()]
            readings.update(zip(failed, await asyncio.gather(*again), strict=True))
        return [if_current(readings[key]) for key in keys]

    async def read_again(
        self, key: bytes, options: dict[str, Any], began_ms: float, limit_s: float, error: HoldfastError
    ) -> Reading | None:
        """Retries a failed read if its shard may only be slow, and otherwise marks the shard as down.

        Returns None if the key is unavailable. An error that is not an outage is raised.
        """
        if not is_outage(error):
            raise error
        if error.reason is Reason.READ_ONLY:  # an old primary, which refuses at once
            return None
        shards, first_try_s = self.shards, self.first_try_s(limit_s)
        spent_s, silent_s = (elapsed_ms() - began_ms) / 1000, shards.silent_s(key)
        if error.field == MIRROR:  # the shard answers, but is too far behind its primary
            shards.mark_down(key, error, options)
            return None
        was_slow = spent_s >= first_try_s or error.reason is Reason.BUSY
        if (was_slow or silent_s < shards.limit_s(limit_s)) and not shards.is_down(key):
            task = shards.start(self.client.get(key, **options))
            if not await shards.wait(key, task, limit_s, silent_s=min(spent_s, silent_s, first_try_s)):
                return None
            try:
                return if_current(task.result())
            except HoldfastError as second:
                if not is_outage(second):
                    raise
                if is_rate_limited(second):  # The shard is up, so only this caller goes without it.
                    self._warn_of_limit("a read bypasses the cache because of a limit", second)
                    return None
        self.shards.mark_down(key, error)
        return None

    # ---- writing ----

    async def write[T](
        self,
        prefix: bytes,
        key: bytes,
        operation: Callable[[], Coroutine[Any, Any, T]],
        limit_s: float,
        *,
        wait_policy: WaitPolicy = WaitPolicy.NONE,
    ) -> T | None:
        """Runs an operation that replaces a key's value, and invalidates the key if it fails or is late.

        `prefix` is the prefix of the key's cache. ConditionFailedError propagates to the caller.
        """
        shards, task, has_settled = self.shards, None, False
        try:
            if not await self._may_write(key, limit_s, wait_policy):
                return None
            task = shards.start(operation())
            if not await shards.wait(key, task, limit_s, is_write=True, wait_policy=wait_policy):
                return None
            result = task.result()
        except HoldfastError as error:
            if isinstance(error, ConditionFailedError) or not is_outage(error):
                has_settled = True
                raise
            self._not_written(key, error)
            return None
        else:
            has_settled = True
            self.invalidations.written(key)
            return result
        finally:
            if not has_settled:
                self.invalidations.after(task, Scope(prefix, frozenset([key])))

    async def attempt[T](
        self,
        key: bytes,
        operation: Callable[[], Coroutine[Any, Any, T]],
        limit_s: float,
        *,
        wait_policy: WaitPolicy = WaitPolicy.NONE,
        raises_limits: bool = False,
    ) -> T | None:
        """Runs a write for a lock or counter. Unlike `write`, it invalidates nothing and may apply late.

        With `raises_limits`, it also raises if the namespace is full or over its rate limit.
        """
        shards = self.shards
        if not await self._may_write(key, limit_s, wait_policy):
            return None
        task = shards.start(operation())
        task.add_done_callback(lambda _: self.invalidations.written(key))
        has_ended = await shards.wait(key, task, limit_s, is_write=True, wait_policy=wait_policy)
        try:
            return task.result() if has_ended else None
        except HoldfastError as error:
            if not is_outage(error) or (raises_limits and _names_limit(error)):
                raise
            self._not_written(key, error)
            return None

    def _not_written(self, key: bytes, error: HoldfastError) -> None:
        """Logs a failed cache write, with a warning if a namespace limit caused it.

        Unlike an outage, a limit produces no other warning.
        """
        log.info("%s is not cached: %s", logged_cache_key(key), error)
        if _names_limit(error):
            self._warn_of_limit("the cache refuses writes", error)

    def _warn_of_limit(self, effect: str, refusal: HoldfastError) -> None:
        if elapsed_ms() >= self._warn_at_ms:
            self._warn_at_ms = elapsed_ms() + WARN_EVERY_MS
            log.warning("%s: %s", effect, refusal)

    async def _may_write(self, key: bytes, limit_s: float, wait_policy: WaitPolicy) -> bool:
        """Returns whether a write may be sent, after waiting for any pending invalidation of the key.

        Such an invalidation would undo the write. The result is False if it stays pending or the shard stays
        down.
        """
        began_ms = elapsed_ms()
        while self.shards.may_wait(key, limit_s, wait_policy, is_write=True):
            if not self.invalidations.covers(key):
                return True
            # No election helps if a shard that is up refuses the invalidation, as that of a mirror does.
            is_refused = self.invalidations.is_repeated(key) and not self.shards.is_down(key)
            is_patient = wait_policy is WaitPolicy.INSIST or (
                wait_policy is WaitPolicy.ELECTION and not is_refused
            )
            if elapsed_ms() - began_ms > 1000 * (self.client.timeout_s if is_patient else limit_s):
                break
            await asyncio.sleep(PAUSE_S / 10)
        return False

    def later(self, delay_s: float, scope: Scope) -> None:
        """Makes reads bypass the scope's keys now, and invalidates the keys after `delay_s`."""
        self.invalidations.after(self.shards.start_background(asyncio.sleep(delay_s)), scope)
