"""The parts of a cluster as the placement group stores them: nodes, namespaces, shards, planning settings.

Plain immutable values. What nodes report about themselves (liveness, load) is not stored:
policies/reported_loads.py. Invariants: ids of nodes, groups and plans come from counters that only increase.
While a shard is in the map, its range, group and replicas never change. The rules for changes: nodes.py,
namespaces.py, plans.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import NamedTuple

from holdfast._shared.hosts import host_of
from holdfast.errors import Reason
from holdfast.units import Units

from holdfast_node.cache.policy import NO_MIRROR, Consumer, Eviction, Mirror
from holdfast_node.limits import BUDGET_BYTES_DEFAULT, MIB
from holdfast_node.namespace_limits import NO_LIMITS, Limits

WEIGHT_USUAL = 100
REPLICAS_USUAL = 3
PLACEMENT_REPLICAS = 5
"""Of the placement group, where there are nodes for them: everything else depends on it."""
PLACEMENT_GROUP = 1
"""The first id of the placement group. Each move gives it a higher one."""
PLACEMENT_NAMESPACE = ""
"""The namespace of the placement group's replicas. No other namespace can have this name."""
START_OR_RECOVER = "Start the missing nodes; if they are lost for good, run `holdfast recover plan`"
"""The advice for a group without a majority."""

Labels = tuple[tuple[str, str], ...]


def labels_of(labels: Mapping[str, str]) -> Labels:
    """Labels in their stored order."""
    return tuple(sorted(labels.items()))


class Refusal(NamedTuple):
    """Why a command was not carried out, and what to do. reason, field: as in holdfast.errors."""

    reason: Reason
    message: str
    field: str = ""


class Node(NamedTuple):
    """A node.

    Attributes:
        incarnation: the random id of its data directory; 0: unknown yet.
        weight: its share of bytes and leaders, relative to other nodes; 0: none.
        cordoned_until_ms: until then no replicas move to it, and its replicas are not replaced while it is
            down; 0: not cordoned.
        draining: its replicas are being moved away.
        expected: registered with AddNode, and has not joined yet.
        gone: its data directory is lost, because another incarnation serves at its address. Permanent.
        peer_port: where other nodes connect to it; 0: the default. Needs feature level 1.
    """

    id: int
    address: str
    http: str = ""
    zone: str = ""
    labels: Labels = ()
    weight: int = WEIGHT_USUAL
    incarnation: int = 0
    cordoned_until_ms: int = 0
    draining: bool = False
    expected: bool = False
    gone: bool = False
    peer_port: int = 0

    @property
    def host(self) -> str:
        """The host part of its address."""
        return host_of(self.address)

    @property
    def keeps_replicas(self) -> bool:
        """Whether it is meant to hold replicas, even if it is cordoned or down at the moment."""
        return self.weight > 0 and not self.draining

    def is_cordoned(self, now_ms: int) -> bool:
        return self.cordoned_until_ms > now_ms

    def why_no_replica(self, now_ms: int) -> str:
        """Why it cannot get a new replica; '': it can. Continues a sentence that starts with `node ID`."""
        if self.gone:
            return "has lost its data directory: another node serves at its address"
        if self.expected:
            return f"has not joined yet: install or start it at {self.address}"
        if self.draining:
            return f"is being drained: to end that, run `holdfast node uncordon {self.id}`"
        if self.is_cordoned(now_ms):
            return f"is cordoned: to end that, run `holdfast node uncordon {self.id}`"
        if not self.weight:
            return f"has weight 0 and takes no replicas: run `holdfast node set {self.id} --weight 100`"
        return ""


class Namespace(NamedTuple):
    """A namespace and the policy of its shards.

    Attributes:
        replicas: of each shard. 0, only in ClusterMetadata: it and the unit_ fields are not known.
        unit_parts, unit_separator, hashed: which keys always stay in one shard (holdfast/units.py); fixed at
            its creation.
        limits: over all its shards and nodes. Need feature level 4.
        eviction_policy: a name of eviction/policies.py, which needs feature level 4; '': CLOCK.
        leases: whether leaders may serve linearizable reads by a lease. Needs feature level 5.
        uncompressed: nodes train no dictionary on its values. Needs feature level 7.
    """

    name: str
    budget_bytes: int = BUDGET_BYTES_DEFAULT
    eviction: Eviction = Eviction.CLOCK
    strict_ttl: bool = False
    replicas: int = REPLICAS_USUAL
    unit_parts: int = 0
    unit_separator: bytes = b"/"
    hashed: bool = False
    limits: Limits = NO_LIMITS
    eviction_policy: str = ""
    consumers: tuple[Consumer, ...] = ()
    mirror: Mirror = NO_MIRROR
    home: int = 0
    leases: bool = False
    uncompressed: bool = False

    @property
    def eviction_name(self) -> str:
        """What a full shard does, as the command line and the configuration call it."""
        return (self.eviction_policy or "clock") if self.eviction.evicts else "noevict"

    @property
    def suits_plain_documents(self) -> bool:
        """Whether nodes compress its values, and nothing limits their logical size while shards are split."""
        is_limited = self.limits.bytes or self.limits.bytes_per_s or self.budget_bytes < BUDGET_BYTES_DEFAULT
        has_queues = self.consumers or self.mirror.role
        return not (self.uncompressed or self.eviction.evicts or self.unit_parts or is_limited or has_queues)

    @property
    def units(self) -> Units:
        return Units(self.unit_parts, self.unit_separator, self.hashed)

    @property
    def hashed_by(self) -> Units | None:
        """Its units if it is hashed, as map entries and replicas have them; else None."""
        return self.units if self.hashed else None


class ShardRow(NamedTuple):
    """A shard of the map, or the placement group, which is in no map.

    Attributes:
        namespace: see PLACEMENT_NAMESPACE.
        replicas: node ids, the preferred leader first.
        epoch: of the first map that contained it.
        plan: the plan that created it; 0: it started empty.
        split_ms: when a split created it, or the shard that it was moved from; 0: never.
        kept: its start is a cut that an operator requested. The planner does not merge it with its left
            neighbour.
    """

    group: int
    namespace: str
    start: bytes
    end: bytes
    replicas: tuple[int, ...]
    epoch: int
    plan: int = 0
    split_ms: int = 0
    kept: bool = False

    @property
    def is_placement(self) -> bool:
        return self.namespace == PLACEMENT_NAMESPACE


class PlannerRule(IntEnum):
    """What the planner does on its own; numbers as in placement.proto."""

    SPLIT_BY_SIZE = 1
    SPLIT_BY_LOAD = 2
    MERGE = 3
    BALANCE = 4
    REPLACE = 5
    DRAIN = 6


class Planning(NamedTuple):
    """The settings of the planner; see Planning in placement.proto."""

    paused: frozenset[PlannerRule] = frozenset()
    split_bytes: int = 256 * MIB
    merge_bytes: int = 32 * MIB
    plans_max: int = 4
    copy_bytes_per_s: int = 64 * MIB
    replace_after_ms: int = 60_000
    busy_percent: int = 70
    idle_percent: int = 50
    skew_percent: int = 10

    def problem(self) -> Refusal | None:
        """Why the settings are invalid; None: they are valid."""
        for name, (least, most) in PLANNING_BOUNDS.items():
            if not least <= getattr(self, name) <= most:
                return Refusal(
                    Reason.INVALID,
                    f"{name} must be {least}..{most}, not {getattr(self, name)}",
                    f"limits.{name}",
                )
        if self.merge_bytes * 2 > self.split_bytes:
            return Refusal(
                Reason.INVALID,
                f"merge_bytes ({self.merge_bytes}) must be at most half of split_bytes"
                f" ({self.split_bytes}), or merged shards would be split again",
                "limits.merge_bytes",
            )
        if self.idle_percent >= self.busy_percent:
            return Refusal(
                Reason.INVALID,
                f"idle_percent ({self.idle_percent}) must be below busy_percent ({self.busy_percent})",
                "limits.idle_percent",
            )
        return None


PLANNING_BOUNDS = {
    "split_bytes": (64 * 1024, 1 << 50),
    "merge_bytes": (1, 1 << 49),
    "plans_max": (1, 64),
    "copy_bytes_per_s": (64 * 1024, 1 << 40),
    "replace_after_ms": (1_000, 7 * 24 * 3600 * 1000),
    "busy_percent": (2, 100),
    "idle_percent": (1, 99),
    "skew_percent": (1, 100),
}


def some(names: list[str]) -> str:
    """Names for a message, at most eight of them."""
    shown = ", ".join(names[:8])
    return shown if len(names) <= 8 else f"{shown} and {len(names) - 8} more"


def ids(numbers: tuple[int, ...] | list[int]) -> str:
    """Numbers for a message, at most eight of them."""
    return some([str(number) for number in numbers])
