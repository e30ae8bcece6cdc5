"""The shard map joined with the state of all nodes and replicas, and what the fields of nodes mean.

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
"""The highest limit that ListPlans accepts, in all releases."""
REPORT_VALID_MS: Final = 2000
"""Of Node.heard_ms_ago, as placement.proto defines it."""
_ROLES: Final = dict(enumerate(("unspecified", "follower", "candidate", "leader", "stopped")))


class NodeReplica(NamedTuple):
    """A replica and the node that reported it. The message does not name the node."""

    node: int
    status: ReplicaStatus

    @property
    def is_brief(self) -> bool:
        """Whether it has only the fields of ListReplicasRequest.for_status."""
        return not self.status.shard.replicas

    @property
    def group(self) -> int:
        """The id of its Raft group."""
        return self.status.shard.group

    @property
    def role(self) -> str:
        """Follower, candidate, leader or stopped."""
        return _ROLES.get(self.status.role) or str(self.status.role)

    @property
    def is_current(self) -> bool:
        """Whether its content is that of its group. Without a leader, a replica may lack any part of it."""
        status = self.status
        is_led = self.role == "leader" or status.has_quorum
        return is_led and not (status.is_catching_up or status.stopped_because)


@dataclass(frozen=True)
class Overview:
    """The cluster at one moment.

    Attributes:
        shards: all shards of the map.
        replicas: the replicas on all nodes that answer, of shards and of the placement group. While a group
            moves, its old replicas are among them, under their old group id.
        placement: the placement group in the form of a shard. None: the server is too old to report it.
        unanswered: the nodes that did not answer, and why: the end of a sentence about the node.
        reported: the problems that nodes have found themselves, each with its node.
        warnings: what commands print besides their result, such as nodes that are open to anyone.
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
        """The shard or the placement group with this id."""
        return next((entry for entry in self.groups if entry.group == number), None)

    @cached_property
    def _by_group(self) -> dict[int, list[NodeReplica]]:
        return by_group(self.replicas)

    @cached_property
    def best(self) -> dict[int, NodeReplica]:
        """As `best_replica`, by group. A group of which no replica has answered is absent."""
        return {group: max(own, key=_rank) for group, own in self._by_group.items()}

    def current(self, shard: Shard) -> ReplicaStatus | None:
        """The replica whose size and revision are those of the group. None: they are not known."""
        own = [entry for entry in self.replicas_of(shard) if entry.is_current]
        return max(own, key=_rank).status if own else None

    def replicas_of(self, shard: Shard) -> list[NodeReplica]:
        """The replicas of one group."""
        return self._by_group.get(shard.group, [])

    def unanswered_of(self, shard: Shard) -> list[int]:
        """The nodes with a replica of the group that did not answer."""
        return sorted({replica.node for replica in shard.replicas} & set(self.unanswered))

    def lacks_replicas(self) -> bool:
        """Whether a group has no replica although all its nodes answered.

        The map was read just before a split, merge or move ended.
        """
        held = {replica.group for replica in self.replicas}
        return any(shard.group not in held and not self.unanswered_of(shard) for shard in self.groups)


def best_replica(shard: Shard, replicas: list[NodeReplica]) -> NodeReplica | None:
    """The replica that represents the shard: the newest leader, or else the most caught-up replica."""
    own = [entry for entry in replicas if entry.group == shard.group]
    return max(own, key=_rank, default=None)


def _rank(entry: NodeReplica) -> tuple[bool, int, int]:
    return entry.role == "leader", entry.status.term, entry.status.applied_index


def by_group(replicas: Iterable[NodeReplica]) -> dict[int, list[NodeReplica]]:
    """The replicas of each group."""
    found: dict[int, list[NodeReplica]] = {}
    for entry in replicas:
        found.setdefault(entry.group, []).append(entry)
    return found


def enum_word(field: Any, value: int) -> str:
    """The value of an enum field for people: `split-by-size` for POLICY_SPLIT_BY_SIZE."""
    known = field.enum_type.values_by_number.get(value)  # a newer server may know more values
    return str(value) if known is None else known.name.partition("_")[2].lower().replace("_", "-")


def word(message: Any, name: str) -> str:
    """An enum field as commands print it."""
    return enum_word(message.DESCRIPTOR.fields_by_name[name], getattr(message, name))


def node_state(node: Node) -> str:
    """Up or down, as the node that answered sees it."""
    return "up" if node.state == node.STATE_UP else "down"


def is_placed(node: Node) -> bool:
    """Whether the placement group knows the node. If not, the fields from `incarnation` on are not known."""
    return bool(node.incarnation) or node.expected


def has_settings(node: Node) -> bool:
    """Whether weight, labels, cordon and drain are known. An initial node has them before it is placed."""
    return is_placed(node) or bool(node.weight)


def has_report(node: Node) -> bool:
    """Whether its leaders, load and memory are known."""
    return 0 < node.heard_ms_ago <= REPORT_VALID_MS


def clock_offset_ms(node: Node, nodes: Iterable[Node]) -> int | None:
    """None: the node is down, or all others are, so that its clock is compared with none."""
    others = [node_state(other) for other in nodes if other.id != node.id and not other.expected]
    return node.clock_offset_ms if node_state(node) == "up" and (not others or "up" in others) else None


def scheduling_state(node: Node) -> str:
    """Whether the planner places replicas on the node: serving (yes), cordoned, draining or expected (no)."""
    if node.expected:
        return "expected"
    if node.draining:
        return "draining"
    return "cordoned" if node.cordoned_until_ms > system.wall() * 1000 else "serving"


def has_ended(plan: Plan) -> bool:
    """Whether the plan is done or cancelled."""
    return plan.phase in (plan.PHASE_DONE, plan.PHASE_CANCELLED)


def progress_text(plan: Plan) -> str:
    """The phase of a plan, and what it waits for."""
    return word(plan, "phase") + (f": {plan.progress}" if plan.progress else "")
