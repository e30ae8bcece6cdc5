"""What one fault may use: the cluster, its clients, random choices, a time limit, and a list of proofs."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

from holdfast_chaos.cluster.cluster import Cluster

UNPROVEN_S: Final = 30.0
"""The extra time that a fault gets if it has had no effect yet, which would make the run void."""


class ServedDamageError(Exception):
    """A node served data from a damaged disk."""


class CrashableClient(Protocol):
    """A client that can crash at any moment."""

    async def crash(self) -> bool:
        """Crashes the client and replaces it. Returns True if an operation was in flight."""
        ...


class FaultContext:
    """The resources and state of one active fault.

    Attributes:
        cluster: The cluster under test.
        rng: A generator that only this fault uses, so that a schedule can be repeated.
        clients: The clients of the workload.
        proofs: Descriptions of the effects that the fault has had.
    """

    def __init__(
        self,
        cluster: Cluster,
        rng: random.Random,
        clients: list[CrashableClient],
        seconds: float,
        report: Callable[[str], None],
        note: Callable[[str, Any], object] = lambda _name, _value: None,
    ) -> None:
        """Starts the clock of a fault that is planned to last `seconds`.

        `report` is called with each proof, and `note` writes a note for the checkers.
        """
        self.cluster = cluster
        self.rng = rng
        self.clients = clients
        self.proofs: list[str] = []
        self.note = note
        self._report = report
        self._end = self._now() + seconds

    def prove(self, text: str) -> None:
        """Records a proof that the fault had an effect."""
        self.proofs.append(text)
        self._report(text)

    @property
    def remaining_s(self) -> float:
        """The seconds left until the fault's planned end."""
        return max(0.0, self._end - self._now())

    @property
    def should_continue(self) -> bool:
        """Whether the fault has time left, which includes `UNPROVEN_S` extra while it has no proof."""
        return self.remaining_s > 0 or (not self.proofs and self._now() < self._end + UNPROVEN_S)

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

    async def wait_until_end(self) -> None:
        """Sleeps until the fault's planned end."""
        await asyncio.sleep(self.remaining_s)

    def healthy(self) -> list[int]:
        """Returns the numbers of the nodes that are running and not paused."""
        nodes = self.cluster.nodes.values()
        return [node.number for node in nodes if node.is_running and not node.is_paused]

    def pick_healthy(self, count: int) -> list[int]:
        """Returns the numbers of up to `count` random healthy nodes."""
        healthy = self.healthy()
        return sorted(self.rng.sample(healthy, min(count, len(healthy))))

    @property
    def majority(self) -> int:
        """The size of a majority of all nodes."""
        return len(self.cluster.nodes) // 2 + 1

    async def leader(self) -> int:
        """Returns the number of the node that leads the most shards."""
        return await self.cluster.most_leading()

    async def follower(self) -> int:
        """Picks a healthy node other than the one that leads the most shards, if there is one."""
        leader = await self.leader()
        return self.rng.choice([number for number in self.healthy() if number != leader] or [leader])


Nemesis = Callable[[FaultContext], Awaitable[None]]
"""A function that injects a fault, proves its effect, waits for its end, and heals it.

It heals the fault even if it is cancelled.
"""
