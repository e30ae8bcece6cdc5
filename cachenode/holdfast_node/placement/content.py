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

from collections.abc import Collection, Iterator
from typing import NamedTuple

from holdfast._shared.documents.groups import NO_GROUPS, Groups
from holdfast._shared.hosts import HostRule
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.units import Units

from holdfast_node.access.table import AccessTable
from holdfast_node.cache.seal import Sealed
from holdfast_node.feature_levels import PAGES_LEVEL, SAFE_DEFAULTS_LEVEL
from holdfast_node.placement.cluster import (
    PLACEMENT_GROUP,
    PLACEMENT_NAMESPACE,
    PLACEMENT_REPLICAS,
    Namespace,
    Node,
    PlannerRule,
    Planning,
    Refusal,
    StoredShard,
)
from holdfast_node.placement.plan import Kind, Phase, Plan, Source

ENDED_MAX = 500
"""The number of ended plans to keep. The oldest are dropped first."""


class Answer(NamedTuple):
    """The result of a command that succeeded or had nothing to change.

    Attributes:
        epoch: The epoch of the map after the command.
        explanation: A description of the change, for the operator.
        changed: False if the state already was as requested.
        node, namespace, plan, planning: The object that the command acted on, in its new state.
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
    """The replicated data of the placement group.

    Attributes:
        epoch: The epoch of the map, or 0 if there is no map yet.
        level: The active feature level.
        incarnation: The cluster's incarnation, or 0 until it has one.
        access: The users, roles and tokens. This table has its own version, and does not change the epoch.
        next_node, next_group, next_plan: The next ids to assign. Ids are never reused.
        nodes, namespaces, shards: The nodes by id, the namespaces by name, and the shards by group.
        groups: The groups of devices, by namespace. An edit does not change the epoch.
        groups_revision: The latest revision that the groups of any namespace were given.
        plans: The open plans, by id.
        queued_merges: The merges that wait for other plans, by id. They are not in `plans`.
        ended: The ended plans by id, in the order in which they ended.
        by_hand: The ids of the open plans that an operator requested.
        placement: The placement group itself. It is not in `shards`, because it holds no keys.
        sealed: The Seal that ended this group, or None while the group is active.
        max_aborted_plan: The highest plan id that was aborted in this group's log.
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
        self.shards: dict[int, StoredShard] = {}
        self.groups: dict[str, Groups] = {}
        self.groups_revision = 0
        self.plans: dict[int, Plan] = {}
        self.queued_merges: dict[int, Plan] = {}
        self.ended: dict[int, Plan] = {}
        self.by_hand: set[int] = set()
        self.planning = Planning()
        self.placement = StoredShard(PLACEMENT_GROUP, PLACEMENT_NAMESPACE, b"", b"", (), 0)
        self.sealed: Sealed | None = None
        self.max_aborted_plan = 0
        self._map: ShardMap | None = None

    def copy_into(self, other: Content) -> None:
        """Copies this content into `other`. The copy is shallow, because the tables' values are immutable."""
        for name, value in vars(self).items():
            setattr(other, name, value.copy() if isinstance(value, dict | set) else value)

    # ---- the map ---------------------------------------------------------------------------------------

    def shard_map(self) -> ShardMap:
        """Returns the map at the current epoch, with addresses but without leaders."""
        if self._map is None:
            self._map = ShardMap(self.epoch, (self.entry(shard) for shard in self.shards.values()))
        return self._map

    def entry(self, shard: StoredShard) -> Shard:
        """Builds the map entry of a shard."""
        replicas = tuple(Replica(node, self.nodes[node].address) for node in shard.replicas)
        units = self.hashed_by(shard.namespace)
        return Shard(
            shard.namespace, KeyRange(shard.start, shard.end), shard.group, shard.epoch, replicas, 0, units
        )

    def splits_by_size(self) -> bool:
        """Returns whether nodes are told, in ClusterMetadata, that the planner splits large shards.

        `apply` steps the epoch when this changes, so old logs need the test of the level.
        """
        return self.level >= PAGES_LEVEL and PlannerRule.SPLIT_BY_SIZE not in self.planning.paused

    def step_epoch(self) -> int:
        """Increases the epoch, after a change of the cluster metadata."""
        self.epoch += 1
        self._map = None
        return self.epoch

    def shards_of(self, namespace: str) -> list[StoredShard]:
        """Returns a namespace's shards in key order."""
        return sorted((s for s in self.shards.values() if s.namespace == namespace), key=lambda s: s.start)

    def find_group(self, group: int) -> StoredShard | None:
        """Returns the shard or the placement group with this id, or None."""
        return self.placement if group == self.placement.group else self.shards.get(group)

    def space_of(self, shard: StoredShard) -> Namespace:
        """Returns the namespace whose settings apply to a shard or to the placement group."""
        if not shard.is_placement:
            return self.namespaces[shard.namespace]
        return Namespace(PLACEMENT_NAMESPACE, replicas=PLACEMENT_REPLICAS)

    def source(self, group: int) -> Source:
        """Returns a shard's key range and nodes as the `Source` of a split, merge or move."""
        shard = self.find_group(group)
        assert shard is not None, f"group {group} exists"
        return Source(group, shard.start, shard.end, shard.replicas)

    def hashed_by(self, namespace: str) -> Units | None:
        """Returns the units of a hashed namespace, or None for any other, including the placement group's."""
        space = self.namespaces.get(namespace)
        return None if space is None else space.hashed_by

    # ---- groups of devices -----------------------------------------------------------------------------

    def groups_of(self, namespace: str) -> Groups:
        return self.groups.get(namespace, NO_GROUPS)

    def begin_groups(self, namespace: str, *, is_adopted: bool) -> None:
        """Gives a new namespace its first revision, which supersedes the groups of any earlier namesake."""
        if self.level >= SAFE_DEFAULTS_LEVEL:
            self.groups_revision += 1
            self.groups[namespace] = Groups((), self.groups_revision, is_adopted)

    # ---- nodes -----------------------------------------------------------------------------------------

    def members(self) -> dict[int, Node]:
        """Returns the nodes that have joined and whose data directory is not lost."""
        return {node.id: node for node in self.nodes.values() if not (node.expected or node.gone)}

    def addresses(self) -> dict[int, str]:
        """Returns the members' gRPC addresses. A gone node's address now belongs to another node."""
        return {node.id: node.address for node in self.members().values()}

    def host_rule(self) -> HostRule:
        """Returns the rule that limits a group's replicas per host, for use in proposals.

        Applying a command never consults the rule, because old logs must replay as they were applied.
        """
        staying = (node.id for node in self.members().values() if not node.draining)
        return HostRule({node.id: node.address for node in self.nodes.values()}, staying)

    def at_address(self, address: str) -> Node | None:
        """Returns the node that serves or is expected at the address, or None."""
        return next((n for n in self.nodes.values() if n.address == address and not n.gone), None)

    def groups_on(self, node: int) -> list[int]:
        """Returns the groups in the map that have a replica on the node."""
        return sorted(shard.group for shard in self.shards.values() if node in shard.replicas)

    def plans_for(self, node: int) -> list[int]:
        """Returns the open plans that have a source or a target on the node."""
        return sorted(
            plan.id
            for plan in self.plans.values()
            if any(node in target.replicas for target in plan.targets)
            or any(node in source.replicas for source in plan.sources)
        )

    # ---- plans -----------------------------------------------------------------------------------------

    def plan(self, plan: int) -> Plan | None:
        """Returns the open, queued or ended plan with this id, or None."""
        return self.plans.get(plan) or self.queued_merges.get(plan) or self.ended.get(plan)

    def add_ended(self, plan: Plan) -> None:
        """Stores a plan that has ended, and drops the oldest one if there are too many."""
        self.ended[plan.id] = plan
        while len(self.ended) > ENDED_MAX:
            del self.ended[next(iter(self.ended))]

    def merge_of(self, groups: Collection[int]) -> Plan | None:
        """Returns the open plan that merges exactly these shards, or None."""
        merges = (plan for plan in self.plans.values() if plan.kind is Kind.MERGE)
        return next((plan for plan in merges if set(plan.source_groups) == set(groups)), None)

    def plan_over(self, group: int) -> Plan | None:
        """Returns the open plan that ends the group, or else the open plan that created it."""
        ending = (plan for plan in self.plans.values() if any(s.group == group for s in plan.sources))
        making = (plan for plan in self.plans.values() if any(t.group == group for t in plan.targets))
        return next(ending, None) or next(making, None)

    def superseded(self) -> frozenset[int]:
        """Returns the groups that a plan still in RETIRE created and a later plan has already replaced."""
        in_use = {s.group for plan in self.plans.values() for s in plan.sources}
        in_use.update(self.shards, (self.placement.group,))
        return frozenset(group for group in self._retiring_targets() if group not in in_use)

    def _retiring_targets(self) -> Iterator[int]:
        for plan in self.plans.values():
            if plan.phase is Phase.RETIRE:
                yield from (target.group for target in plan.targets)
