"""A simulated cluster of whole nodes without their RPC services: NodeCore, placement and shards, with an
oracle.

The placement group starts on the first three nodes, and the shards of one namespace on some of all nodes.
Clocks, disks, threads, the network and the load of the nodes are simulated. So is the file with the last
cluster metadata: it is a value that a power loss can set back.
"""

from __future__ import annotations

import itertools
import traceback
from collections.abc import Callable, Iterator
from typing import Any

from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, ShardMap
from holdfast.shardmap import Shard as MapEntry
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.namespace_limits import Limits
from holdfast_node.node.initial_cluster import InitialCluster
from holdfast_node.node.learner import LearnerStateMachine
from holdfast_node.node.node import NodeCore
from holdfast_node.node.replica import LocalReplica, ReplicaState
from holdfast_node.placement.cluster import PLACEMENT_GROUP, Namespace, Node, StoredShard
from holdfast_node.placement.commands import Bootstrap
from holdfast_node.placement.node_messages import ClusterMetadata, NodeMetadata
from holdfast_node.placement.replica import PlacementReplica
from holdfast_node.shard.shard import Shard
from holdfast_raft.node.driver import Driver
from holdfast_raft.state_machine import StateMachine
from holdfast_raft.wal.wal import Wal

from tests.sim.cluster import SimNode
from tests.sim.core_node import BareCoreNode
from tests.sim.lineage import LineageBook
from tests.sim.lineage_oracle import LineageOracle
from tests.sim.shards import ShardCluster, SimShard, WatchedWal
from tests.sim.violation import Violation

NAMESPACE = "n"
PLACEMENT_NODES = (1, 2, 3)


class CoreShard(SimShard):
    """A shard whose applies are all checked, also against its source groups."""

    _cluster: CoreCluster

    def apply(self, index: int, term: int, data: bytes, context: object | None) -> object:
        results = super().apply(index, term, data, context)
        self._cluster.applied(self.entry.group)
        return results

    def bind(self, group: Any, driver: Any) -> None:
        self._cluster.opened(self._cluster.nodes[self.node], group)
        super().bind(group, driver)


class WatchedCore(NodeCore):
    """A node's core. All its replicas of the placement group are checked, however they are created."""

    sim: CoreNode

    def make_replica(self, entry: MapEntry, state: ReplicaState | None) -> LocalReplica:
        replica = super().make_replica(entry, state)
        if isinstance(replica, PlacementReplica):
            self.sim.watch_placement(replica, has_inherited_state=state is not None)
        return replica


class CoreNode(BareCoreNode):
    """A node whose replicas the oracle checks."""

    cluster: CoreCluster
    core_class = WatchedCore

    def __init__(self, cluster: CoreCluster, number: int) -> None:
        super().__init__(cluster, number)
        self._news: list[ClusterMetadata] = []
        self._rng = cluster.world.rng_of(f"news {number}")

    def make_core(self, driver: Driver) -> NodeCore:
        self._watch_driver()
        self.metadata = self._news[-1] if self._news else None
        core = super().make_core(driver)
        core.sim = self
        return core

    def save_metadata(self, metadata: ClusterMetadata) -> None:
        self._news.append(metadata)

    def lose_power(self) -> None:
        """The metadata that was saved last may not be on disk."""
        super().lose_power()
        if self._rng.random() < 0.4:
            del self._news[self._rng.randint(-2, -1) :]

    def make_shard(self, core: NodeCore, entry: MapEntry, state: State | None) -> Shard:
        cluster = self.cluster
        if state is not None:
            cluster.lineage.created(self.number, entry, state)
        return CoreShard(
            cluster,
            self,
            entry,
            core.policy_of(entry.namespace),
            state=state,
            sealing=core.local_replicas.sealing,
            replicas_of=core.addresses.replicas_of,
        )

    # ---- under the oracle's eyes ---------------------------------------------------------------------

    def _watch_driver(self) -> None:
        """Reports copies and ends of replicas to the oracle before they happen."""
        driver, cluster = self.driver, self.cluster
        assert driver is not None
        retire, start_copy = driver.retire_group, driver.start_copy

        def retire_group(group: int) -> None:
            cluster.lineage.retiring(self.number, group)
            retire(group)
            cluster.lineage.changed(self.number)

        def copying(group: int, source: int, machine: Any, *others: Any, **more: Any) -> Any:
            self._watch_copy(source, machine)
            cluster.copying(self.number, group)
            return start_copy(group, source, machine, *others, **more)

        driver.retire_group, driver.start_copy = retire_group, copying  # type: ignore[method-assign]

    def _watch_copy(self, source: int, following: LearnerStateMachine) -> None:
        """Checks each entry that a copy applies against the book of its source."""
        apply, cluster = following.apply, self.cluster
        line = cluster.lineage.placement

        def checked_apply(index: int, term: int, data: bytes, context: object | None) -> object:
            results: Any = apply(index, term, data, context)
            if source in line.books:
                state: Any = following.state
                cluster.run_check(lambda: line.applied(self.number, source, index, term, data, state))
                cluster.run_check(cluster.oracle.check_new_replicas)
                return results
            book = cluster.lineage.shard_books[source]
            held: Any = following.state
            cluster.run_check(
                lambda: book.applied(self.number, index, term, data, results, held, cluster.world.now)
            )
            cluster.applied(source)
            return results

        following.apply = checked_apply  # type: ignore[method-assign]

    def watch_placement(self, replica: PlacementReplica, *, has_inherited_state: bool) -> None:
        """is_born: it starts with the state of another group."""
        apply, bind, cluster, group = replica.apply, replica.bind, self.cluster, replica.entry.group
        line = cluster.lineage.placement
        if has_inherited_state:
            line.created(self.number, group, replica.state.digest())

        def checked_apply(index: int, term: int, data: bytes, context: object | None) -> object:
            result = apply(index, term, data, context)
            cluster.run_check(lambda: line.applied(self.number, group, index, term, data, replica.state))
            cluster.run_check(cluster.oracle.check_new_replicas)
            if cluster.trace is not None:
                cluster.trace(f"node {self.number} applies placement {group}/{index}: {result}")
            return result

        def bound(opened: Any, driver: object) -> None:
            cluster.opened(self, opened)
            bind(opened, driver)

        replica.apply, replica.bind = checked_apply, bound  # type: ignore[method-assign]

    # ---- facts ---------------------------------------------------------------------------------------

    @property
    def machines(self) -> dict[int, StateMachine]:  # type: ignore[override]
        """The state machines of the current replicas."""
        groups = self.driver.groups if self.driver is not None else {}
        return {number: group.machine for number, group in groups.items()}

    @machines.setter
    def machines(self, _: object) -> None:
        """Ignored: the machines are found when they are needed."""

    @property
    def up(self) -> bool:
        """Whether the process has finished its start."""
        return self.driver is not None and hasattr(self, "core") and self.core.driver is self.driver

    def clock_ms(self) -> int:
        """The node's wall clock."""
        assert self.driver is not None
        return self.driver.clock.wall_ms()


class CoreCluster(ShardCluster):
    oracle: LineageOracle

    def __init__(
        self,
        seed: int,
        *,
        policy: Policy,
        nodes: int,
        replicas: int = 3,
        cuts: tuple[bytes, ...] = (),
        together: bool = False,
        eviction_policy: str = "",
        **limits: Any,
    ) -> None:
        """Creates and starts the nodes.

        Args:
            replicas: of each shard.
            cuts: the boundaries of the first shards.
            together: the first shards are on the same nodes. Otherwise each starts one node further.
            eviction_policy: the name of the namespace's policy; '': CLOCK.
            policy, limits: see ShardCluster.
        """
        space = Namespace(
            NAMESPACE,
            policy.budget_bytes,
            policy.eviction,
            replicas=replicas,
            limits=Limits(*policy.limit),
            eviction_policy=eviction_policy,
        )
        self.beginning = beginning(nodes, space, cuts, together=together)
        self.check_entry: Callable[[LineageBook], None] = lambda _: None
        """Called with the book of a shard after each apply. It may raise Violation."""
        self.listeners: list[Callable[[str, int], None]] = []
        """Called with each step of a plan: the name of the step and the id of the plan."""
        self.copies_begun = 0
        self._sealed: dict[int, int] = {}
        super().__init__(seed, policy=policy, nodes=nodes, groups=(PLACEMENT_GROUP,), **limits)

    @property
    def lineage(self) -> LineageOracle:
        return self.oracle

    def make_oracle(self) -> LineageOracle:
        return LineageOracle(self)

    def make_node(self, number: int) -> CoreNode:
        return CoreNode(self, number)

    def core_nodes(self) -> Iterator[CoreNode]:
        """The running nodes, by number."""
        for node in self.nodes.values():
            assert isinstance(node, CoreNode)
            if node.up:
                yield node

    # ---- under the oracle's eyes ---------------------------------------------------------------------

    def opened(self, node: SimNode, group: Any) -> None:
        self.groups[group.id] = tuple(sorted(group.members))
        self.oracle.changed(node.number)
        self._watch_replies(node, group)

    def run_check(self, act: Callable[[], None]) -> None:
        """Runs a check. A violation is raised at the end of the event."""
        try:
            act()
        except Violation as error:
            self.oracle.fail(error)
        except Exception as defect:  # a bug of the oracle: the replica must not handle it as its own
            self.oracle.fail(Violation("a bug of the oracle", traceback.format_exc(limit=-3)))
            raise AssertionError from defect

    def applied(self, group: int) -> None:
        """A replica has applied an entry of a shard, and the book contains it."""
        self.run_check(self.oracle.check_new_replicas)
        self.run_check(lambda: self.check_entry(self.book(group)))
        sealed = self.book(group).sealed
        if sealed is not None and self._sealed.get(group) != sealed.plan:
            self._sealed[group] = sealed.plan
            self.happened("sealed" if sealed.decides else "half-sealed", sealed.plan)

    def copying(self, node: int, target: int) -> None:
        """A node starts a copy."""
        self.copies_begun += 1
        self.oracle.changed(node)
        for plan in self.oracle.placement.plans.values():
            if any(t.group == target for t in plan.targets):
                self.happened("copying", plan.id)

    def happened(self, what: str, plan: int) -> None:
        """A plan has reached a step for the first time."""
        if self.trace is not None:
            self.trace(f"plan {plan}: {what}")
        for listener in list(self.listeners):
            listener(what, plan)

    def open_wal(self, node: SimNode) -> Wal:
        wal = WatchedWal.open(node.disk, self.wal_options, node.check_log)
        assert isinstance(wal, WatchedWal)
        for number, found in wal.recovered.items():
            if found.created is None or number not in self.oracle.books:
                continue
            before = found.base[1]
            for data, index, term in found.entries:
                if index > found.created.base_index:  # earlier entries belong to the source
                    self.oracle.books[number].appended(index, term, before, data, node.number, self.world.now)
                before = term

        def watch(group: int, index: int, term: int, data: bytes) -> None:
            assert node.driver is not None
            opened = node.driver.groups.get(group)
            if opened is None:
                return  # a copy: its applies are checked elsewhere
            before = opened.journal.last_term
            self.run_check(self.oracle.check_new_replicas)
            self.run_check(
                lambda: self.oracle.books[group].appended(
                    index, term, before, data, node.number, self.world.now
                )
            )
            self.note_proposal(node, group)

        wal.watcher = watch
        return wal

    # ---- placement -----------------------------------------------------------------------------------

    def placement_leader(self) -> CoreNode | None:
        """The node that leads the placement group and has a shard map."""
        leading = [n for n in self.core_nodes() if n.core.controller is not None and n.core.controller.leads]
        return max(leading, key=_recency, default=None)

    @property
    def placement_group(self) -> int:
        """The current placement group."""
        return self.oracle.placement.present.group

    def book(self, group: int) -> LineageBook:
        return self.oracle.shard_books[group]


def _recency(node: CoreNode) -> tuple[int, int]:
    """Orders by the later placement group, then by the higher term."""
    replica = node.core.placement
    assert replica is not None, "it conducts"
    return replica.entry.group, node.group(replica.entry.group).term


def address_of(number: int) -> str:
    """The address of a node, from which `node_at` returns its number."""
    return f"node:{number}"


def node_at(address: str) -> int:
    """The number of the node with this address."""
    return int(address.rpartition(":")[2])


def beginning(
    nodes: int, space: Namespace, cuts: tuple[bytes, ...], *, together: bool = False
) -> InitialCluster:
    """A cluster with one namespace, as its configuration would define it."""
    numbers = range(1, nodes + 1)
    entries: list[MapEntry] = []
    rows: list[StoredShard] = []
    bounds = (b"", *cuts, b"")
    for group, (start, end) in enumerate(itertools.pairwise(bounds), PLACEMENT_GROUP + 1):
        turn = 0 if together else group - PLACEMENT_GROUP - 1
        members = tuple((turn + i) % nodes + 1 for i in range(space.replicas))
        replicas = tuple(Replica(number, address_of(number)) for number in members)
        entries.append(MapEntry(NAMESPACE, KeyRange(start, end), group, 1, replicas, 0))
        rows.append(StoredShard(group, NAMESPACE, start, end, members, 1))
    spaces = (space._replace(replicas=0, unit_separator=b""),)
    news = tuple(NodeMetadata(number, address_of(number), "", "") for number in numbers)
    placement = tuple(number for number in numbers if number in PLACEMENT_NODES)
    first = Bootstrap(
        tuple(Node(number, address_of(number)) for number in numbers),
        (space,),
        tuple(rows),
        placement,
        level=LEVEL_MAX,
    )
    return InitialCluster(
        ClusterMetadata(ShardMap(1, entries), news, placement, spaces, PLACEMENT_GROUP), first
    )
