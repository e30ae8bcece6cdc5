"""Defines `Overview`, a snapshot of all shards, nodes and replicas, and helpers that interpret it.

It imports no message class, so a module with a help page may import names from it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from holdfast._shared import system

if TYPE_CHECKING:
    from holdfast.shardmap import Shard
    from holdfast.v1.placement_pb2 import Node, Plan, ReplicaStatus

PLANS_MAX: Final = 1000
"""The highest limit that ListPlans accepts."""
REPORT_VALID_MS: Final = 2000
"""The highest Node.heard_ms_ago at which a node's report is valid, as placement.proto defines it."""
_ROLES: Final = dict(enumerate(("unspecified", "follower", "candidate", "leader", "stopped")))


class NodeReplica(NamedTuple):
    """A replica's status, paired with the id of the node that reported it, which the status lacks."""

    node: int
    status: ReplicaStatus

    @property
    def is_brief(self) -> bool:
        """Whether the status has only the fields of ListReplicasRequest.for_status."""
        return not self.status.shard.replicas

    @property
    def group(self) -> int:
        """The id of the replica's Raft group."""
        return self.status.shard.group

    @property
    def role(self) -> str:
        """The replica's role: follower, candidate, leader or stopped."""
        return _ROLES.get(self.status.role) or str(self.status.role)

    @property
    def is_current(self) -> bool:
        """Whether the replica has its group's current data. One without a leader never counts as current."""
        status = self.status
        is_led = self.role == "leader" or status.has_quorum
        return is_led and not (status.is_catching_up or status.stopped_because)


@dataclass(frozen=True)
class Overview:
    """The cluster at one moment.

    Attributes:
        shards: All shards of the map.
        replicas: The shard and placement replicas on all nodes that answered. While a group moves, its old
            replicas are among them, under their old group id.
        placement: The placement group in the form of a shard, or None if the node does not know it.
        unanswered: The nodes that did not answer, each with a reason that is phrased to follow the node's
            name.
        reported: The problems that nodes have found themselves, each with its node.
        warnings: What commands print besides their result, such as nodes that are open to anyone.
    """

    cluster_id: str
    epoch: int
    shards: list[Shard]
    nodes: list[Node]
    replicas: list[NodeReplica]
    placement: Shard | None
    unanswered: dict[int, str]
    reported: tuple[tuple[int, str], ...] = ()
    warnings: tuple[str, ...] = ()

    @property
    def groups(self) -> list[Shard]:
        """All Raft groups: the shards and the placement group."""
        return [*self.shards, *([self.placement] if self.placement else [])]

    def group(self, number: int) -> Shard | None:
        """Returns the shard or placement group with this id, if there is one."""
        return next((entry for entry in self.groups if entry.group == number), None)

    @cached_property
    def _by_group(self) -> dict[int, list[NodeReplica]]:
        return by_group(self.replicas)

    @cached_property
    def best(self) -> dict[int, NodeReplica]:
        """The replica that represents each group (see `best_replica`), if any of its replicas answered."""
        return {group: max(own, key=_rank) for group, own in self._by_group.items()}

    def current(self, shard: Shard) -> ReplicaStatus | None:
        """Returns the status of a replica with the group's current size and revision, if there is one."""
        own = [entry for entry in self.replicas_of(shard) if entry.is_current]
        return max(own, key=_rank).status if own else None

    def replicas_of(self, shard: Shard) -> list[NodeReplica]:
        return self._by_group.get(shard.group, [])

    def unanswered_of(self, shard: Shard) -> list[int]:
        """Returns the nodes that hold a replica of the group and did not answer."""
        return sorted({replica.node for replica in shard.replicas} & set(self.unanswered))

    def lacks_replicas(self) -> bool:
        """Returns whether some group has no replica although all its nodes answered.

        That happens if the map was read just before a split, merge or move ended.
        """
        held = {replica.group for replica in self.replicas}
        return any(shard.group not in held and not self.unanswered_of(shard) for shard in self.groups)


def best_replica(shard: Shard, replicas: list[NodeReplica]) -> NodeReplica | None:
    """Returns the replica that represents the shard: the newest leader, or else the most caught up."""
    own = [entry for entry in replicas if entry.group == shard.group]
    return max(own, key=_rank, default=None)


def _rank(entry: NodeReplica) -> tuple[bool, int, int, bool]:
    """Among equal followers, one that still hears its leader knows more."""
    return entry.role == "leader", entry.status.term, entry.status.applied_index, entry.status.has_quorum


def by_group(replicas: Iterable[NodeReplica]) -> dict[int, list[NodeReplica]]:
    """Groups replicas by the id of their Raft group."""
    groups: dict[int, list[NodeReplica]] = {}
    for entry in replicas:
        groups.setdefault(entry.group, []).append(entry)
    return groups


def enum_word(field: Any, value: int) -> str:
    """Formats an enum value for people, such as `split-by-size` for POLICY_SPLIT_BY_SIZE."""
    known = field.enum_type.values_by_number.get(value)  # a newer server may know more values
    return str(value) if known is None else known.name.partition("_")[2].lower().replace("_", "-")


def word(message: Any, name: str) -> str:
    """Formats a message's enum field the way commands print it."""
    return enum_word(message.DESCRIPTOR.fields_by_name[name], getattr(message, name))


def node_state(node: Node) -> str:
    """Returns "up" or "down", as seen by the node that answered."""
    return "up" if node.state == node.STATE_UP else "down"


def is_placed(node: Node) -> bool:
    """Returns whether the placement group knows the node.

    If not, the fields from `incarnation` on are unknown.
    """
    return bool(node.incarnation) or node.expected


def has_settings(node: Node) -> bool:
    """Returns whether the node's weight, labels, cordon and drain are known.

    An initial node has them before it is placed.
    """
    return is_placed(node) or bool(node.weight)


def has_report(node: Node) -> bool:
    """Returns whether the node has reported its leaders, load and memory recently."""
    return 0 < node.heard_ms_ago <= REPORT_VALID_MS


def clock_offset_ms(node: Node, nodes: Iterable[Node]) -> int | None:
    """Returns the node's clock offset, or None if it is down or has no live node to compare with."""
    others = [node_state(other) for other in nodes if other.id != node.id and not other.expected]
    return node.clock_offset_ms if node_state(node) == "up" and (not others or "up" in others) else None


def scheduling_state(node: Node) -> str:
    """Returns the node's state for the planner: serving, cordoned, draining or expected.

    Only a serving node receives replicas.
    """
    if node.expected:
        return "expected"
    if node.draining:
        return "draining"
    return "cordoned" if node.cordoned_until_ms > system.wall() * 1000 else "serving"


def has_ended(plan: Plan) -> bool:
    """Returns whether the plan is done or cancelled."""
    return plan.phase in (plan.PHASE_DONE, plan.PHASE_CANCELLED)


def progress_text(plan: Plan) -> str:
    """Describes the phase of a plan, and what it is waiting for."""
    return word(plan, "phase") + (f": {plan.progress}" if plan.progress else "")
