"""The result types of `holdfast.admin`. Later releases may add fields."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast._shared.hosts import host_of
from holdfast._shared.protocol.shard_messages import shard_of
from holdfast._shared.status.overview import has_ended, word
from holdfast.shardmap import Shard
from holdfast.v1 import placement_pb2 as pb

NOEVICT = "noevict"


@dataclass(frozen=True, kw_only=True)
class Limits:
    """The resources that a namespace may use across all shards and nodes. None means no limit.

    Attributes:
        bytes: The total size of keys and values, not counting additional replicas. Each key adds 64 bytes of
            overhead.
        keys: The number of keys.
        operations_per_s: The number of reads and writes per second.
        bytes_per_s: The bytes read and written per second.
        watches: The number of watches that are open at the same time.
    """

    bytes: int | None = None
    keys: int | None = None
    operations_per_s: int | None = None
    bytes_per_s: int | None = None
    watches: int | None = None


@dataclass(frozen=True, kw_only=True)
class Namespace:
    """The settings and size of a namespace. `AdminClient.create_namespace` describes the settings.

    Attributes:
        shards: The number of shards.
        keys: The number of keys, which may be a few seconds old, or None if it is unknown or the user may not
            see it.
        bytes: The size of the stored data, or None in the same cases as `keys`.
    """

    name: str
    eviction: str
    limits: Limits
    budget_bytes: int
    replicas: int
    strict_ttl: bool
    hashed: bool
    unit_parts: int
    unit_separator: bytes
    shards: int
    keys: int | None
    bytes: int | None
    leases: bool = False
    compression: bool = True


@dataclass(frozen=True, kw_only=True)
class Node:
    """A node of the cluster.

    Attributes:
        id: The node's id.
        address: The `HOST:PORT` that clients connect to.
        is_up: Whether the node that served the request is in contact with this node.
        zone: The node's zone, or an empty string if it has none.
        version: The node's Holdfast version, or an empty string if it is unknown.
    """

    id: int
    address: str
    is_up: bool
    zone: str
    version: str

    @property
    def host(self) -> str:
        """The host part of `address`, in lower case and without brackets. Nodes on one host fail together."""
        return host_of(self.address)


@dataclass(frozen=True, kw_only=True)
class Plan:
    """A split, merge or move of shards, which the cluster carries out in the background.

    Attributes:
        id: The id to pass to `get_plan`, `wait_for_plan` and `cancel_plan`.
        kind: One of "split", "merge" and "move".
        phase: The current phase. A plan goes through "prepare", "seal", "retire" and "done", or ends with
            "cancelling" and "cancelled".
        has_ended: Whether the plan is done or cancelled.
        sources: The shards that the plan replaces.
        targets: The shards that the plan creates. Each has a new `group`, even after a move.
        reason: A human-readable note on who requested the plan.
        progress: A human-readable note on what the plan is waiting for, or why it was cancelled.
    """

    id: int
    kind: str
    phase: str
    has_ended: bool
    sources: tuple[Shard, ...]
    targets: tuple[Shard, ...]
    reason: str
    progress: str


def namespace_of(found: pb.Namespace) -> Namespace:
    """Converts a namespace message. Older nodes send 0 for a setting that has its default value."""
    is_counted = not found.uncounted_shards
    limits = {field.name: value for field, value in found.limits.ListFields()}
    return Namespace(
        name=found.name,
        eviction=NOEVICT if found.eviction == found.EVICTION_NOEVICT else found.eviction_policy or "clock",
        limits=Limits(**limits),
        budget_bytes=found.budget_bytes,
        replicas=found.replicas or 3,
        strict_ttl=found.strict_ttl,
        leases=found.leases,
        compression=not found.uncompressed,
        hashed=found.hashed,
        unit_parts=found.unit_parts,
        unit_separator=found.unit_separator or b"/",
        shards=found.shards,
        keys=found.keys if is_counted else None,
        bytes=found.bytes if is_counted else None,
    )


def node_of(found: pb.Node) -> Node:
    is_up = found.state == found.STATE_UP
    return Node(id=found.id, address=found.address, is_up=is_up, zone=found.zone, version=found.version)


def plan_of(found: pb.Plan) -> Plan:
    return Plan(
        id=found.id,
        kind=word(found, "kind"),
        phase=word(found, "phase"),
        has_ended=has_ended(found),
        sources=tuple(map(shard_of, found.sources)),
        targets=tuple(map(shard_of, found.targets)),
        reason=found.reason,
        progress=found.progress,
    )
