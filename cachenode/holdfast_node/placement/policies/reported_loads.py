"""The reported load of nodes and shards, and what the planner remembers of it.

None of this is replicated.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from holdfast_node.cache.results import QueueStats
from holdfast_node.placement.node_messages import MemoryReport

Key = bytes

DOWN_AFTER = 2.0
"""Seconds without a report after which a node counts as down: four missed reports. See Node.heard_ms_ago."""
HOT_OPS_PER_S = 500
"""The rate below which a shard is not considered the reason why its node is busy."""
ROUNDS = 10
"""The number of rounds whose loads the planner remembers. A round takes at least a second."""


class NodeLoad(NamedTuple):
    """A node's load, from its latest report.

    Attributes:
        heard_ms_ago: The age of the report.
        down_ms: How long the node has been down, judging by its missing reports. It is 0 if the node is up,
            and None if the placement leader has not waited long enough to know.
        busy_percent: The load of the node's event loop.
        bytes: The total size of the node's replicas.
        disk_full: Whether the disk is full, slow or unusable. Such a node gets no replicas or leaderships.
        spare_cpu_percent: How much more of a core the node could get, or None if it does not report that.
        memory: The memory report, whose limit is 0 if the node sends none.
        machine: An id shared by all nodes on one running kernel, or '' if unknown.
        reached_nodes: How many nodes this one reaches, including itself, or 0 if unknown.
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
        """Whether the report is older than `DOWN_AFTER`.

        Unlike `down_ms`, this is known as soon as a new placement leader takes over.
        """
        return self.heard_ms_ago > 1000 * DOWN_AFTER


class ShardLoad(NamedTuple):
    """A shard's load, from the latest report of its leader.

    Attributes:
        leader: The leader's node id, or 0 if unknown.
        bytes: The size of each replica, counting a key as len(key) + len(value) + 64.
        middle, middle_by_load: The cuts that halve the shard by bytes and by load, aligned to units, or b''
            if there is no such cut.
        hot_key: The key that takes most of the load, in the form that clients use, or None.
        has_quorum: Whether a majority has confirmed the leader.
        queues: The stats of each consumer's queue.
        memory_bytes: The memory that a node needs for the keys and queues, or 0 if unknown.
        permanent_bytes: The part of `bytes` that the keys without a TTL take.
    """

    leader: int = 0
    keys: int = 0
    bytes: int = 0
    ops_per_s: int = 0
    middle: Key = b""
    middle_by_load: Key = b""
    hot_key: Key | None = None
    has_quorum: bool = True
    queues: tuple[QueueStats, ...] = ()
    memory_bytes: int = 0
    permanent_bytes: int = 0

    @property
    def bytes_with_queues(self) -> int:
        return self.bytes + sum(queue.bytes for queue in self.queues)


class Loads(NamedTuple):
    """The loads of all nodes, by id, and shards, by group."""

    nodes: Mapping[int, NodeLoad] = {}
    shards: Mapping[int, ShardLoad] = {}

    def node(self, node: int) -> NodeLoad:
        """Returns a node's load, in which `down_ms` is None if the node has never reported."""
        return self.nodes.get(node, _UNREPORTED)

    def current_shards(self) -> dict[int, ShardLoad]:
        """Returns the loads of the shards whose leader is still reporting.

        The planner, in contrast, also uses the last report of a dead leader.
        """
        heard = {number for number, node in self.nodes.items() if not node.is_outdated}
        return {group: load for group, load in self.shards.items() if load.leader in heard}

    def with_broken_links(self) -> set[int]:
        """Returns the nodes that reach fewer peers than the best-connected node does.

        Such a node would give up a leadership that is transferred to it.
        """
        reached = {number: node.reached_nodes for number, node in self.nodes.items() if not node.is_outdated}
        most = max(reached.values(), default=0)
        return {number for number, count in reached.items() if 0 < count < most}

    def lacks_majority(self, replicas: Sequence[int]) -> bool:
        """Returns whether at least half of these nodes are down.

        A dead leader's last report cannot show that.
        """
        return 2 * sum(bool(self.node(node).down_ms) for node in replicas) >= len(replicas)


_UNREPORTED = NodeLoad(down_ms=None)


class Trial(NamedTuple):
    """An experimental split of a busy shard, whose effect on the load is still being measured.

    Attributes:
        group, why: The source of the split, and the reason in its plan.
        leader, new_leader: The leader of the source, and the leader of the right half.
        ops_per_s, busy_percent: The source's rate and its leader's load before the split.
    """

    group: int
    why: str
    leader: int
    new_leader: int
    ops_per_s: int
    busy_percent: int


class PlannerMemory(NamedTuple):
    """The state carried from one planner round to the next. A new placement leader starts without it.

    Attributes:
        recent: The loads of the last ROUNDS rounds, the latest last.
    """

    recent: tuple[Loads, ...] = ()
    trials: tuple[Trial, ...] = ()


NO_MEMORY = PlannerMemory()
