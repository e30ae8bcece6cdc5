"""The nodes, namespaces, shards and planner settings that the placement group stores.

These are plain immutable values. What nodes report about themselves, such as liveness and load, is not stored
(see policies/reported_loads.py). The rules for changes are in nodes.py, namespaces.py and plans.py.

Invariants:
- The ids of nodes, groups and plans come from counters that only increase.
- While a shard is in the map, its range, group and replicas never change.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import NamedTuple

from holdfast._shared.device_rules import NO_RULES, DeviceRules
from holdfast._shared.hosts import host_of
from holdfast.errors import Reason
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.units import Units

from holdfast_node.cache.policy import EXPIRING_POLICY, NO_MIRROR, Consumer, Eviction, Mirror
from holdfast_node.limits import BUDGET_BYTES_DEFAULT, MIB
from holdfast_node.namespace_limits import NO_LIMITS, Limits

WEIGHT_DEFAULT = 100
REPLICAS_DEFAULT = 3
PLACEMENT_REPLICAS = 5
"""The size of the placement group if there are enough nodes. Everything else depends on this group."""
PLACEMENT_GROUP = 1
"""The first id of the placement group. Each move gives it a higher one."""
PLACEMENT_NAMESPACE = ""
"""The namespace of the placement group's replicas. No other namespace can have this name."""
START_OR_RECOVER = "Start the missing nodes; if they are lost for good, run `holdfast recover plan`"
"""The advice for a group without a majority."""
MIGRATION_WAITS = (
    "the data is of an older release, and its migration needs a majority of the placement group"
    f" on this version. {START_OR_RECOVER}"
)

Labels = tuple[tuple[str, str], ...]


def labels_of(labels: Mapping[str, str]) -> Labels:
    """Converts labels to their stored form, a sorted tuple of pairs."""
    return tuple(sorted(labels.items()))


class Refusal(NamedTuple):
    """Why a command was not carried out, and what to do. `reason` and `field` are as in holdfast.errors."""

    reason: Reason
    message: str
    field: str = ""


class Node(NamedTuple):
    """A node, as the placement group stores it.

    Attributes:
        incarnation: The random id of the node's data directory, or 0 if it is not known yet.
        weight: The node's share of bytes and leaders, relative to other nodes. A node of weight 0 gets none.
        cordoned_until_ms: The end of the node's cordon, or 0 if it has none. Until then no replicas move to
            the node, and its replicas are not replaced while it is down.
        draining: Whether the node's replicas are being moved away.
        expected: Whether the node was registered with AddNode but has not joined yet.
        gone: Whether the node's data directory is lost, because another incarnation serves at its address.
            This is permanent.
        peer_port: The port to which other nodes connect, or 0 for the default.
    """

    id: int
    address: str
    http: str = ""
    zone: str = ""
    labels: Labels = ()
    weight: int = WEIGHT_DEFAULT
    incarnation: int = 0
    cordoned_until_ms: int = 0
    draining: bool = False
    expected: bool = False
    gone: bool = False
    peer_port: int = 0

    @property
    def host(self) -> str:
        """The host part of the node's address."""
        return host_of(self.address)

    @property
    def keeps_replicas(self) -> bool:
        """Whether the node is meant to hold replicas, even if it is cordoned or down at the moment."""
        return self.weight > 0 and not self.draining

    def is_cordoned(self, now_ms: int) -> bool:
        return self.cordoned_until_ms > now_ms

    def why_no_replica(self, now_ms: int) -> str:
        """Returns why the node cannot take a new replica, or '' if it can.

        The text continues a sentence that starts with `node ID`.
        """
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
        replicas: The number of replicas per shard. In ClusterMetadata, 0 means that this number and the unit_
            fields are unknown.
        unit_parts, unit_separator, hashed: Determine which keys always share a shard (holdfast/units.py).
            They are fixed at creation.
        limits: The limits across all shards and nodes.
        eviction_policy: A name from eviction/policies.py, or '' for CLOCK.
        leases: Whether leaders may serve linearizable reads under a lease.
        uncompressed: If set, nodes train no dictionary on the values.
        device_rules: The rules for devices, which devices/rules.py keeps.
        indexed_paths: The fields of devices that are indexed besides their labels.
    """

    name: str
    budget_bytes: int = BUDGET_BYTES_DEFAULT
    eviction: Eviction = Eviction.CLOCK
    strict_ttl: bool = False
    replicas: int = REPLICAS_DEFAULT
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
    device_rules: DeviceRules = NO_RULES
    indexed_paths: tuple[str, ...] = ()

    @property
    def eviction_name(self) -> str:
        """The name of the eviction policy, as the command line and the configuration spell it."""
        if self.eviction is Eviction.EXPIRING:
            return "expiring"
        return (self.eviction_policy or "clock") if self.eviction.evicts else "noevict"

    def expiring(self) -> Namespace:
        """Returns the namespace with the default rule for eviction, which spares the keys without a TTL."""
        return self._replace(eviction=Eviction.EXPIRING, eviction_policy=EXPIRING_POLICY)

    def with_safe_default(self) -> Namespace:
        """Returns the namespace as it is from `SAFE_DEFAULTS_LEVEL` on, if it was stored below that level.

        Nobody has chosen `clock` or `adaptive` for the namespace `default`, since clusters began with them.
        """
        is_unchosen = self.name == DEFAULT_NAMESPACE and self.eviction_name in ("clock", "adaptive")
        return self.expiring() if is_unchosen else self

    @property
    def suits_plain_documents(self) -> bool:
        """Whether the namespace is suitable for storing device documents in their plain form.

        That requires that nodes compress the values, and that nothing limits their logical size as shards
        split.
        """
        is_limited = self.limits.bytes or self.limits.bytes_per_s or self.budget_bytes < BUDGET_BYTES_DEFAULT
        has_queues = self.consumers or self.mirror.role
        return not (self.uncompressed or self.eviction.evicts or self.unit_parts or is_limited or has_queues)

    @property
    def units(self) -> Units:
        return Units(self.unit_parts, self.unit_separator, self.hashed)

    @property
    def hashed_by(self) -> Units | None:
        """The rule that groups the namespace's keys for hashing, or None if it is not hashed."""
        return self.units if self.hashed else None


class StoredShard(NamedTuple):
    """A shard of the map, or the placement group, which is in no map.

    Attributes:
        namespace: The shard's namespace, or `PLACEMENT_NAMESPACE`.
        replicas: The node ids, with the preferred leader first.
        epoch: The epoch of the first map that contained the shard.
        plan: The plan that created the shard, or 0 if it started empty.
        split_ms: When a split created the shard or the shard it was moved from, or 0 if no split did.
        kept: Whether the shard starts at a cut that an operator requested. If so, the planner does not merge
            it with its left neighbour.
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
    """The planner's automatic actions, numbered as in placement.proto."""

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

    def refusal(self) -> Refusal | None:
        """Returns why the settings are invalid, or None if they are valid."""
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


def names_text(names: list[str]) -> str:
    """Formats up to eight names for a message."""
    shown = ", ".join(names[:8])
    return shown if len(names) <= 8 else f"{shown} and {len(names) - 8} more"


def ids(numbers: tuple[int, ...] | list[int]) -> str:
    """Formats up to eight numbers for a message."""
    return names_text([str(number) for number in numbers])
