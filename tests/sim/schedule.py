"""Runs one plan: a cluster, its clients and its faults. Returns a report."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from holdfast_node import limits
from holdfast_raft.simulation import MachineGone, usual_seconds
from holdfast_raft.transport.messages import PeerMessage
from holdfast_raft.wal.records import LogShortened, WalDamaged

from tests.sim import violation as rule
from tests.sim.clients import Client
from tests.sim.cluster import SimNode
from tests.sim.faults import FAULTS, ROOMY, Fault
from tests.sim.oracle import Listener
from tests.sim.plan import PROFILES, Act, Plan, Profile
from tests.sim.shards import ShardCluster
from tests.sim.violation import STARTS, Violation


class Least(NamedTuple):
    """A schedule with smaller numbers does not count, because it proves nothing.

    after_healing: writes that it must acknowledge then.
    """

    acknowledged: int = 50
    steps: int = 500
    faults: int = 3
    after_healing: int = 5


LEAST = Least()
PATIENCE = 12.0
"""Without faults, writes must succeed and all replicas must agree within so many seconds."""
EXPIRY_SECONDS = 0.2
"""Expired keys must be removed within this time. Holdfast promises 0.1 s while there is a leader."""
SLICE = 0.1
STEPS_A_SLICE = 4000
"""No load in these tests causes so many events in this time. More mean an endless loop."""


@dataclass
class Report:
    """The result of a schedule."""

    steps: int = 0
    acknowledged: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    counts: Counter[str] = field(default_factory=Counter)
    crash_points: set[tuple[str, str]] = field(default_factory=set)
    least: Least = LEAST

    @property
    def counted(self) -> bool:
        """Whether enough happened to prove something."""
        return (
            self.steps >= self.least.steps
            and self.acknowledged >= self.least.acknowledged
            and sum(self.faults.values()) >= self.least.faults
        )


PIECES: tuple[dict[str, int], ...] = ({}, {"append_entries": 1}, {"append_entries": 2, "bulk_bytes": 300})
"""How entries are sent: together, one by one, or on both lanes."""
ENTRY_BYTES = 4000
"""The limit for an entry. A quarter of the small segments must be enough for it."""
PRODUCT = (logging.getLogger("holdfast_raft"), logging.getLogger("holdfast_node"))


class Schedule:
    least = LEAST

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        """trace: called with each line of the trace. None: there is no trace."""
        self.plan = plan
        profile = PROFILES[plan.profile]
        self._trace = trace
        self.healthy = False
        """Whether all faults are healed for good."""
        self.fired: Counter[str] = Counter()
        self.failed_wals: set[int] = set()
        """Nodes whose WAL has failed, even if their process does not know it yet."""
        self.crash_points: set[tuple[str, str]] = set()
        self.cluster = self._make_cluster(profile)
        world = self.cluster.world
        self._began = world.now
        network = self.cluster.network
        network.coalesce, network.split = profile.coalesce, profile.split
        self.clients = [self._make_client(number, profile) for number in range(plan.clients)]
        for act in plan.acts:
            self.later(act.at, lambda act=act: self._fire(act))  # type: ignore[misc]
        if trace is not None:
            self._listen()

    def _make_cluster(self, profile: Profile) -> ShardCluster:
        plan = self.plan
        return ShardCluster(
            plan.seed,
            policy=profile.policy,
            nodes=plan.replicas,
            groups=tuple(range(2, 2 + plan.groups)),
            log_limits=replace(profile.log_limits, **PIECES[plan.pieces]),
            wal_options=profile.wal,
        )

    def _make_client(self, number: int, profile: Profile) -> Client:
        return Client(self.cluster, number, f"{self.plan.seed}", profile.workload)

    def run(self) -> Report:
        """Runs the schedule. Raises Violation."""
        entry_bytes, limits.ENTRY_BYTES_MAX = limits.ENTRY_BYTES_MAX, ENTRY_BYTES
        listener = Listener(self.cluster.oracle)
        for logger in PRODUCT:
            logger.addHandler(listener)
            logger.propagate = False
            logger.setLevel(logging.ERROR)
        try:
            self._run()
        except Violation:
            raise
        except Exception as error:
            raise Violation(rule.REPLICA_STOPPED, f"the product raised {error!r}") from error
        finally:
            limits.ENTRY_BYTES_MAX = entry_bytes
            for client in self.clients:
                self.trace(f"client {client.number}: {client.outcomes} {client.read}")
            for logger in PRODUCT:
                logger.removeHandler(listener)
                logger.propagate = True
                logger.setLevel(logging.NOTSET)
        return self._report()

    def _run(self) -> None:
        end = max([self.plan.seconds, *(act.at + act.lasts for act in self.plan.acts)])
        self._run_for(end)
        world = self.cluster.world
        self._run_for(max(world.hangs_until.values(), default=0.0) - world.now)
        self._heal()
        before = self._acknowledged()
        within = self.cluster.world.now + PATIENCE
        while self._acknowledged() < max(self.least.acknowledged, before + self.least.after_healing):
            if self.cluster.world.now > within:
                raise Violation(
                    rule.LIVENESS,
                    f"only {self._acknowledged() - before} writes were acknowledged within {PATIENCE} s after"
                    " all faults were healed",
                )
            self._run_for(self.least.after_healing * 0.02)
        for client in self.clients:
            client.writing = False
        within = self.cluster.world.now + PATIENCE
        while not self._settled():
            if self.cluster.world.now > within:
                raise Violation(rule.CONVERGENCE, self._describe_state())
            self._run_for(0.05)
        self._compare()
        self._check_expiry()

    def _run_for(self, seconds: float) -> None:
        world = self.cluster.world
        end = world.now + seconds
        while world.now < end:
            before = world.steps
            world.run_for(min(SLICE, end - world.now))
            self.cluster.oracle.check(0)
            if world.steps - before > STEPS_A_SLICE:
                raise Violation(rule.SPIN, f"{world.steps - before} events in {SLICE} s at time {world.now}")

    def _acknowledged(self) -> int:
        return sum(client.acknowledged for client in self.clients)

    # ---- faults --------------------------------------------------------------------------------------

    def later(self, seconds: float, act: Callable[[], None]) -> None:
        """Runs `act` later, unless all faults are healed by then."""
        world = self.cluster.world
        world.at(world.now + seconds, lambda: None if self.healthy else act())

    def target(self, act: Act) -> SimNode:
        """The node for a fault."""
        if act.target == 0:
            leader = self.cluster.leader(min(self.cluster.groups))
            if leader is not None:
                return leader
        number = act.target or act.how % len(self.cluster.nodes) + 1
        return self.cluster.nodes[number]

    def pair(self, act: Act) -> tuple[int, int]:
        """A node and one of its peers. In a cluster of one node, the same number twice."""
        node = self.target(act)
        others = [other.number for other in self.cluster.others(node)]
        return node.number, others[act.how % len(others)] if others else node.number

    def start(self, node: SimNode) -> None:
        """Starts a stopped node. If its disk fails it may stay stopped; `_heal` starts it again."""
        if node.driver is not None:
            return
        self.failed_wals.discard(node.number)
        try:
            node.start()
        except MachineGone:
            pass
        except (WalDamaged, LogShortened) as refusal:
            raise Violation(STARTS, f"node {node.number} refuses to start: {refusal}") from refusal
        except OSError as error:
            node.kill()
            if node.disk.fail is None and node.disk.space == ROOMY:
                raise
            self.trace(f"node {node.number} cannot start: {error}")

    def _fault(self, kind: str) -> Fault:
        return FAULTS[kind]

    def _fire(self, act: Act) -> None:
        heal = self._fault(act.kind)(self, act)
        self.trace(f"FAULT {act.kind} {self._named(act)}" + ("" if heal else ": no effect"))
        if heal is None:
            return
        self.fired[act.kind] += 1

        def end() -> None:
            heal()
            self.trace(f"healed: {act.kind} {self._named(act)}")

        self.later(act.lasts, end)

    def _named(self, act: Act) -> str:
        return f"(act {self.plan.acts.index(act)}, target {act.target or 'leader'}, how {act.how})"

    def _heal(self) -> None:
        """Heals everything except wiped disks."""
        self.trace("all faults are healed")
        self.healthy = True
        cluster = self.cluster
        network = cluster.network
        network.link_seconds.clear()
        network.notice_seconds = (0.0, 0.0)
        for node in cluster.nodes.values():
            node.seconds.update(usual_seconds())
            node.disk.fail = node.disk.after = None
            node.disk.space = ROOMY
            cluster.world.resume(node.number)
            if node.driver is not None and node.number in self.failed_wals:
                node.lose_power()  # its disk has failed, but the process does not know it yet
            self.start(node)
            for other in cluster.others(node):
                network.unstall(node.number, other.number)
                network.heal(node.number, other.number)

    # ---- the end -------------------------------------------------------------------------------------

    def _replicas(self) -> list[SimNode]:
        return [node for node in self.cluster.nodes.values() if node.driver is not None and node.machines]

    def _settled(self) -> bool:
        if not all(client.idle for client in self.clients):
            return False
        for number in self.cluster.groups:
            groups = [node.group(number) for node in self._replicas()]
            places = {(g.applied_index, g.commit_index, g.journal.last_index) for g in groups}
            if len(places) != 1 or len(set(places.pop())) != 1 or not any(g.is_leader for g in groups):
                return False
        return len(self._replicas()) == len(self.cluster.nodes) - len(self.cluster.wiped)

    def _describe_state(self) -> str:
        groups = {
            (node.number, number): repr(node.group(number))
            for node in self._replicas()
            for number in self.cluster.groups
        }
        idle = [client.idle for client in self.clients]
        return f"{PATIENCE} s after all faults were healed: {groups}, clients idle {idle}"

    def _numbers(self) -> Iterable[int]:
        """The groups whose final state is compared."""
        return self.cluster.groups

    def _compare(self) -> None:
        for number in self._numbers():
            book = self.cluster.oracle.books[number]
            for node in self._replicas():
                where = f"node {node.number}, group {number}, at the end"
                state = node.shard(number).state
                book.check_contents(where, state)
                book.check_digest(where, node.group(number).applied_index, state)

    def _check_expiry(self) -> None:
        """With a leader, no key may be overdue."""
        self._run_for(EXPIRY_SECONDS)
        for number in self._numbers():
            leader = self.cluster.leader(number)
            if leader is None:
                continue
            shard = leader.shard(number)
            due, stamp_ms = shard.state.next_deadline(), shard.stamp_ms()
            if due is not None and due + EXPIRY_SECONDS * 1000 < stamp_ms:
                raise Violation(
                    rule.EXPIRED_LATE,
                    f"group {number}: a key that expired at {due} is still there at {stamp_ms}",
                )

    def _report(self) -> Report:
        cluster, report = self.cluster, Report(least=self.least)
        oracle, network = cluster.oracle, cluster.network
        report.steps = cluster.world.steps
        report.acknowledged = self._acknowledged()
        report.crash_points = self.crash_points
        self.fired["callback"] = sum(client.failed_callbacks for client in self.clients)
        report.faults = +self.fired
        counts = report.counts
        counts["leader changes"] = oracle.leader_changes
        counts["snapshots taken"] = cluster.taken
        counts["snapshots installed"] = cluster.installed
        counts["ages checked"] = oracle.ages
        counts["ages checked asleep"] = oracle.ages_asleep
        counts["messages delivered"] = network.delivered
        counts["messages lost"] = network.lost
        counts["messages coalesced"] = network.coalesced
        counts["messages split"] = network.splits
        counts["keys expired"] = sum(book.expired for book in oracle.books.values())
        counts["ends of keys judged"] = sum(book.lifetimes.judged for book in oracle.books.values())
        counts["keys evicted"] = sum(book.evicted for book in oracle.books.values())
        for client in self.clients:
            counts.update({f"reads {level.lower()}": n for level, n in client.read.items()})
            counts.update({f"writes {outcome}": n for outcome, n in client.outcomes.items()})
        return report

    # ---- the trace -----------------------------------------------------------------------------------

    def trace(self, what: str) -> None:
        """Adds a line to the trace."""
        if self._trace is not None:
            self._trace(f"{self.cluster.world.now - self._began:9.5f}  {what}")

    def _listen(self) -> None:
        network, promises = self.cluster.network, self.cluster.promises

        def observe(source: int, target: int, message: PeerMessage) -> None:
            self.trace(f"{source} -> {target}  {message}")
            promises.observe(source, target, message)

        network.observe = observe
        self.cluster.trace = self.trace
