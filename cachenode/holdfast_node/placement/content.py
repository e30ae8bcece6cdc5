"""The data of the placement group's state, and queries on it.

Invariants:
- The shards of a namespace cover every key exactly once (ShardMap checks this for each new map).
- The replicas of every shard are known nodes. Every source of a plan before RETIRE is in the map or is the
  placement group, and no two open plans share a source.
- A sealed state does not change any more, except that the Abort of another plan can raise `max_aborted_plan`.
- The epoch increases by one with every change of the cluster metadata: shards, nodes, namespaces, the feature
  level, and the location of the placement group.
Changes are made by state.py and the modules that it calls.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from holdfast._shared.hosts import HostRule
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.units import Units

from holdfast_node.access.table import AccessTable
from holdfast_node.cache.seal import Sealed
from holdfast_node.feature_levels import FIVE_REPLICAS_LEVEL, PAGES_LEVEL
from holdfast_node.placement.cluster import (
    PLACEMENT_GROUP,
    PLACEMENT_NAMESPACE,
    PLACEMENT_REPLICAS,
    REPLICAS_USUAL,
    Namespace,
    Node,
    PlannerRule,
    Planning,
    Refusal,
    ShardRow,
)
from holdfast_node.placement.plan import Phase, Plan, Source

ENDED_MAX = 500
"""Ended plans that are stored; the oldest are dropped first."""


class Answer(NamedTuple):
    """The command succeeded, or nothing needed to change.

    Attributes:
        epoch: of the map after the command.
        explanation: what changed, for the operator.
        changed: False: the state already was as requested.
        node, namespace, plan, planning: the object of the command, after it.
    """

    epoch: int
    explanation: str = ""
    changed: bool = True
    node: Node | None = None
    namespace: Namespace | None = None
    plan: Plan | None = None
    planning: Planning | None = None


Result = Answer | Refusal


class Content:
    """See the module docstring.

    Attributes:
        epoch: of the map; 0: there is none yet.
        level: the active feature level.
        incarnation: of the cluster; 0 at level 0.
        access: users, roles and tokens. It has a version of its own, and does not change the epoch.
        next_node, next_group, next_plan: the next ids to assign; none is ever reused.
        nodes, namespaces, shards: by id, name, group.
        plans: open plans, by id.
        ended: ended plans by id, in the order in which they ended.
        by_hand: open plans that an operator requested.
        placement: the placement group itself. It is not in `shards`, because it holds no keys.
        sealed: the Seal that ended this group; None: it is active.
        max_aborted_plan: the highest plan id that was aborted in this group's log.
    """

    def __init__(self) -> None:
        self.epoch = 0
        self.level = 0
        self.incarnation = 0
        self.access = AccessTable()
        self.next_node = 1
        self.next_group = PLACEMENT_GROUP + 1
        self.next_plan = 1
        self.nodes: dict[int, Node] = {}
        self.namespaces: dict[str, Namespace] = {}
        self.shards: dict[int, ShardRow] = {}
        self.plans: dict[int, Plan] = {}
        self.ended: dict[int, Plan] = {}
        self.by_hand: set[int] = set()
        self.planning = Planning()
        self.placement = ShardRow(PLACEMENT_GROUP, PLACEMENT_NAMESPACE, b"", b"", (), 0)
        self.sealed: Sealed | None = None
        self.max_aborted_plan = 0
        self._map: ShardMap | None = None

    def copy_into(self, other: Content) -> None:
        """Makes `other` equal. Copies only the tables, because the rows are immutable."""
        for name, value in vars(self).items():
            setattr(other, name, value.copy() if isinstance(value, dict | set) else value)

    # ---- the map ---------------------------------------------------------------------------------------

    def shard_map(self) -> ShardMap:
        """The map at the current epoch, with addresses and without leaders."""
        if self._map is None:
            self._map = ShardMap(self.epoch, (self.entry(row) for row in self.shards.values()))
        return self._map

    def entry(self, row: ShardRow) -> Shard:
        """The map entry of a shard."""
        replicas = tuple(Replica(node, self.nodes[node].address) for node in row.replicas)
        units = self.hashed_by(row.namespace)
        return Shard(row.namespace, KeyRange(row.start, row.end), row.group, row.epoch, replicas, 0, units)

    def splits_by_size(self) -> bool:
        """As the nodes are told: see ClusterMetadata."""
        return self.level >= PAGES_LEVEL and PlannerRule.SPLIT_BY_SIZE not in self.planning.paused

    def step_epoch(self) -> int:
        """Increases the epoch, after a change of the cluster metadata."""
        self.epoch += 1
        self._map = None
        return self.epoch

    def row(self, namespace: str) -> list[ShardRow]:
        """A namespace's shards in key order."""
        return sorted((s for s in self.shards.values() if s.namespace == namespace), key=lambda s: s.start)

    def row_of(self, group: int) -> ShardRow | None:
        """A shard of the map, or the placement group; None: neither has this id."""
        return self.placement if group == self.placement.group else self.shards.get(group)

    def space_of(self, row: ShardRow) -> Namespace:
        """The namespace whose settings apply to the row."""
        if not row.is_placement:
            return self.namespaces[row.namespace]
        # An older placement leader would shrink it again.
        replicas = PLACEMENT_REPLICAS if self.level >= FIVE_REPLICAS_LEVEL else REPLICAS_USUAL
        return Namespace(PLACEMENT_NAMESPACE, replicas=replicas)

    def source(self, group: int) -> Source:
        """The shard as the source of a plan."""
        row = self.row_of(group)
        assert row is not None, f"group {group} exists"
        return Source(group, row.start, row.end, row.replicas)

    def hashed_by(self, namespace: str) -> Units | None:
        """The units of a hashed namespace; None: it is not hashed, or it is the placement group's."""
        found = self.namespaces.get(namespace)
        return None if found is None else found.hashed_by

    # ---- nodes -----------------------------------------------------------------------------------------

    def members(self) -> dict[int, Node]:
        """The nodes that have joined and whose data directory is not lost."""
        return {node.id: node for node in self.nodes.values() if not (node.expected or node.gone)}

    def addresses(self) -> dict[int, str]:
        """The gRPC addresses of the members. The address of a gone node belongs to another one."""
        return {node.id: node.address for node in self.members().values()}

    def host_rule(self) -> HostRule:
        """For those who propose replicas. Applying a command never asks it: older releases lack it."""
        staying = (node.id for node in self.members().values() if not node.draining)
        return HostRule({node.id: node.address for node in self.nodes.values()}, staying)

    def at_address(self, address: str) -> Node | None:
        """The node that serves, or is expected, at the address."""
        return next((n for n in self.nodes.values() if n.address == address and not n.gone), None)

    def groups_on(self, node: int) -> list[int]:
        """Groups of the map with a replica on the node."""
        return sorted(row.group for row in self.shards.values() if node in row.replicas)

    def plans_for(self, node: int) -> list[int]:
        """Open plans that have a source or a target on the node."""
        return sorted(
            plan.id
            for plan in self.plans.values()
            if any(node in target.replicas for target in plan.targets)
            or any(node in source.replicas for source in plan.sources)
        )

    # ---- plans -----------------------------------------------------------------------------------------

    def plan(self, plan: int) -> Plan | None:
        """A plan, open or ended."""
        return self.plans.get(plan) or self.ended.get(plan)

    def plan_over(self, group: int) -> Plan | None:
        """The open plan that ends the group; else the open plan that created it."""
        ending = (plan for plan in self.plans.values() if any(s.group == group for s in plan.sources))
        making = (plan for plan in self.plans.values() if any(t.group == group for t in plan.targets))
        return next(ending, None) or next(making, None)

    def superseded(self) -> frozenset[int]:
        """Targets of plans in RETIRE that a later plan has already replaced."""
        in_use = {s.group for plan in self.plans.values() for s in plan.sources}
        in_use.update(self.shards, (self.placement.group,))
        return frozenset(group for group in self._retiring_targets() if group not in in_use)

    def _retiring_targets(self) -> Iterator[int]:
        for plan in self.plans.values():
            if plan.phase is Phase.RETIRE:
                yield from (target.group for target in plan.targets)
