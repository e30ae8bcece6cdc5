"""Additional users for the `ttl` workload, which follow keys until they expire and hold locks.

Reads are aimed at the two moments that `checkers/ttl.py` judges, so few operations prove much. The first part
of the key space is quiet, with one key at a time: steady writes would correct a replica's wrong idea of the
time before it can do harm. `checkers/services/locks.py` describes the notes of locks.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from contextlib import suppress
from typing import Final

import holdfast
from holdfast.patterns import Lease, Lock, PatternError

from holdfast_chaos.checkers.services import locks
from holdfast_chaos.checkers.ttl import LATE_MS
from holdfast_chaos.plan.generator import Generator, Request
from holdfast_chaos.plan.keyspace import PARTS, PREFIXES, QUIET_PART, named
from holdfast_chaos.plan.workload_generators import TTLS_MS
from holdfast_chaos.workloads.client import AGAIN_S, WorkloadClient
from holdfast_chaos.workloads.recorder import Recorder

PREFIX: Final = PREFIXES["ttl"]
BUSY_PARTS: Final = [part for part in range(PARTS) if part != QUIET_PART]
FOLLOWED: Final = [QUIET_PART, *BUSY_PARTS * 3]
"""The part of the key space for each of the keys that are followed concurrently."""
QUIET_TTLS_MS: Final = (1000, 2000, 3000)
LASTING: Final = 300
"""The number of non-expiring keys that sort after the quiet keys.

They make up most of the shard, so a split in the middle separates the quiet keys from the rest.
"""
FIRST_PROCESS: Final = 1_000_000
TOUCHED, NOT_RENEWED = 0.3, 0.4
"""The shares of keys that get a touch at their deadline, and of holds whose renewals are lost."""
POLL_INTERVAL_S: Final = 0.02


class TimedUsers:
    """Two clients that probe keys around their expiry time and compete for locks."""

    def __init__(self, endpoints: str, recorder: Recorder, rng: random.Random) -> None:
        self._recorder, self._rng = recorder, rng
        self._numbers = numbers = itertools.count(FIRST_PROCESS)
        self._requests = Generator(rng, 2, 1)
        self._calls: set[asyncio.Task[bool]] = set()
        self._clients = self._writer, self._reader = [
            WorkloadClient(
                next(numbers),
                endpoints,
                recorder,
                self._requests,
                groups_are_fixed=False,
                fresh_number=numbers.__next__,
                in_flight=len(FOLLOWED),
            )
            for _ in range(2)
        ]

    async def run(self) -> None:
        """Probes expiring keys and competes for locks until the task is cancelled."""
        try:
            await self._open()
            async with asyncio.TaskGroup() as tasks:
                for task_index, part in enumerate(FOLLOWED):
                    tasks.create_task(self._follow_keys(task_index, part))
                for client, part in itertools.product(self._clients, BUSY_PARTS):
                    tasks.create_task(self._contend(client, f"{PREFIX}{part}.lock"))
        finally:
            await asyncio.gather(*self._calls)
            await asyncio.gather(*(client.close() for client in self._clients))

    async def _open(self) -> None:
        lasting = {f"{PREFIX}{QUIET_PART}.lasting.{number}": "" for number in range(LASTING)}
        for step in (self._writer.open, self._reader.open, lambda: self._writer.client.put_many(lasting)):
            while True:  # the first fault may have begun
                with suppress(holdfast.HoldfastError):
                    await step()
                    break
                await asyncio.sleep(AGAIN_S)

    # ---- keys ----

    async def _follow_keys(self, task_index: int, part: int) -> None:
        is_quiet = part == QUIET_PART
        while True:
            await asyncio.sleep(self._rng.uniform(0, 1.0 if is_quiet else 0.2))
            key = named(PREFIX, part, next(self._numbers))
            await self._follow(task_index, key, QUIET_TTLS_MS if is_quiet else TTLS_MS)

    async def _follow(self, task_index: int, key: str, ttls_ms: tuple[int, ...]) -> None:
        rng = self._rng
        write = Request("put", key, self._requests.value(self._writer.slot), ttl_ms=rng.choice(ttls_ms))
        end_s, gone_s = await self._write(task_index, write, 0.0)
        while True:
            for before_s in (rng.uniform(0.05, 0.3), rng.uniform(0.002, 0.05)):
                await self._read(task_index, key, end_s - before_s)
            if rng.random() >= TOUCHED:
                break
            # A read must not miss the key at its deadline if a touch that is under way then saves it.
            touch = Request("touch", key, ttl_ms=rng.choice(ttls_ms))
            (end_s, gone_s), _ = await asyncio.gather(
                self._write(task_index, touch, end_s + rng.uniform(-0.02, 0.02)),
                self._read(task_index, key, end_s + rng.uniform(0, 0.04)),
            )
        await self._read(task_index, key, gone_s + 0.002)  # a timer can be a millisecond early

    async def _write(self, task_index: int, write: Request, at_s: float) -> tuple[float, float]:
        """Sends a write at `at_s`, and returns the earliest and latest time that the key may expire."""
        await asyncio.sleep(at_s - self._recorder.now_s)
        sent_s, ttl_s = self._recorder.now_s, (write.ttl_ms or 0) / 1000
        await self._call(self._writer, write, task_index)
        return sent_s + ttl_s, self._recorder.now_s + ttl_s + LATE_MS / 1000

    async def _read(self, task_index: int, key: str, at_s: float) -> None:
        await asyncio.sleep(at_s - self._recorder.now_s)
        await self._call(self._reader, self._requests.current_read(key), task_index)

    async def _call(self, client: WorkloadClient, request: Request, task_index: int) -> None:
        """Executes a request, shielded so that the end of the run does not make it a failed call."""
        self._calls.add(call := asyncio.create_task(client.execute(request, task_index)))
        call.add_done_callback(self._calls.discard)
        await asyncio.shield(call)

    # ---- locks ----

    async def _contend(self, client: WorkloadClient, name: str) -> None:
        lock = Lock(client.client, name, ttl=locks.TTL_MS / 1000)
        while True:
            await asyncio.sleep(self._rng.uniform(0.1, 0.3))  # the other one gets its turn
            with suppress(PatternError, holdfast.HoldfastError):
                async with lock.hold() as lease:
                    await self._hold(client.slot, name, lease)

    async def _hold(self, client: int, name: str, lease: Lease) -> None:
        """Holds a lease for a random time, and records the period in which it was certainly held.

        Each timestamp is taken before `is_held` is checked, so the recorded period is never too long.
        """
        from_ns = now_ns = self._recorder.now_ns()
        until_ns, seconds = None, self._rng.uniform(0.1, 2.0)
        if self._rng.random() < NOT_RENEWED:  # as if only this holder were cut off
            lease._renew = asyncio.Future  # type: ignore[assignment]
            seconds += locks.TTL_MS / 1000
        try:
            while lease.is_held and now_ns < from_ns + seconds * 1e9:
                until_ns = now_ns
                await asyncio.sleep(POLL_INTERVAL_S)
                now_ns = self._recorder.now_ns()
        finally:
            if until_ns is not None:
                hold = {"client": client, "token": lease.token, "from_ns": from_ns, "until_ns": until_ns}
                self._recorder.note(locks.HELD, hold | {"lost": not lease.is_held}, key=name)
