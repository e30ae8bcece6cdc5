"""One run, from an empty folder to a verdict.

    start the cluster -> clients send requests while faults come and go -> heal everything, wait a quiet time
    -> final reads, state digests, logs -> stop the cluster -> check the record, write the report

The folder of a run holds `record.jsonl`, `verdict.json`, `report.html` and the output of each node. The
nodes' data directories are kept only if the verdict is not VALID, as evidence.

Invariant: whatever fails, all processes are stopped, and the record is checked as far as it goes.
"""

from __future__ import annotations

import asyncio
import json
import random
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

import holdfast
from holdfast import WatchPoint
from holdfast_cli.tools import fault_schedule

from holdfast_chaos.cluster.cluster import PLAIN_NODE, Cluster
from holdfast_chaos.cluster.host_cluster import HostCluster
from holdfast_chaos.history.operation import Ending
from holdfast_chaos.history.record import LOAD_END, Header, Record
from holdfast_chaos.history.record_file import RecordFile, load
from holdfast_chaos.nemesis.fault_context import Nemesis
from holdfast_chaos.nemesis.fault_runner import FaultRunner, expected_end_s
from holdfast_chaos.nemesis.registry import (
    MAINTENANCE,
    MOVES_SHARDS,
    NEEDS_CONTROL,
    NEEDS_UNSYNCED_DISK,
    NEMESES,
)
from holdfast_chaos.plan import keyspace, schedule, workload_generators
from holdfast_chaos.record_check import Budget, check_record
from holdfast_chaos.verdict import STUCK_S, CheckResult, Verdict, as_json, overall
from holdfast_chaos.workloads import label_operator, unary_calls
from holdfast_chaos.workloads.cache_users import CacheUsers
from holdfast_chaos.workloads.client import TIMEOUT_S, Connect
from holdfast_chaos.workloads.client_pool import ClientPool
from holdfast_chaos.workloads.fleet_users import FleetUsers
from holdfast_chaos.workloads.label_operator import LabelOperator
from holdfast_chaos.workloads.recorder import Recorder
from holdfast_chaos.workloads.replica_monitor import ReplicaMonitor
from holdfast_chaos.workloads.site import Site, create_namespace
from holdfast_chaos.workloads.timed_users import TimedUsers
from holdfast_chaos.workloads.watchers import PREFIX, Watcher, record_changes

RECORD: Final = "record.jsonl"
VERDICT: Final = "verdict.json"
NODES: Final = "nodes"
OVER_S: Final = 90.0
"""The minimum time that a run may take beyond its plan, because healing takes time.

The actual allowance is the largest of this value, the planned length, and the sum of the allowances for each
fault.
"""
OVER_A_FAULT_S: Final = 25.0
"""The extra time allowed for each fault.

A node with a damaged disk has to be reset, rejoin, and get its replicas back through moves.
"""
QUIET_S: Final = 3.0
"""The minimum time without faults at the end of a run."""
CONTROLLED_NODE: Final = ("-m", "holdfast_chaos.node")
WATCHERS: Final = 4
USERS: Final[dict[str, Any]] = {"cache": CacheUsers, "fleet": FleetUsers, "ttl": TimedUsers}
"""The additional users that run alongside the clients, by workload."""
# Small segments and a small budget, so that nodes rotate segments and take snapshots within a run.
_SETTINGS: Final = "[wal]\nsegment_bytes = 8388608\ntotal_bytes_max = 33554432\n"


class RunOptions(NamedTuple):
    """The options of a run, named like those of the command line.

    Attributes:
        seconds: The planned length of the load, including the fault-free start and end.
        rate: The requests per second of all clients together.
        hands: The number of operations that each client may have in flight (`--in-flight`).
        rate_min: The minimum number of answered operations per second, during faults. A run with fewer is
            SLOW.
        interval: The average number of seconds between the starts of two faults.
        side_by_side: The number of faults that may be active at once.
        rest: The minimum number of quiet seconds before a fault that overlaps no earlier one.
        program: The Python arguments that run a node. If empty, they are chosen to suit the nemeses.
        recovery_ms: The time within which writes must succeed after a fault is healed.
        p99_ms: The latency bound during a fault that leaves a majority up, excluding elections.
        command: The command line that repeats the run.
        hosts: How nodes on hosts are addressed (`host_network.ADDRESSING`). If empty, the nodes run on
            loopback without TLS.
        release: The release or commit that the nodes run at first. If empty, they run this checkout.
        in_order: Whether each nemesis runs once, in the order listed.
        deadline: The deadline of each call, in seconds.
        no_errors: Whether a failed call makes the run INVALID.
        unary: Whether the clients make unary calls through any node. A stub waits for a paused node until its
            deadline, so `p99_ms` is not enforced.
        max_mib: A size limit for the namespace, which then uses the default eviction policy. If None, it uses
            CLOCK and has no limit.
        leases: Whether the namespace uses read leases.
        operations_min: The minimum total of answered operations. If None, it is `rate_min` times `seconds`.
    """

    workload: str = "register"
    nemeses: tuple[str, ...] = ()
    nodes: int = 3
    seconds: float = 60.0
    rate: float = 600.0
    rate_min: float = 100.0
    clients: int = 12
    hands: int = 3
    seed: int = 1
    interval: float = 5.0
    side_by_side: int = 1
    rest: float = 2.5
    program: tuple[str, ...] = ()
    recovery_ms: float = 2000.0
    p99_ms: float = 500.0
    command: str = ""
    hosts: str = ""
    release: str = ""
    in_order: bool = False
    deadline: float = TIMEOUT_S
    no_errors: bool = False
    unary: bool = False
    max_mib: int | None = None
    leases: bool = False
    operations_min: int | None = None


class Outcome(NamedTuple):
    """A finished run: its record and what the checkers found."""

    record: Record
    verdict: Verdict
    results: tuple[CheckResult, ...]


def program_of(options: RunOptions) -> tuple[str, ...]:
    """Returns the Python arguments that run a node suitable for the chosen nemeses."""
    if options.program:
        return options.program
    return CONTROLLED_NODE if NEEDS_CONTROL & set(options.nemeses) else PLAIN_NODE


def _environment(options: RunOptions) -> dict[str, str]:
    """Returns the environment variables that select `UnsyncedDisk`, if a nemesis needs it.

    Other runs avoid that disk, because it is slower and keeps a lot of data in memory.
    """
    if not NEEDS_UNSYNCED_DISK & set(options.nemeses):
        return {}
    return {"HOLDFAST_CHAOS_DISK": "unsynced", "HOLDFAST_CHAOS_SEED": str(options.seed)}


def header_of(options: RunOptions, plan: Sequence[fault_schedule.Planned]) -> Header:
    """Builds the record's header, with the settings that the checkers need."""
    by_rate = int(options.rate_min * options.seconds)
    demands = {
        "operations_min": by_rate if options.operations_min is None else options.operations_min,
        "rate_min": options.rate_min,
        "recovery_ms": options.recovery_ms,
        "p99_ms": None if options.unary else options.p99_ms,
    }
    settings = {
        "clients": options.clients,
        "hands": options.hands,
        "rate": options.rate,
        "seconds": options.seconds,
        "program": " ".join(program_of(options)),
        "demands": demands,
        "accounts": list(workload_generators.ACCOUNTS),
        "balance": workload_generators.BALANCE,
        "has_end": True,
        "no_errors": options.no_errors,
        "leases": options.leases,
        "release": options.release,
    }
    begun = {fault.name for fault in plan}
    # A nemesis that does not fit into the plan is not required to fire. The command line warns about it.
    nemeses = tuple(name for name in options.nemeses if name in begun)
    version = holdfast.__version__
    return Header(
        version, options.seed, options.workload, nemeses, options.nodes, options.command, settings=settings
    )


def plan_of(options: RunOptions) -> tuple[fault_schedule.Planned, ...]:
    """Generates the run's fault schedule from its seed."""
    kinds = [schedule.KINDS[name] for name in options.nemeses]
    # A short run has a shorter start and end without faults.
    lead, tail = min(2.0, options.seconds / 8), min(5.0, options.seconds / 4)
    times = fault_schedule.Times(options.seconds, options.interval, lead, tail)
    if options.in_order:
        return schedule.in_order(random.Random(options.seed), kinds, times)
    return fault_schedule.plan(random.Random(options.seed), kinds, times, side_by_side=options.side_by_side)


def expected_load_s(options: RunOptions) -> float:
    """Returns how long the load would last if healing were instant. No fault is dropped to save time."""
    return max(options.seconds, expected_end_s(plan_of(options), options.rest) + QUIET_S)


async def run(options: RunOptions, folder: Path, say: Callable[[str], None] = lambda _: None) -> Path:
    """Performs a run in a new folder, and returns the path of its record.

    Raises FileExistsError if the folder exists. Once the cluster has started, errors are written to the
    record instead of being raised.
    """
    folder.mkdir(parents=True)  # noqa: ASYNC240 - nothing else runs yet
    plan = plan_of(options)
    header = header_of(options, plan)
    path = folder / RECORD
    make = partial(HostCluster, addressing=options.hosts) if options.hosts else Cluster
    cluster = make(
        folder / NODES,
        nodes=options.nodes,
        splits=keyspace.splits(options.workload),
        program=program_of(options),
        settings=_SETTINGS,
        environment=_environment(options),
        seed=options.seed,
        release=options.release,
    )
    async with cluster:
        await cluster.start(init=True)
        await cluster.admin.pause_planner()
        if options.max_mib:
            await cluster.admin.limit_bytes(options.max_mib << 20)
        if options.leases:
            await cluster.admin.use_leases()
        if options.workload in ("fleet", "ttl"):
            await cluster.admin.stop_eviction()
        if _has_site(options):
            await create_namespace(cluster)
        say(f"{options.nodes} nodes are ready; the load begins")
        with RecordFile(path, header) as file:
            recorder = Recorder(file)
            try:
                parts = _parts_of(options, cluster, recorder)
                async with parts.site.opened() if parts.site else nullcontext():
                    await Run(options, cluster, recorder, plan, parts, say).execute()
            except Exception as error:  # noqa: BLE001 - the record so far is checked all the same
                recorder.note("broken-off", {"text": f"{type(error).__name__}: {error}"})
                say(f"the run was cut off by an error: {error!r}")
        for node in cluster.nodes.values():
            shutil.copyfile(node.spec.log, folder / f"node-{node.number}.log")
    return path


class Users(Protocol):
    """The interface for a workload's extra load generators, which run alongside its clients."""

    async def run(self) -> None:
        """Generates load until the task is cancelled."""


class Parts(NamedTuple):
    """The parts of a run that differ between real processes and a cluster in virtual time."""

    nemeses: Mapping[str, Nemesis]
    connect: Connect
    monitor: ReplicaMonitor
    users: Users | None
    labels_every_s: float = label_operator.EVERY_S
    watchers: int = WATCHERS
    site: Site | None = None


def _has_site(options: RunOptions) -> bool:
    return options.workload == "fleet" and not options.release  # groups need a finalized upgrade


def _parts_of(options: RunOptions, cluster: Cluster, recorder: Recorder) -> Parts:
    users = USERS.get(options.workload)
    return Parts(
        nemeses=NEMESES,
        connect=unary_calls.connect if options.unary else holdfast.connect,
        monitor=ReplicaMonitor(cluster, recorder),
        users=users and users(cluster.endpoints, recorder, random.Random(f"{options.seed} users")),
        site=Site(cluster, recorder, random.Random(f"{options.seed} site")) if _has_site(options) else None,
    )


class Run:
    """Drives the workload and the faults of one chaos run on a cluster that is already running."""

    def __init__(
        self,
        options: RunOptions,
        cluster: Cluster,
        recorder: Recorder,
        plan: Sequence[fault_schedule.Planned],
        parts: Parts,
        say: Callable[[str], None],
    ) -> None:
        self._options = options
        self._cluster = cluster
        self._recorder = recorder
        self._plan = plan
        self._say = say
        rng = random.Random(f"{options.seed} {options.workload}")
        requests = workload_generators.make_generator(
            options.workload, rng, options.clients, options.clients * options.hands
        )
        self._client_pool = ClientPool(
            cluster.endpoints,
            recorder,
            requests,
            clients=options.clients,
            in_flight=options.hands,
            rate=options.rate,
            timeout_s=options.deadline,
            groups_are_fixed=not MOVES_SHARDS & set(options.nemeses),
            rng=random.Random(options.seed),
            connect=parts.connect,
        )
        self._fault_runner = FaultRunner(
            cluster, recorder, list(self._client_pool.clients), parts.nemeses, options.rest
        )
        self._replica_monitor = parts.monitor
        self._label_operator = LabelOperator(
            cluster,
            recorder,
            cluster.nodes[1].id,
            random.Random(f"{options.seed} labels"),
            parts.labels_every_s,
        )
        self._users = parts.users
        self._site = parts.site
        self._watchers = parts.watchers
        self._is_over = False

    async def execute(self) -> None:
        """Runs the workload and the faults, then collects what the checkers need."""
        watchers: list[Watcher] = []
        client: holdfast.Client | None = None
        beginning: tuple[WatchPoint, ...] = ()
        await self._client_pool.open()
        try:
            if self._options.workload == "watch":
                client = await holdfast.connect(self._cluster.endpoints)
                beginning = await self._beginning()
                watchers = [
                    Watcher(f"watch-{n}", client, self._recorder, random.Random(f"{self._options.seed} {n}"))
                    for n in range(self._watchers)
                ]
            if not MOVES_SHARDS & set(self._options.nemeses):
                await self._record_shards()
            await self._under_load(watchers)
            self._recorder.note(LOAD_END)
            self._say(f"{self._recorder.now_s:.0f} s: the load has ended; final reads and health checks")
            await self._healed()
            await self._client_pool.read_finally()
            await self._label_operator.read_finally()
            await self._replica_monitor.settle()
            await self._replica_monitor.record_health()
            await self._replica_monitor.record_logs()
            if client is not None:
                await self._record_changes(client, beginning)
            if self._site is not None:
                await self._site.conclude(self._say)
            self._recorder.note("end")
        finally:
            await self._client_pool.close()
            if client is not None:
                await client.aclose()

    async def _record_changes(self, client: holdfast.Client, beginning: Sequence[WatchPoint]) -> None:
        """Records all changes to the watched keys, as the reference for the watch checker.

        If the shards' history no longer has them all, watches cannot be checked.
        """
        try:
            count = await record_changes(client, beginning, lambda: self._mark(client), self._recorder)
        except holdfast.RefusedError as error:
            if error.reason is not holdfast.Reason.COMPACTED:
                raise
            self._recorder.note("changes-gone", {"text": str(error)})
            self._say(f"watches cannot be judged: {error}")
        except TimeoutError as error:
            self._recorder.note("changes-stuck", {"text": str(error)})
            self._say(str(error))
        else:
            self._say(f"{count} changes in the shards' history")

    async def _record_shards(self) -> None:
        """Records which group serves which keys. This is valid only if the shards never change."""
        for shard in await self._cluster.admin.shards():
            ends = {"start": shard.start.decode(), "end": shard.end.decode()}
            self._recorder.note("shard", ends, group=shard.group)

    async def _beginning(self) -> tuple[WatchPoint, ...]:
        """Returns the earliest watch point of every shard that has watched keys."""
        points = []
        last = (PREFIX[:-1] + chr(ord(PREFIX[-1]) + 1)).encode()
        for shard in await self._cluster.admin.shards():
            start, end = max(shard.start, PREFIX.encode()), min(shard.end or last, last)
            if start < end:
                points.append(WatchPoint(shard.group, 0, start, end))
        return tuple(points)

    async def _mark(self, client: holdfast.Client) -> dict[int, int]:
        """Writes a key into every shard with watched keys; returns the revisions by group."""
        shards = await self._beginning()
        return {
            shard.group: (await client.put(shard.start + b"\0", "all has been shown")).revision
            for shard in shards
        }

    async def _under_load(self, watchers: Sequence[Watcher]) -> None:
        beside = [
            asyncio.ensure_future(work) for work in (self._replica_monitor.run(), self._label_operator.run())
        ]
        beside += [asyncio.ensure_future(watcher.run()) for watcher in watchers]
        beside.append(asyncio.ensure_future(self._tell()))
        try:
            async with (
                asyncio.timeout(self._options.seconds + self._over_s()),
                asyncio.TaskGroup() as group,
            ):
                group.create_task(self._faults())
                clients = group.create_task(self._client_pool.run(lambda: self._is_over))
                if self._site is not None:
                    group.create_task(self._site.run(lambda: self._is_over))
                if self._users is not None:
                    users = group.create_task(self._users.run())
                    clients.add_done_callback(lambda _: users.cancel())
        except TimeoutError:
            self._recorder.note("broken-off", {"text": "the run took too long"})
            self._say("the run took too long and was stopped")
        finally:
            for task in beside:
                task.cancel()
            await asyncio.gather(*beside, return_exceptions=True)

    def _over_s(self) -> float:
        for_faults = sum(OVER_S if fault.name in MAINTENANCE else OVER_A_FAULT_S for fault in self._plan)
        return max(OVER_S, self._options.seconds, for_faults) + self._stuck_s()

    def _stuck_s(self) -> float:
        return max(STUCK_S, self._options.recovery_ms / 1000) + QUIET_S

    async def _faults(self) -> None:
        await self._fault_runner.run(self._plan)
        for error in self._fault_runner.errors:
            self._say(f"a fault failed: {error}")
        healed_s = self._recorder.now_s
        await asyncio.sleep(max(QUIET_S, self._options.seconds - healed_s))
        # Only a load that goes on can tell a cluster that recovers late from one that never does.
        while self._plan and self._recorder.written_s < healed_s:
            if self._recorder.now_s > healed_s + self._stuck_s():
                break
            await asyncio.sleep(1.0)
        self._is_over = True

    async def _healed(self) -> None:
        """Undoes what a failed nemesis may have left behind."""
        self._cluster.links.heal()
        for node in self._cluster.nodes.values():
            if node.is_paused:
                node.resume()
            if not node.is_running:
                node.start()
        with suppress(TimeoutError, Exception):
            await self._cluster.all_ready(30.0)

    async def _tell(self) -> None:
        """Reports progress every ten seconds."""
        while True:
            await asyncio.sleep(10.0)
            counts = ", ".join(f"{self._recorder.counts[ending]} {ending}" for ending in Ending)
            self._say(f"{self._recorder.now_s:.0f} s: {counts}")


def check_run(path: Path, seconds: float | None = None) -> Outcome:
    """Checks the record of a run and writes the verdict next to it.

    `seconds` is the timeout for all searches together.
    """
    until = None if seconds is None else time.monotonic() + seconds
    record = load(path)
    results = check_record(
        record, Budget(is_over=None if until is None else lambda: time.monotonic() > until)
    )
    verdict = overall(results)
    (path.parent / VERDICT).write_text(json.dumps(as_json(results), indent=2, ensure_ascii=False) + "\n")
    if verdict is Verdict.VALID:
        shutil.rmtree(path.parent / NODES, ignore_errors=True)
    return Outcome(record, verdict, results)
