"""Runs a plan of the profile `reshape`: whole nodes whose shards split, merge and move.

In half of the runs the placement group moves, too. The profile `eviction` also changes the settings of the
namespace: see evictions.py. The profile `queues` gives it consumers: see consumers.py.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

from holdfast_node.cache.encoding.commands import encode_expire
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_node.placement import namespaces
from holdfast_node.placement.cluster import PlannerRule, Planning
from holdfast_node.placement.commands import SetNamespace, SetPlanning
from holdfast_node.placement.content import Answer
from holdfast_node.placement.state import PlacementState
from holdfast_node.shard import leader_tasks
from holdfast_raft.consensus import applier

from tests.sim import consumers, evictions, idempotency, leases, readers, rounds
from tests.sim import violation as rule
from tests.sim.clients import Client
from tests.sim.cluster import SimNode
from tests.sim.core_cluster import NAMESPACE, CoreCluster, CoreNode
from tests.sim.faults import FAULTS, Fault
from tests.sim.ledger import Ledger, Table
from tests.sim.lineage import LineageBook
from tests.sim.plan import PROFILES, Act, Plan, Profile, has_reshapes
from tests.sim.reshapes import ACTS
from tests.sim.roaming import Roamer
from tests.sim.schedule import PATIENCE, PIECES, Least, Report, Schedule
from tests.sim.violation import Violation

NODES = {1: 3, 3: 4, 5: 5}
"""Number of nodes by the plan's `replicas`. There must be a node to move to."""
SLOW_COPY = 64 * 1024
"""The lowest possible rate, in bytes a second."""


class ReshapeSchedule(Schedule):
    cluster: CoreCluster

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, trace)
        self._pause_policies()

    def run(self) -> Report:
        """Raises Violation."""
        with (  # budgets and limits that a few keys can exceed
            patch.dict(namespaces._BOUNDS, budget_bytes=(1, namespaces._BOUNDS["budget_bytes"][1])),
            patch.object(namespaces, "LIMITS_MIN", namespaces.LIMITS_MIN._replace(bytes=1)),
        ):
            return super().run()

    def _settings(self, rng: random.Random) -> dict[str, Any]:
        """The arguments of CoreCluster for the namespace."""
        return {"policy": rng.choice((Policy(), Policy(budget_bytes=1500)))}

    def _make_cluster(self, profile: Profile) -> CoreCluster:
        rng, plan = random.Random(f"{self.plan.seed}/cluster"), self.plan
        self._slow_copies = rng.random() < 0.3
        return CoreCluster(
            plan.seed,
            **self._settings(rng),
            nodes=NODES[plan.replicas],
            replicas=min(plan.replicas, 3),
            cuts=(rng.choice((b"k03", b"k06", b"n0")),) if plan.groups > 1 else (),
            together=rng.random() < 0.6,
            log_limits=replace(profile.log_limits, **PIECES[plan.pieces]),
            wal_options=profile.wal,
        )

    def _make_client(self, number: int, profile: Profile) -> Client:
        return Roamer(self.cluster, number, f"{self.plan.seed}", profile.workload)

    def _pause_policies(self) -> None:
        """Only the plans of the schedule run."""
        node = self.cluster.placement_leader()
        world = self.cluster.world

        def answered(result: object) -> None:
            if not isinstance(result, Answer):
                self._pause_policies()

        if node is None or node.core.placement is None:
            world.at(world.now + 0.02, self._pause_policies)
            return
        rate = SLOW_COPY if self._slow_copies else 0
        limits = Planning(frozenset(), 0, 0, 0, rate, 0, 0, 0, 0)
        node.core.placement.propose(SetPlanning(tuple(PlannerRule), (), limits), answered)

    # ---- faults --------------------------------------------------------------------------------------

    def _fault(self, kind: str) -> Fault:
        return ACTS.get(kind) or FAULTS[kind]

    def target(self, act: Act) -> SimNode:
        """The node for a fault. A leader is that of the placement group or of some shard."""
        cluster = self.cluster
        if act.target == 0:
            groups = sorted(cluster.lineage.shard_books)
            group = (cluster.placement_group, groups[-1], groups[act.how % len(groups)])[act.how // 7 % 3]
            leader = cluster.leader(group)
            if leader is not None:
                return leader
        return cluster.nodes[act.how // 3 % len(cluster.nodes) + 1]

    # ---- the end -------------------------------------------------------------------------------------

    def _numbers(self) -> Iterable[int]:
        return sorted(self._state().shards)

    def _state(self) -> PlacementState:
        """The latest state of the placement group."""
        replicas = [n.core.placement for n in self.cluster.core_nodes() if n.core.placement is not None]
        return max(replicas, key=lambda replica: (replica.entry.group, replica.group.applied_index)).state

    def _settled(self) -> bool:
        return not self._unsettled()

    def _unsettled(self) -> str:
        """What differs from the expected final state. Empty: nothing."""
        cluster = self.cluster
        nodes = list(cluster.core_nodes())
        if len(nodes) < len(cluster.nodes):
            return "nodes are down"
        if not all(client.idle for client in self.clients):
            return "clients wait"
        leader = cluster.placement_leader()
        state = self._state()
        if leader is None or state.plans or leader.core.controller is None:
            has_controller = leader is not None and leader.core.controller
            progress = leader.core.controller.progress if has_controller else None
            return f"plans have not ended: {state.plans}; {progress}"
        for node in nodes:
            problem = self._left_over(node, state)
            if problem:
                return f"node {node.number} {problem}"
        members = {state.placement.group: state.placement.replicas}
        members.update({group: row.replicas for group, row in state.shards.items()})
        for number, numbers in members.items():
            groups = [cluster.nodes[node].group(number) for node in numbers]
            places = {(g.applied_index, g.commit_index, g.journal.last_index) for g in groups}
            if len(places) != 1 or len(set(next(iter(places)))) != 1 or not any(g.is_leader for g in groups):
                return f"the replicas of group {number} are at different positions: {places}"
        return ""

    def _left_over(self, node: CoreNode, state: PlacementState) -> str:
        core, driver = node.core, node.driver
        assert driver is not None
        if core.epoch != state.epoch:
            return f"has epoch {core.epoch}, not {state.epoch}"
        here = {shard.group: shard.range for shard in core.routing.map.shards}
        if here != {shard.group: shard.range for shard in state.shard_map().shards}:
            return f"routes by {here}"
        if set(core.local_replicas.shards) != set(state.groups_on(node.number)):
            return f"hosts {sorted(core.local_replicas.shards)}"
        if core.addresses.placement_group != state.placement.group:
            return f"reports to {core.addresses}"
        placement = {state.placement.group} if node.number in state.placement.replicas else set()
        if set(driver.groups) != placement | set(core.local_replicas.shards):
            return f"has replicas of {sorted(driver.groups)}"
        if core.local_replicas.copies or core.local_replicas.waiting or driver.unfinished_copies():
            left = driver.unfinished_copies()
            return (
                f"copies {core.local_replicas.copies}, waits for {core.local_replicas.waiting}, left {left}"
            )
        return ""

    def _describe_state(self) -> str:
        groups = {node.number: [repr(g) for g in node.driver.groups.values()] for node in self._up()}
        return f"{self._unsettled()}; {groups}"

    def _up(self) -> list[SimNode]:
        return [node for node in self.cluster.nodes.values() if node.driver is not None]

    def _compare(self) -> None:
        for number in self._numbers():
            book = self.cluster.oracle.books[number]
            for node in self._up():
                if node.driver is not None and number in node.driver.groups:
                    where = f"node {node.number}, group {number}, at the end"
                    state = node.shard(number).state
                    book.check_contents(where, state)
                    book.check_digest(where, node.group(number).applied_index, state)

    def _report(self) -> Report:
        report = super()._report()
        report.counts.update({f"plans: {ended}": n for ended, n in self.cluster.lineage.plans.items()})
        report.counts["copies begun"] = self.cluster.copies_begun
        books = self.cluster.lineage.shard_books.values()
        report.counts["groups created from others"] = sum(
            isinstance(book, LineageBook) and book.created is not None for book in books
        )
        return report


class EvictionSchedule(ReshapeSchedule):
    """Reshapes of a full namespace whose policy, budget and limits change."""

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, trace)
        self.rules = evictions.Rules(self.cluster)
        self.cluster.check_entry = self.rules.check

    def _settings(self, rng: random.Random) -> dict[str, Any]:
        name = evictions.NAMES[self.plan.seed % len(evictions.NAMES)]
        return {"policy": evictions.first_policy(rng), "eviction_policy": name}

    def _fault(self, kind: str) -> Fault:
        return evictions.ACTS.get(kind) or super()._fault(kind)

    def _excess(self) -> str:
        state = self._state()
        return evictions.excess(state.namespaces[NAMESPACE], map(self.cluster.book, state.shards))

    def _compare(self) -> None:
        within = self.cluster.world.now + PATIENCE
        while problem := self._unsettled() or self._excess():
            if self.cluster.world.now > within:
                raise Violation(rule.WITHIN_BUDGET, f"{PATIENCE} s after the last write: {problem}")
            self._run_for(0.05)
        super()._compare()

    def _report(self) -> Report:
        report = super()._report()
        report.counts.update(self.rules.counts)
        return report


class TimeSchedule(ReshapeSchedule):
    """Reshapes of a namespace with many times to live. An entry removes only one key, so others wait."""

    def run(self) -> Report:
        """Raises Violation."""
        with patch.object(leader_tasks, "encode_expire", partial(encode_expire, keys_max=1)):
            return super().run()

    def _settings(self, rng: random.Random) -> dict[str, Any]:
        return {"policy": Policy()}


class IdempotencySchedule(ReshapeSchedule):
    """Reshapes under writes with idempotency keys. One client has request ids."""

    def run(self) -> Report:
        """Raises Violation."""
        with patch("holdfast_node.limits.IDEMPOTENCY_RECORD_MS", idempotency.RECORD_MS):
            return super().run()

    def _settings(self, rng: random.Random) -> dict[str, Any]:
        return {"policy": Policy()}

    def _make_client(self, number: int, profile: Profile) -> Client:
        kind = Roamer if number == 2 else idempotency.KeyedWriter
        return kind(self.cluster, number, f"{self.plan.seed}", profile.workload)


class QueueSchedule(ReshapeSchedule):
    """Reshapes of a namespace whose changes go to a database and to a copy."""

    LEDGER, WORKER = Ledger, consumers.Worker

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, trace)
        rng, world = random.Random(f"{plan.seed}/consumers"), self.cluster.world
        prefix, sizes = rng.choice((b"", b"k")), (500, 900, 10_000)
        self.ledger = self.LEDGER(
            Consumer(0, "database", prefix, stores=True, copies=False, bytes_max=rng.choice(sizes)),
            Consumer(0, "copy", bytes_max=rng.choice(sizes), starts_over=True),
        )
        self.cluster.check_entry = self._check_entry
        self.workers: list[consumers.Worker] = []
        for table, latest in ((self.ledger.database, 0.6), (self.ledger.copy, 1.5)):
            world.at(world.now + rng.uniform(0, latest), partial(self._subscribe, table))
            for _ in range(2):
                number, workload = 100 + len(self.workers), PROFILES[plan.profile].workload
                self.workers.append(self.WORKER(self.cluster, number, f"{plan.seed}", workload, table))

    def run(self) -> Report:
        """Raises Violation."""
        with patch("holdfast._shared.consumers.QUEUE_BYTES_MIN", 1):
            return super().run()

    def _settings(self, rng: random.Random) -> dict[str, Any]:
        policy = rng.choice((Policy(), Policy(400), Policy(700)))
        return {"policy": policy, "eviction_policy": rng.choice(("", "lru"))}

    def _make_client(self, number: int, profile: Profile) -> Client:
        return consumers.Writer(self.cluster, number, f"{self.plan.seed}", profile.workload)

    def _check_entry(self, book: LineageBook) -> None:
        self.ledger.follow(book)
        for node in self.cluster.core_nodes():
            if (shard := node.core.local_replicas.shards.get(book.group)) is not None:
                self.ledger.check_waits(shard)

    def _subscribe(self, table: Table) -> None:
        """Asks for the consumer until an answer has its id."""
        if table.consumer.id:
            return
        node, world = self.cluster.placement_leader(), self.cluster.world

        def answered(result: object) -> None:
            if isinstance(result, Answer) and result.namespace is not None:
                name = table.consumer.name
                table.consumer = next(each for each in result.namespace.consumers if each.name == name)
                self.trace(f"the namespace has {table.consumer}")

        if node is not None and node.core.placement is not None:
            node.core.placement.propose(SetNamespace(NAMESPACE, set_consumer=table.consumer), answered)
        world.at(world.now + 0.1, partial(self._subscribe, table))

    def _fault(self, kind: str) -> Fault:
        return consumers.ACTS.get(kind) or super()._fault(kind)

    def _heal(self) -> None:
        super()._heal()
        for worker in self.workers:
            worker.table.is_down = False

    def _undrained(self) -> str:
        """Why the tables may still change. Empty: they have everything."""
        if problem := self._unsettled():
            return problem
        shards = [
            each for node in self.cluster.core_nodes() for each in node.core.local_replicas.shards.values()
        ]
        for shard in shards:
            queued = shard.queue_stats()
            if shard.state.next_deadline() or any(figures.bytes for figures in queued):
                for worker in self.workers:
                    worker.empty_rounds = 0
                return f"group {shard.entry.group} has queued {queued}, or keys that will expire"
        busy = self._busy_workers()
        return f"the rounds of the workers {busy} still find something" if busy else ""

    def _busy_workers(self) -> list[int]:
        return [worker.number for worker in self.workers if worker.empty_rounds < 2]

    def _compare(self) -> None:
        within = self.cluster.world.now + PATIENCE
        for worker in self.workers:
            worker.is_hurried, worker.empty_rounds = True, 0
        while problem := self._undrained():
            if self.cluster.world.now > within:
                raise Violation(rule.DRAINED, f"{PATIENCE} s after the last write: {problem}")
            self._run_for(0.05)
        self.ledger.database.check_all()
        self.ledger.copy.check_all()
        super()._compare()

    def _report(self) -> Report:
        report = super()._report()
        report.counts.update(self.ledger.counts)
        return report


class ReaderSchedule(QueueSchedule):
    """The same with marks and leases."""

    LEDGER, WORKER = readers.ReadersLedger, readers.Reader

    def _busy_workers(self) -> list[int]:
        """One of a table's two may wait for ever."""
        done = [worker.table for worker in self.workers if worker.empty_rounds >= 2]
        return [worker.number for worker in self.workers if worker.table not in done]


class LeaseSchedule(Schedule):
    """See leases.py. Two of three have clocks of different rates, and half apply one entry in a turn."""

    least = Least(acknowledged=2, steps=100, faults=1, after_healing=1)

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, trace)
        cluster, rng = self.cluster, random.Random(f"{plan.seed}/leases")
        self.rules = leases.LeaseRules(cluster)
        cluster.world.after = self.rules.check
        cluster.unleased = set()
        leases.tell_wishes(cluster)
        self._entries_a_turn = rng.choice((1, applier.APPLY_ENTRIES_A_TURN))
        if rng.random() < 2 / 3:
            leases.set_rates(cluster, rng)

    def run(self) -> Report:
        """Raises Violation."""
        with patch.object(applier, "APPLY_ENTRIES_A_TURN", self._entries_a_turn):
            return super().run()

    def _make_client(self, number: int, profile: Profile) -> Client:
        kind = leases.LeaseRoamer if isinstance(self.cluster, CoreCluster) else leases.LeaseClient
        return kind(self.cluster, number, f"{self.plan.seed}", profile.workload)

    def _fault(self, kind: str) -> Fault:
        return leases.ACTS.get(kind) or super()._fault(kind)

    def _heal(self) -> None:
        super()._heal()
        self.clients[0]._write()  # the schedule ends when it is acknowledged

    def _check_expiry(self) -> None:
        """No key has a time to live."""

    def _report(self) -> Report:
        report = super()._report()
        report.counts.update(self.rules.counts)
        report.counts["reads by a lease"] = sum(reads.lease_reads for reads in self.cluster.reads)
        return report


class LeaseReshapeSchedule(LeaseSchedule, ReshapeSchedule):
    """The same while shards split, merge and move."""

    def _settings(self, rng: random.Random) -> dict[str, Any]:
        return {"policy": Policy()}


class RoundSchedule(LeaseSchedule):
    """See rounds.py."""

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, trace)
        self.cluster.unleased = None
        leases.tell_wishes(self.cluster)

    def _make_client(self, number: int, profile: Profile) -> Client:
        self._reader = rounds.BarrierClient(self.cluster, number, f"{self.plan.seed}", profile.workload)
        return self._reader

    def _fault(self, kind: str) -> Fault:
        return rounds.ACTS.get(kind) or super()._fault(kind)

    def _report(self) -> Report:
        report = super()._report()
        report.counts["barriers checked"] = self._reader.barriers
        return report


def schedule_of(plan: Plan, trace: Callable[[str], None] | None = None) -> Schedule:
    """Creates the schedule for a plan's profile."""
    profile = PROFILES[plan.profile]
    if plan.profile == "rounds":
        return RoundSchedule(plan, trace)
    if profile.scenes:
        return (LeaseReshapeSchedule if has_reshapes(profile, plan.seed) else LeaseSchedule)(plan, trace)
    if profile.consumers:
        return (ReaderSchedule if plan.profile == "readers" else QueueSchedule)(plan, trace)
    if plan.profile == "time":
        return TimeSchedule(plan, trace)
    if plan.profile == "idempotency":
        return IdempotencySchedule(plan, trace)
    if profile.settings:
        return EvictionSchedule(plan, trace)
    return (ReshapeSchedule if profile.reshapes else Schedule)(plan, trace)
