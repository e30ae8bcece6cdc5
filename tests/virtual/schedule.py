"""One seed: a run of the chaos harness in a virtual world, judged by the harness's checkers.

The seed chooses the workload, the size of the cluster, the speed of its disks, and the faults. Every run has
clients of the SDK on both of its paths, a stub's unary calls, an operator who sets labels, and the users of
promises.py.
"""

from __future__ import annotations

import asyncio
import random
import zlib
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import holdfast
from holdfast._admin import survey
from holdfast._admin.connection import Connection
from holdfast._shared.status.problems import find_problems
from holdfast_chaos import runner
from holdfast_chaos.checkers.availability import faults_of
from holdfast_chaos.cluster.admin import TIMEOUT_S
from holdfast_chaos.history.operation import FOREVER, notes, pair
from holdfast_chaos.history.record import Record
from holdfast_chaos.history.record_file import RecordFile, load
from holdfast_chaos.nemesis.registry import NEEDS_A_SPARE, fitting
from holdfast_chaos.plan import keyspace
from holdfast_chaos.record_check import check_record
from holdfast_chaos.verdict import CheckResult, Verdict, conclude, label_of, overall
from holdfast_chaos.workloads import unary_calls
from holdfast_chaos.workloads.fleet_users import FleetUsers
from holdfast_chaos.workloads.recorder import Recorder
from holdfast_chaos.workloads.replica_monitor import ReplicaMonitor
from holdfast_raft.simulation.world import QUICK

from tests.virtual import faults, promises, world
from tests.virtual.cluster import running
from tests.virtual.stubs import StubChannel

WORKLOADS = ("register", "session", "watch", "watch", "counter", "append", "txn", "bank", "device")
FLEET = "fleet"
"""The workload of device documents. No seed chooses it."""
DISKS = (QUICK, QUICK, (0.002, 0.02), (0.08, 0.16))
"""The seconds of a sync. On the slowest, as on a busy machine, clients have to wait for an election."""
FAULTS = 3
"""Kinds in one run."""


class Report(NamedTuple):
    """A finished run. digest: of all its events and of its record. counts: of what has happened in it."""

    results: tuple[CheckResult, ...]
    digest: int
    counts: Counter[str]

    @property
    def verdict(self) -> Verdict:
        return overall(self.results)

    @property
    def findings(self) -> list[str]:
        return [
            "\n    ".join([f"{result.checker}: {finding.rule}: {finding.message}", *finding.story])
            for result in self.results
            for finding in result.findings
        ]


def options_of(seed: int, nemeses: tuple[str, ...] = (), workload: str | None = None) -> runner.RunOptions:
    """nemeses, workload: in place of those that the seed chooses."""
    rng = random.Random(f"schedule {seed}")
    nodes = rng.choice((3, 3, 3, 3, 3, 4, 4, 5))
    if NEEDS_A_SPARE.intersection(nemeses):
        nodes = max(nodes, 4)
    own_workload = rng.choice(WORKLOADS)
    chosen = tuple(rng.sample(fitting(faults.NEMESES, nodes), FAULTS))
    return runner.RunOptions(
        workload=workload or own_workload,
        nemeses=nemeses or chosen,
        nodes=nodes,
        seconds=7.0,
        rate=20.0,
        rate_min=2.0,
        clients=4,
        hands=3,
        seed=seed,
        interval=1.5,
        side_by_side=rng.choice((1, 1, 2)),
        rest=rng.choice((0.0, faults.AFTEREFFECT_S)),
        recovery_ms=1000 * (faults.AFTEREFFECT_S + 2),
        unary=True,
        leases=rng.random() < 0.25,
    )


def describe(options: runner.RunOptions) -> str:
    leases = ", leases" if options.leases else ""
    nemeses = ", ".join(options.nemeses)
    return (
        f"seed {options.seed}: {options.nodes} nodes{leases}; workload {options.workload}; faults {nemeses}"
    )


def run(options: runner.RunOptions, echo: Callable[[str], None] | None = None) -> Report:
    """Runs and checks one schedule. Raises if the run itself fails: see world.py."""
    return world.run(partial(_scenario, options=options), options.seed, echo)


async def _scenario(place: world.VirtualWorld, options: runner.RunOptions) -> Report:
    place.job_seconds = place.rng.choice(DISKS)
    plan, path = runner.plan_of(options), place.folder / runner.RECORD
    splits = keyspace.splits(options.workload)
    async with running(place, options.nodes, splits=splits, settings='[web]\nmode = "on"\n') as cluster:
        await cluster.admin.pause_planner()
        if options.leases:
            await cluster.admin.use_leases()
        if has_devices := options.workload == FLEET:
            await cluster.admin.stop_eviction()
        fault_log = faults.FaultLog(place)
        users = promises.Users(cluster, fault_log, has_devices=has_devices)
        with RecordFile(path, runner.header_of(options, plan)) as file:
            recorder = Recorder(file)
            fleet = [FleetUsers(cluster.endpoints, recorder, place.rng_of(FLEET))] if has_devices else []
            parts = runner.Parts(
                nemeses={name: fault_log.recorded(name) for name in options.nemeses},
                connect=_connect,
                monitor=_Monitor(cluster, recorder, poll_s=2.0),
                users=_Together(users, *fleet) if fleet else users,
                labels_every_s=1.0,
                watchers=2,
            )
            await runner.Run(options, cluster, recorder, plan, parts, place.say).execute()
    record, promised = load(path), users.result()
    counts = _counts(record) + Counter({f"times judged: {rule}": n for rule, n in promised.figures.items()})
    digest = zlib.crc32(b"%d" % place.digest + path.read_bytes())
    results = [_for_a_short_run(result, record, options) for result in check_record(record)]
    for result in results:
        if result.checker == "device writes":
            counts.update({f"device writes: {label_of(name)}": n for name, n in result.figures.items()})
    return Report((*results, promised), digest, counts)


def _for_a_short_run(result: CheckResult, record: Record, options: runner.RunOptions) -> CheckResult:
    """A long run is void unless every fault has an effect and calls are answered during the faults.

    Here one outage can fill that time, or leave another fault nothing to hit. So a run counts if any fault
    has had an effect, and enough calls were answered in all. Violations and missed times are not affected.
    """
    is_excused = all(each.verdict is Verdict.VOID or each.rule == "rate" for each in result.findings)
    if result.checker != "availability" or not result.findings or not is_excused:
        return result
    has_hit = any(fault.proofs for fault in faults_of(notes(record.events), FOREVER))
    has_served = result.figures["answered"] >= options.rate_min * options.seconds
    return conclude(result.checker, stats=result.figures) if has_hit and has_served else result


def _counts(record: Record) -> Counter[str]:
    counts = Counter(f"operations: {operation.outcome.value}" for operation in pair(record.events))
    counts.update(
        f"faults: {fault.name}" for fault in faults_of(notes(record.events), FOREVER) if fault.proofs
    )
    counts["events of watches"] = sum(note.f == "watch-event" for note in record.events)
    return counts


async def _connect(endpoints: str, *, name: str, **options) -> holdfast.Client:
    """The last of the four clients makes unary calls."""
    if name.endswith("4"):
        return await unary_calls.connect(endpoints, new_channel=StubChannel, **options)
    return await holdfast.connect(endpoints, name=name, **options)


class _Together:
    def __init__(self, *users: runner.Users) -> None:
        self._users = users

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for each in self._users:
                tasks.create_task(each.run())


class _Monitor(ReplicaMonitor):
    """It runs no commands, because they would be real processes."""

    async def complaints(self) -> list[str]:
        connection = Connection(self._cluster.endpoints.split(","), TIMEOUT_S)
        try:
            return [problem.text for problem in find_problems(await survey.overview(connection))]
        finally:
            await connection.close()

    async def record_logs(self) -> None:
        """The simulator compares the logs on its disks after every event."""
