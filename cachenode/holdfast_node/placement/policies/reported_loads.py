"""The load of nodes and shards, from their latest reports, and what the planner remembers of it.

Never replicated.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from holdfast_node.cache.results import QueueFigures
from holdfast_node.placement.node_messages import MemoryReport

Key = bytes

DOWN_AFTER = 2.0
"""Seconds without a report after which a node counts as down: four missed reports. See Node.heard_ms_ago."""
HOT_OPS_PER_S = 500
"""A shard with fewer operations/s is not the reason why its node is busy."""
ROUNDS = 10
"""Rounds of the planner whose loads it remembers. A round takes a second or more."""


class NodeLoad(NamedTuple):
    """A node, from its latest report.

    Attributes:
        heard_ms_ago: age of that report.
        down_ms: how long it has been down, by its missing reports; 0: it is up; None: unknown, because the
            placement leader has not waited long enough yet.
        busy_percent: load of its event loop.
        bytes: of its replicas.
        disk_full: its disk is full, or slow or unusable. It gets no replicas and no leaderships.
        spare_cpu_percent: how much more of a core it could get; None: it does not report that.
        memory: its limit is 0 if it does not report that.
        machine: equal for the nodes under one running kernel; '': unknown.
        reached_nodes: how many nodes it reaches, with itself; 0: unknown.
    """

    heard_ms_ago: int = 0
    down_ms: int | None = 0
    busy_percent: int = 0
    bytes: int = 0
    disk_full: bool = False
    spare_cpu_percent: int | None = None
    memory: MemoryReport = MemoryReport()
    machine: str = ""
    reached_nodes: int = 0

    @property
    def is_up(self) -> bool:
        return self.down_ms == 0

    @property
    def is_outdated(self) -> bool:
        """Whether its statistics show nothing about the present. A new leader knows that before `is_up`."""
        return self.heard_ms_ago > 1000 * DOWN_AFTER


class ShardLoad(NamedTuple):
    """A shard, from the latest report of its leader.

    Attributes:
        leader: node id; 0: unknown.
        bytes: counted as len(key) + len(value) + 64, on each of its replicas.
        middle, middle_by_load: cuts that divide it into halves by bytes and by load, aligned to units; b'':
            there is none.
        hot_key: a key with most of the load, in the form that clients use; None: there is none.
        has_quorum: whether a majority has confirmed its leader.
        queues: one for each consumer.
        memory_bytes: what a node must have for its keys and queues; 0: unknown.
    """

    leader: int = 0
    keys: int = 0
    bytes: int = 0
    ops_per_s: int = 0
    middle: Key = b""
    middle_by_load: Key = b""
    hot_key: Key | None = None
    has_quorum: bool = True
    queues: tuple[QueueFigures, ...] = ()
    memory_bytes: int = 0

    @property
    def bytes_with_queues(self) -> int:
        return self.bytes + sum(queue.bytes for queue in self.queues)


class Loads(NamedTuple):
    """The loads of all nodes, by id, and shards, by group."""

    nodes: Mapping[int, NodeLoad] = {}
    shards: Mapping[int, ShardLoad] = {}

    def node(self, node: int) -> NodeLoad:
        """The load of a node; its state is unknown if it never reported."""
        return self.nodes.get(node, _UNREPORTED)

    def current_shards(self) -> dict[int, ShardLoad]:
        """Those of `shards` whose leader still reports. The planner also goes by the last of a dead one."""
        heard = {number for number, node in self.nodes.items() if not node.is_outdated}
        return {group: load for group, load in self.shards.items() if load.leader in heard}

    def with_broken_links(self) -> set[int]:
        """The nodes that reach fewer nodes than another one does. They would hand a leadership back."""
        reached = {number: node.reached_nodes for number, node in self.nodes.items() if not node.is_outdated}
        most = max(reached.values(), default=0)
        return {number for number, count in reached.items() if 0 < count < most}

    def lacks_majority(self, replicas: Sequence[int]) -> bool:
        """Whether too many of these nodes are down. The last report of a dead leader cannot show that."""
        return 2 * sum(bool(self.node(node).down_ms) for node in replicas) >= len(replicas)


_UNREPORTED = NodeLoad(down_ms=None)


class Trial(NamedTuple):
    """A split by load whose effect is not known yet.

    Attributes:
        group, why: the source and the reason of its plan.
        leader, new_leader: of the source, and of the right half.
        ops_per_s, busy_percent: of the source and its leader before the split.
    """

    group: int
    why: str
    leader: int
    new_leader: int
    ops_per_s: int
    busy_percent: int


class Memory(NamedTuple):
    """What one round of the planner leaves to the next. A new placement leader starts without it.

    Attributes:
        recent: the loads of the last ROUNDS rounds, the latest last.
    """

    recent: tuple[Loads, ...] = ()
    trials: tuple[Trial, ...] = ()


NO_MEMORY = Memory()
