"""Generates one process's load with concurrent callers on one client, and counts it per second.

loops.py decides when an operation starts.

Invariant: a failed operation is counted and never ends the load.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from holdfast.client import Client
from holdfast.errors import HoldfastError
from holdfast.types import Level

from holdfast_cli.tools.bench.counts import Counts, Failure
from holdfast_cli.tools.bench.loops import Loops, clock
from holdfast_cli.tools.bench.plan import DELETE, GET, INCREMENT, PUT, Plan

FILL_CALLERS: Final = 256
SECOND_S: Final = 1.0


class Generator:
    """Generates the load of one benchmark process.

    `report` receives the counts of each second; the last one may be shorter.
    """

    def __init__(self, client: Client, plan: Plan, report: Callable[[Counts], None]) -> None:
        self._client = client
        self._plan = plan
        self._report_counts = report
        rng = random.Random(plan.own_seed())
        self._value = rng.randbytes(plan.value_bytes)
        self._operations = plan.operations(rng)
        self._actions = self._make_actions()
        self._counts = Counts()
        self._reported_at = 0.0
        self._loops = Loops(
            self._operate,
            callers=plan.callers,
            seconds=plan.seconds,
            rate=plan.rate,
            total=plan.total,
            warmup_s=plan.warmup_s,
            phase=plan.share / plan.shares,
        )
        self._is_stopped = False

    def stop(self) -> None:
        """Stops starting operations. Operations in flight are still counted."""
        self._is_stopped = True
        self._loops.stop()

    async def fill(self, report: Callable[[int], None]) -> None:
        """Writes this process's share of the benchmark keys, and reports progress every second.

        Raises HoldfastError if a write fails.
        """
        keys = self._plan.to_fill()
        written, reported_at = 0, clock()

        async def write() -> None:
            nonlocal written, reported_at
            for key in keys:
                if self._is_stopped:
                    return
                await self._actions[PUT](key)
                written += 1
                if (now := clock()) - reported_at >= SECOND_S:
                    reported_at = now
                    report(written)

        writers = [asyncio.ensure_future(write()) for _ in range(FILL_CALLERS)]
        try:
            await asyncio.gather(*writers)
        finally:
            for writer in writers:
                writer.cancel()
            await asyncio.gather(*writers, return_exceptions=True)

    async def run(self) -> None:
        """Runs the warm-up and then the measured load, until all operations have completed."""
        start = clock()
        self._reported_at = start + self._plan.warmup_s
        reporting = asyncio.ensure_future(self._report_seconds())
        try:
            not_begun = await self._loops.run(start)
        finally:
            reporting.cancel()
        self._counts.not_begun = not_begun
        self._report()

    # ---- operations ----

    async def _operate(self, counts_from: float, is_counted: bool) -> None:
        kind, key = next(self._operations)
        try:
            result = await self._actions[kind](key)
        except HoldfastError as error:
            if is_counted:
                outcome = "done" if error.outcome is None else error.outcome.name.lower()
                self._counts.failed[Failure(kind, error.reason.name, outcome)] += 1
            return
        if is_counted:
            counts = self._counts
            counts.latencies[kind].add(int((clock() - counts_from) * 1e6))
            if kind == GET:
                served = result.served
                counts.served[served.node, int(served.level)] += 1
                counts.found += result.revision != 0

    def _make_actions(self) -> dict[str, Callable[[bytes], Awaitable[Any]]]:
        client, plan = self._client, self._plan
        get = client.get
        if plan.level is not None or plan.bound_ms is not None:
            get = partial(
                client.get,
                level=None if plan.level is None else Level[plan.level],
                bound_ms=plan.bound_ms,
                or_linearizable=plan.or_linearizable,
            )
        return {
            PUT: partial(client.put, value=self._value, ttl_ms=plan.ttl_ms),
            GET: get,
            DELETE: client.delete,
            INCREMENT: partial(client.increment, ttl_ms=plan.ttl_ms),
        }

    # ---- reporting ----

    async def _report_seconds(self) -> None:
        while True:
            await asyncio.sleep(self._reported_at + SECOND_S - clock())
            self._report()

    def _report(self) -> None:
        now = clock()
        if now <= self._reported_at:  # stopped during the warm-up
            return
        counts, self._counts = self._counts, Counts()
        counts.seconds, self._reported_at = now - self._reported_at, now
        self._report_counts(counts)
