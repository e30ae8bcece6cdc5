"""Writes at a steady rate through one SDK client, and checks the promises for every write.

Every write uses a new key, and every tenth one increments a counter. So the check finds lost writes, effects
of refused writes, and writes that were applied twice. Open loop: the rate does not slow down
with the cluster. No check depends on the timing of the writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import NamedTuple

import holdfast
from holdfast._shared import system
from holdfast.errors import HoldfastError
from holdfast.types import Outcome

PER_SECOND = 500
TICK_S = 0.004
COUNTER = "counter"


class Write(NamedTuple):
    """One write as its caller saw it, with monotonic times. outcome None: it was acknowledged."""

    key: str
    began: float
    ended: float
    outcome: Outcome | None
    error: HoldfastError | None = None


class SteadyWrites:
    """Run it with `under_way`, then call `missing` or `wrong`."""

    def __init__(self, client: holdfast.Client, prefix: str = "w/") -> None:
        self.writes: list[Write] = []
        self.added: list[Write] = []
        self._client = client
        self._prefix = prefix
        self._next = 0
        self._open: set[asyncio.Task[None]] = set()
        self._acknowledged = asyncio.Condition()

    async def run(self, per_second: int = PER_SECOND) -> None:
        """Writes until cancelled."""
        began = asyncio.get_running_loop().time()
        issued = 0
        while True:
            due = int((asyncio.get_running_loop().time() - began) * per_second)
            for _ in range(
                min(due - issued, 200)
            ):  # no burst of thousands of writes after a stall of this process
                task = asyncio.create_task(self._one(self._next))
                self._next += 1
                self._open.add(task)
                task.add_done_callback(self._open.discard)
            issued = due
            await asyncio.sleep(TICK_S)

    async def drained(self) -> None:
        """Waits until every write has ended."""
        while self._open:
            awaited = set(self._open)
            await asyncio.gather(*awaited)
            self._open -= awaited  # if they had all ended, `gather` has not let their callbacks run

    async def _one(self, number: int) -> None:
        is_addition = number % 10 == 9
        key = self._prefix + (COUNTER if is_addition else str(number))
        record = self.added if is_addition else self.writes
        began = system.monotonic()
        outcome, error = None, None
        try:
            if is_addition:
                await self._client.increment(key)
            else:
                await self._client.put(key, key)
        except HoldfastError as exc:
            outcome, error = exc.outcome, exc
        record.append(Write(key, began, system.monotonic(), outcome, error))
        if outcome is None:
            async with self._acknowledged:
                self._acknowledged.notify_all()

    async def acknowledged_after(self, moment: float, within: float = 30.0, count: int = 1) -> float:
        """Waits until `count` writes that started after `moment` are acknowledged.

        Returns the time of the first.
        """
        seen: list[float] = []
        async with asyncio.timeout(within), self._acknowledged:
            while len(seen) < count:
                await self._acknowledged.wait()
                seen = sorted(w.ended for w in self.writes if w.began > moment and w.outcome is None)
        return seen[0]

    # ---- checking --------------------------------------------------------------------------------

    @property
    def all(self) -> list[Write]:
        return [*self.writes, *self.added]

    def unknown(self) -> list[Write]:
        return [write for write in self.all if write.outcome is Outcome.UNKNOWN]

    def refused(self) -> list[Write]:
        return [write for write in self.all if write.outcome is Outcome.REFUSED]

    def acknowledged(self) -> list[Write]:
        return [write for write in self.all if write.outcome is None]

    async def problems(self, client: holdfast.Client) -> list[str]:
        """Compares the cluster with the promises, by linearizable reads. Returns the broken ones."""
        # Not the counter: its value is checked below.
        held = {item.key.decode(): item.value.decode() async for item in client.scan(prefix=self._prefix)}
        counter = int(held.pop(self._prefix + COUNTER, "0"))
        found = []
        for write in self.writes:
            value = held.get(write.key)
            if write.outcome is None and value is None:
                found.append(f"{write.key} was acknowledged and is missing")
            if write.outcome is Outcome.REFUSED and value is not None:
                found.append(f"{write.key} was refused ({write.error}) and is there")
            if value not in (None, write.key):
                found.append(f"{write.key} has the value {value!r}")
        sure = sum(write.outcome is None for write in self.added)
        perhaps = sum(write.outcome is Outcome.UNKNOWN for write in self.added)
        if not sure <= counter <= sure + perhaps:
            found.append(f"{sure} additions acknowledged, {perhaps} unknown, and the counter is {counter}")
        return found


@asynccontextmanager
async def under_way(
    client: holdfast.Client, prefix: str = "w/", per_second: int = PER_SECOND
) -> AsyncIterator[SteadyWrites]:
    """Writes continue inside the block. After it, every write has its outcome."""
    writes = SteadyWrites(client, prefix)
    running = asyncio.create_task(writes.run(per_second))
    try:
        yield writes
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await writes.drained()
