"""Exact rate limits: a replicated counter for each key and window."""

from __future__ import annotations

from typing import NamedTuple

from holdfast._shared.protocol.arguments import INT64_MAX
from holdfast.client import Client
from holdfast.errors import ConditionFailedError
from holdfast.patterns._arguments import Key, Seconds, checked_client, count, duration_ms, full_key, name_of
from holdfast.patterns._leases import check_never_evicts
from holdfast.types import Level


class Decision(NamedTuple):
    """True if the request is allowed; `retry_after_s` is then 0. `remaining` is for this window."""

    allowed: bool
    remaining: int
    retry_after_s: float

    def __bool__(self) -> bool:
        return self.allowed


class RateLimit:
    """Allows `limit` requests in `per` seconds for each key, over all processes, also when nodes fail.

    A window begins with the first request after the previous one has ended. The namespace must never evict.
    """

    def __init__(self, client: Client, *, prefix: str | bytes, limit: int, per: Seconds) -> None:
        self._client = checked_client(client, "RateLimit")
        self._prefix = name_of(prefix, "prefix")
        self._limit = count(limit, "limit", INT64_MAX)
        self._per_ms = duration_ms(per, "per")

    async def take(self, key: Key = "", cost: int = 1) -> Decision:
        """Counts a request if the limit allows it. Raises HoldfastError if the cluster cannot decide."""
        name, cost = full_key(self._prefix, key), count(cost, "cost", self._limit)
        await check_never_evicts(self._client)
        try:
            used = await self._client.increment(name, cost, maximum=self._limit, ttl_ms=self._per_ms)
        except ConditionFailedError:
            found = await self._client.get(name, level=Level.LINEARIZABLE)
            return Decision(False, max(0, self._limit - int(found.value or 0)), max(1, found.ttl_ms) / 1000)
        return Decision(True, self._limit - used.value, 0.0)
