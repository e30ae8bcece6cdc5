"""Runs one seed of write-behind under shard changes and faults of workers, nodes and the database.

Each of the three has one fault at a time, so faults overlap, but the cluster keeps a majority. The next fault
of each waits until rows are stored again, so that it hits a job that works.
"""

from __future__ import annotations

import asyncio
import json
import random
import signal
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

import holdfast
from holdfast import HoldfastError
from holdfast._admin.jobs import Jobs
from sqlalchemy.exc import SQLAlchemyError

from examples.settings_service.postgres import Postgres
from holdfast_chaos.cluster.admin import CALL_ERRORS
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.holdfast_cli import CommandFailedError, checked_cli
from holdfast_chaos.cluster.node_process import NodeEndedError, NodeProcess, eventually
from holdfast_chaos.cluster.worker_process import WorkerProcess
from holdfast_chaos.workloads.tasks import cancel, is_wanted, now_ms
from holdfast_chaos.write_behind.callers import PREFIX, SLOTS, Callers
from holdfast_chaos.write_behind.database import TABLE, Database
from holdfast_chaos.write_behind.judge import Observed, stats_of

NAMESPACE, JOB = "default", "rows"
WORKERS: Final = 2
SHARDS_MAX: Final = 6
LEASE_S: Final = 5.0
"""The duration of a job's lease. A worker that is paused for longer loses the job."""
STALL_S_MAX: Final = 90.0
"""The time without a stored row after which the job counts as failed."""
RESHAPE_EVERY_S: Final = 2.0
STALLS_MAX: Final = 10
DEPARTURES_MIN: Final = 5
"""The number of keys that must expire, and that must be evicted, before their rows are stored.

This is more than the verdict needs, because a key no longer counts once it is written again.
"""


class Options(NamedTuple):
    """The options of a write-behind run.

    `program` and `worker_program` are the Python arguments that run a node and a worker's command line.
    """

    seed: int
    faults: int
    rate: float
    program: tuple[str, ...]
    worker_program: tuple[str, ...]


async def run(options: Options, folder: Path, say: Callable[[str], None]) -> Observed:
    """Performs a write-behind run and returns the observations.

    The logs and `faults.jsonl` are written to `folder` as the run proceeds.
    """
    seen = Observed()
    async with AsyncExitStack() as stack:
        database = Database(stack.enter_context(Postgres()))
        stack.callback(database.close)
        database.create()
        cluster = Cluster(folder, splits=[PREFIX + SLOTS[8]], program=options.program)
        await stack.enter_async_context(cluster)
        destinations, environment = (
            {"default": {"url": database.url}},
            {"HOLDFAST_ENDPOINTS": cluster.endpoints},
        )
        workers = [
            WorkerProcess(number, folder, destinations, environment, command=options.worker_program)
            for number in range(1, WORKERS + 1)
        ]
        await cluster.start(init=True)
        for worker in workers:
            worker.start()
            stack.callback(worker.kill)
        client = await stack.enter_async_context(holdfast.connect(cluster.endpoints, timeout_s=30))
        try:
            await _Run(options, cluster, workers, database, client, seen, say).perform()
        except* (HoldfastError, CommandFailedError, NodeEndedError, *CALL_ERRORS) as problems:
            seen.failures += [f"{type(error).__name__}: {error}" for error in problems.exceptions]
        database.restart()  # a run that has failed may have left it down
        seen.commits = database.commits()
    return seen


class _Run:
    def __init__(
        self,
        options: Options,
        cluster: Cluster,
        workers: list[WorkerProcess],
        database: Database,
        client: holdfast.Client,
        seen: Observed,
        say: Callable[[str], None],
    ) -> None:
        self._options, self._cluster, self._workers, self._database = options, cluster, workers, database
        self._client, self._seen, self._say = client, seen, say
        self._begun, self._began_ms = 0, now_ms()
        self._database_fault = asyncio.Lock()

    def _random(self, purpose: str) -> random.Random:
        return random.Random(f"{purpose} {self._options.seed}")

    async def perform(self) -> None:
        await self._prepare()
        callers = Callers(self._database, self._seen, self._random("callers"), self._options.rate)
        async with callers.running(self._cluster.endpoints, NAMESPACE):
            await self._rows_are_stored()
            reshaping = asyncio.create_task(self._reshape(self._random("shards")))
            try:
                await self._inject_faults()
                await self._reshaped()
                await self._let_unstored_keys_depart()
            finally:
                await cancel([reshaping])
        await self._queue_is_empty()
        self._seen.rows = await asyncio.to_thread(self._database.rows)

    async def _prepare(self) -> None:
        """Creates the job, and limits the namespace so that it evicts keys that are not yet stored.

        The limit holds about one second's worth of keys.
        """
        await self._cluster.admin.pause_planner()
        keys = max(SHARDS_MAX * 4, int(self._options.rate / 4))
        for words in (
            f"namespace set {NAMESPACE} --max-keys {keys} --eviction adaptive",
            f"write-behind create {JOB} --table {TABLE} --prefix {PREFIX}",
        ):
            await checked_cli(*words.split(), "--endpoints", self._cluster.endpoints, "--timeout", "30s")

    # ---- faults ----

    async def _inject_faults(self) -> None:
        """Injects faults into the workers, the database and the nodes concurrently.

        Worker and database faults are slower, so there are fewer of them. With at least six faults in total,
        each of the three gets a kill and a pause.
        """
        faults = self._options.faults
        of_workers, of_database = max(faults // 4, min(2, faults // 3)), faults // 3
        async with asyncio.TaskGroup() as lanes:
            for name, fault, count in (
                ("worker", self._fail_worker, of_workers),
                ("database", self._fail_database, of_database),
                ("node", self._fail_node, faults - of_workers - of_database),
            ):
                lanes.create_task(self._lane(name, fault, count))

    async def _let_unstored_keys_depart(self) -> None:
        """Pauses the database until keys have expired and been evicted before their rows were stored.

        The faults of a short run may end without that, and the run would be void.
        """
        rng = self._random("stalls")
        for _ in range(STALLS_MAX):
            so_far = replace(self._seen, departures=list(self._seen.departures))
            so_far.commits = await asyncio.to_thread(self._database.commits)
            counts = stats_of(so_far)
            if all(
                counts.get(f"{cause}_before_stored", 0) >= DEPARTURES_MIN for cause in ("expired", "evicted")
            ):
                return
            await self._fail_database(rng, is_kill=False)
            await self._rows_are_stored()

    async def _lane(
        self, name: str, fault: Callable[[random.Random, bool], Awaitable[str]], count: int
    ) -> None:
        rng = self._random(name)
        kills = [bool(number % 2) for number in range(count)]
        rng.shuffle(kills)
        for is_kill in kills:
            await asyncio.sleep(rng.uniform(0.2, 1.5))
            began_ms = now_ms()
            what = await fault(rng, is_kill)
            self._seen.counts[f"{name}_{'kills' if is_kill else 'pauses'}"] += 1
            self._report_fault(f"{'killed' if is_kill else 'paused'} {what}", began_ms)
            await self._rows_are_stored()

    def _report_fault(self, what: str, began_ms: float) -> None:
        self._begun += 1
        lasted_s = (now_ms() - began_ms) / 1000
        at_s = (began_ms - self._began_ms) / 1000
        self._say(
            f"{self._begun}/{self._options.faults} at {at_s:.0f} s: {what}; back after {lasted_s:.1f} s"
        )
        with (self._cluster.home / "faults.jsonl").open("a", encoding="utf-8") as file:
            file.write(json.dumps({"fault": what, "began_ms": began_ms, "ended_ms": now_ms()}) + "\n")

    async def _fail_worker(self, rng: random.Random, is_kill: bool) -> str:
        """Kills or pauses the worker that holds the job.

        Most pauses last until the other worker has stored newer rows.
        """
        worker = await self._holder()
        if is_kill:
            await _restart(worker, rng.uniform(0, 1))
        elif rng.random() < 0.2:
            await _pause(worker, asyncio.sleep(rng.uniform(0.2, LEASE_S / 2)))
        else:
            await self._catch_with_a_page(worker)
            await _pause(worker, self._takeover(worker))
        return f"worker {worker.number}"

    async def _catch_with_a_page(self, worker: WorkerProcess) -> None:
        """Pauses a worker while it is waiting for the database to begin a transaction.

        Only the fence can then stop that transaction.
        """
        async with self._database_fault:
            await self._rows_are_stored()
            self._database.pause()
            try:
                await asyncio.sleep(0.3)
                worker.pause()
            finally:
                self._database.resume()

    async def _holder(self, other_than: WorkerProcess | None = None) -> WorkerProcess:
        async with asyncio.timeout(STALL_S_MAX):
            while True:
                with suppress(HoldfastError):
                    entry = await Jobs(self._client).get(NAMESPACE, JOB)
                    for worker in self._workers:
                        if entry and worker is not other_than and entry.holder.endswith(f":{worker.pid}"):
                            return worker
                await asyncio.sleep(0.2)

    async def _takeover(self, paused: WorkerProcess) -> None:
        await self._holder(other_than=paused)
        await self._rows_are_stored()
        self._seen.counts["takeovers_from_a_paused_worker"] += 1

    async def _fail_node(self, rng: random.Random, is_kill: bool) -> str:
        cluster = self._cluster
        node = cluster.nodes[
            await cluster.most_leading() if rng.random() < 0.7 else rng.choice(cluster.numbers)
        ]
        if is_kill:
            await _restart(node, rng.uniform(0, 1))
        else:
            await _pause(node, asyncio.sleep(rng.uniform(0.3, 2.5)))
        return f"node {node.number}"

    async def _fail_database(self, rng: random.Random, is_kill: bool) -> str:
        database = self._database
        async with self._database_fault:
            if is_kill:
                await database.kill()
            else:
                database.pause()
            try:
                await asyncio.sleep(rng.uniform(0.3, 2))
            finally:  # the callers' loads would otherwise wait for ever
                database.resume()
            if is_kill:
                await asyncio.to_thread(database.start)
        return "PostgreSQL"

    # ---- splits and merges ----

    async def _reshape(self, rng: random.Random) -> None:
        admin = self._cluster.admin
        while is_wanted():
            await asyncio.sleep(rng.uniform(0, RESHAPE_EVERY_S))
            with suppress(*CALL_ERRORS):
                shards = [shard for shard in await admin.shards() if shard.namespace == NAMESPACE]
                if len(shards) > rng.randrange(1, SHARDS_MAX):
                    at = rng.randrange(len(shards) - 1)
                    kind, plan = "merges", await admin.merge(shards[at].group, shards[at + 1].group)
                else:
                    key = (PREFIX + rng.choice(SLOTS[1:])).encode()
                    shard = max((s for s in shards if s.start <= key), key=lambda s: s.start)
                    kind, plan = "splits", await admin.split(shard.group, key)
                self._seen.counts[kind] += (await admin.wait_for_plan(plan)).phase == "done"

    async def _reshaped(self) -> None:
        """Waits for at least one split and one merge, since a short run's faults may end before that."""
        counts = self._seen.counts
        await eventually(lambda: bool(counts["splits"] and counts["merges"]), "a split and a merge")

    # ---- progress ----

    async def _rows_are_stored(self) -> None:
        """Waits until the write-behind job commits another change to the database."""
        marks: set[int] = set()

        def has_grown() -> bool:
            for process in (*self._cluster.nodes.values(), *self._workers):
                _check_alive(process)
            with suppress(SQLAlchemyError):
                marks.add(self._database.progress())
            return len(marks) > 1

        await eventually(has_grown, "the job stores rows", STALL_S_MAX)

    async def _queue_is_empty(self) -> None:
        """Waits until a pass over all keys finds no queued change.

        It confirms nothing, so it does not disturb the job.
        """
        async with asyncio.timeout(STALL_S_MAX):
            (consumer,), start = await self._client.changes.list(), b""
            while True:
                page = await self._client.changes.take(consumer, start=start, limit=1)
                if page.changes:
                    await asyncio.sleep(0.2)
                elif not (start := page.next):
                    return


def _check_alive(process: NodeProcess) -> None:
    """Raises NodeEndedError if a process exited other than by SIGKILL, which the harness uses."""
    if process.status not in (None, -signal.SIGKILL):
        last = process.log_tail().strip().rpartition("\n")[2]
        raise NodeEndedError(f"{process.role} {process.number} ended by itself: {last}")


async def _restart(process: NodeProcess, after_s: float) -> None:
    _check_alive(process)
    process.kill()
    await asyncio.sleep(after_s)
    process.start()
    await process.ready()


async def _pause(process: NodeProcess, during: Awaitable[None]) -> None:
    process.pause()
    try:
        await during
    finally:
        process.resume()
