"""Exact rate limits, with a replicated counter for each limit, key and window.

A counter's name consists of the prefix, the key and a digest of the limit. The digest comes last, so that
permissions and units apply to the name as they do to the prefix and key.
"""

from __future__ import annotations

import asyncio
import hashlib
import inspect
from collections.abc import Coroutine
from typing import Any, NamedTuple

from holdfast._shared.protocol.argument_types import wrong_type
from holdfast._shared.protocol.arguments import INT64_MAX
from holdfast.errors import HoldfastError, Reason, error
from holdfast.patterns._arguments import Key, Seconds, count, duration_ms, full_key, name_of
from holdfast.patterns._caching import caching
from holdfast.patterns._locks.awaited import must_be_awaited
from holdfast.patterns._locks.leases import check_never_evicts
from holdfast.patterns._outages.callers import AnyClient, caller_of, check_client, run_blocking
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.shards import CACHE_TIMEOUT_S, WaitPolicy, is_outage, log
from holdfast.types import Level, Outcome


class Decision(NamedTuple):
    """The result of `RateLimit.take`. It is truthy if the request is allowed.

    Attributes:
        allowed: Whether the request is allowed.
        remaining: How much of the limit is left in the current window.
        retry_after_s: The seconds to wait before retrying, or 0 if the request is allowed.
    """

    allowed: bool
    remaining: int
    retry_after_s: float

    def __bool__(self) -> bool:
        return self.allowed

    @property
    def failed_open(self) -> bool:
        """Whether the request is allowed only because the cluster could not decide."""
        return isinstance(self, _FailedOpen)


class _FailedOpen(Decision):
    """A decision that failed open. It is a subclass because a fourth field would break tuple unpacking."""

    __slots__ = ()


class _RateLimit:
    """The shared implementation of `RateLimit` and `BlockingRateLimit`."""

    _blocks = False

    def __init__(
        self,
        client: AnyClient,
        *,
        prefix: str | bytes,
        limit: int,
        per: Seconds,
        fail_open: bool = False,
        cache_timeout: Seconds = CACHE_TIMEOUT_S,
    ) -> None:
        check_client(client, blocks=self._blocks)
        if not isinstance(fail_open, bool):
            raise wrong_type("fail_open", "True or False", fail_open)
        self._client, self._fails_open = client, fail_open
        self._prefix = name_of(prefix, "prefix")
        self._limit = count(limit, "limit", INT64_MAX)
        self._per_ms = duration_ms(per, "per")
        self._timeout_s = duration_ms(cache_timeout, "cache_timeout") / 1000
        # The length of the prefix keeps "a/" with "b1" apart from "a/b" with "1".
        identity = b"%d %d %d" % (len(self._prefix), self._limit, self._per_ms)
        self._suffix = b"#" + hashlib.sha256(identity).hexdigest()[:16].encode()
        self._has_warned = False

    async def _take(self, key: Key, cost: int) -> Decision:
        name, cost = full_key(self._prefix, key) + self._suffix, count(cost, "cost", self._limit)
        try:
            caller = caller_of(self._client, blocks=self._blocks)
            decision = await caller.run(self._decide(caller.cluster, name, cost))
        except HoldfastError as exc:
            if not (self._fails_open and is_outage(exc)) or exc.reason is Reason.WRONG_TYPE:
                raise
            if not self._has_warned:
                log.warning("the rate limit at %r lets requests pass uncounted (%s)", self._prefix, exc)
            self._has_warned = True
            return _FailedOpen(True, self._limit - cost, 0.0)
        self._has_warned = False
        return decision

    async def _reset(self, key: Key) -> None:
        name, caller = (
            full_key(self._prefix, key) + self._suffix,
            caller_of(self._client, blocks=self._blocks),
        )
        cluster = caller.cluster
        await caller.call(lambda: self._answer(cluster, name, cluster.client.delete(name), insists=True))

    # ---- on the client's event loop ----

    async def _decide(self, cluster: Cluster, name: bytes, cost: int) -> Decision:
        client, insists = cluster.client, not self._fails_open

        async def increment() -> int:
            # The check continues if this call is cancelled, and the client remembers its result.
            await asyncio.shield(cluster.shards.start(check_never_evicts(client)))
            done = await caching(client).increment(name, cost, maximum=self._limit, ttl_ms=self._per_ms)
            return done.value

        try:
            used = await self._answer(cluster, name, increment(), insists=insists)
        except HoldfastError as exc:
            if exc.reason is not Reason.CONDITION_FAILED:  # even if an earlier attempt is in doubt
                raise
            return await self._refusal(cluster, name)
        return Decision(True, self._limit - used, 0.0)

    async def _refusal(self, cluster: Cluster, name: bytes) -> Decision:
        """Builds the decision for a refused request, assuming a full window if the counter is unreadable."""
        reading = cluster.client.get(name, level=Level.LINEARIZABLE)
        try:
            counter = await self._answer(cluster, name, reading, insists=not self._fails_open)
        except HoldfastError as exc:
            if not is_outage(exc):
                raise
            return Decision(False, 0, self._per_ms / 1000)
        used = int(counter.value or 0)
        return Decision(False, max(0, self._limit - used), max(1, counter.ttl_ms) / 1000)

    async def _answer[T](
        self, cluster: Cluster, name: bytes, work: Coroutine[Any, Any, T], *, insists: bool
    ) -> T:
        """Returns the result of `work`, or raises HoldfastError once the counter's shard counts as down.

        With `insists`, it keeps waiting while an election may bring the shard back.
        """
        shards = cluster.shards
        task = shards.start(work)
        try:
            wait_policy = WaitPolicy.INSIST if insists else WaitPolicy.NONE
            await shards.wait(name, task, self._timeout_s, is_write=True, wait_policy=wait_policy)
            if task.done() and not task.cancelled():
                return task.result()
            # For a shard that is known to be down nothing has waited, so nothing was sent.
            has_begun = inspect.getcoroutinestate(work) != inspect.CORO_CREATED
            raise error(
                Reason.STOPPED if task.cancelled() else Reason.NO_QUORUM,
                f"the cluster does not answer for the rate limit at {self._prefix!r}",
                outcome=Outcome.UNKNOWN if has_begun else Outcome.REFUSED,
            )
        finally:
            task.cancel()


class RateLimit(_RateLimit):
    """A fixed-window rate limit that is shared by all processes and stays exact when nodes fail.

    ```python
    logins = RateLimit(client, prefix="login/", limit=5, per=60)
    decision = await logins.take("anna")
    if not decision:
        print("retry in", decision.retry_after_s)
    ```

    Each key has its own window, which begins with the first request after the previous window has ended. Two
    limits share their counters only if `prefix`, `limit` and `per` are all the same.

    Args:
        client: A client of a namespace that never evicts, or a function that returns one for the current
            process.
        prefix: The prefix of the counters' keys in the cluster.
        limit: The number of requests allowed for each key in a window.
        per: The length of a window, in seconds or as a `timedelta`.
        fail_open: Allow requests while the cluster cannot decide; see `Decision.failed_open`.
        cache_timeout: How long a shard may stay unresponsive before it counts as down.
    """

    @must_be_awaited
    async def take(self, key: Key = "", cost: int = 1) -> Decision:
        """Counts a request if the limit allows it, and returns the decision.

        Args:
            key: Who or what is limited, such as a user id.
            cost: How much of the limit the request uses, from 1 to `limit`.

        Raises:
            HoldfastError: Without `fail_open`, the cluster could not decide, even after waiting for an
                election.
            NamespaceEvictsError: The namespace evicts keys.
        """
        return await self._take(key, cost)

    async def reset(self, key: Key = "") -> None:
        """Resets a key's count by ending its window.

        Raises `HoldfastError` in an outage, even with `fail_open`.
        """
        await self._reset(key)


class BlockingRateLimit(_RateLimit):
    """The blocking form of `RateLimit`, with the same arguments. Threads may share it."""

    _blocks = True

    def take(self, key: Key = "", cost: int = 1) -> Decision:
        """Counts a request if the limit allows it, and returns the decision. See `RateLimit.take`."""
        return run_blocking(self._take(key, cost))

    def reset(self, key: Key = "") -> None:
        """Resets a key's count by ending its window. See `RateLimit.reset`."""
        run_blocking(self._reset(key))
