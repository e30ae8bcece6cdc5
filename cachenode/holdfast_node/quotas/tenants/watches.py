"""Counts the watches that clients have opened on this node for one namespace, and applies its limit.

The placement leader tells a node how many the others have. The node then opens at most an equal share of the
remaining watches before it asks again. Nodes that open watches at the same time therefore exceed the limit by
at most one each, and one node alone can use all of it.

Invariant: a resuming watch may exceed the limit, because a split multiplies watches, and a node that has died
is still counted for a while. Anybody can claim to resume, so this has a bound too.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable
from typing import Final

from holdfast.errors import HoldfastError

from holdfast_node.quotas.tenants.rates import limit_refusal

COUNT_REFRESH_S: Final = 0.25
"""How long a watch waits for the count of the other nodes, and how long that count stays valid."""
RESUMED_FACTOR: Final = 2
"""Watches resume up to this multiple of the limit, for each shard of the namespace."""
RETRY_S: Final = 1.0


class Watches:
    """Enforces one namespace's limit on watches.

    Attributes:
        count: The number of watches on this node.
        limit: The limit for the whole cluster, or 0 if there is none.
    """

    def __init__(self, namespace: str, now: Callable[[], float], report_soon: Callable[[], None]) -> None:
        self.count = self.limit = 0
        self._namespace = namespace
        self._now = now
        self._report_soon = report_soon
        self._nodes = 1
        self._elsewhere = self._allowance = 0
        self._learned_at = -math.inf
        self._count_updated = asyncio.Event()

    def set_limit(self, limit: int, nodes: int) -> None:
        if limit != self.limit:
            self._learned_at = -math.inf
        self.limit, self._nodes = limit, nodes

    def learn(self, elsewhere: int) -> None:
        """Records the number of watches on the other nodes."""
        self._elsewhere, self._learned_at = elsewhere, self._now()
        self._allowance = math.ceil((self.limit - self.count - elsewhere) / self._nodes)
        self._count_updated.set()
        self._count_updated.clear()

    async def wait_for_count(self) -> None:
        """Waits until the other nodes' watch count is recent enough to admit or refuse a watch.

        Without the placement group, the last count is used.
        """
        while self.limit and not self._can_decide():
            self._report_soon()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(COUNT_REFRESH_S):
                    await self._count_updated.wait()
            if self._now() - self._learned_at >= COUNT_REFRESH_S:
                self.learn(self._elsewhere)

    def _can_decide(self) -> bool:
        is_full = self.count + self._elsewhere >= self.limit
        return self._now() - self._learned_at < COUNT_REFRESH_S and (is_full or self._allowance > 0)

    def refusal(self, resumes_in_shards: int) -> HoldfastError | None:
        """Returns a BUSY error if the limit allows no further watch, or else None.

        `resumes_in_shards` is the namespace's number of shards if the watch resumes, and otherwise 0.
        """
        if self.limit and self.count + self._elsewhere >= self.limit * max(
            1, RESUMED_FACTOR * resumes_in_shards
        ):
            return limit_refusal(self._namespace, "watches", f"{self.limit} watches", RETRY_S)
        return None

    def open(self) -> None:
        """Counts a newly opened watch against the namespace's limit on watches."""
        if self.limit:
            self._allowance -= 1
            self._report_soon()
        self.count += 1

    def close(self) -> None:
        """Removes a closed watch from the namespace's count of watches."""
        self.count -= 1
        if self.limit:
            self._report_soon()
