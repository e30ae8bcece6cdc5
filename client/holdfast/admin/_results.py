"""The result types of `holdfast.admin`. Later releases may add fields."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast._shared.hosts import host_of
from holdfast._shared.protocol.shard_messages import shard_of
from holdfast._shared.status.overview import has_ended, word
from holdfast.shardmap import Shard
from holdfast.v1 import placement_pb2 as pb

NOEVICT, EXPIRING = "noevict", "expiring"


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
    indexed_paths: tuple[str, ...] = ()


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


def eviction_name(message: pb.Namespace) -> str:
    """Returns the name of the namespace's eviction policy, as a user would give it."""
    if message.eviction == message.EVICTION_NOEVICT:
        return NOEVICT
    if message.eviction == message.EVICTION_EXPIRING:
        return EXPIRING
    return message.eviction_policy or "clock"


def namespace_of(message: pb.Namespace) -> Namespace:
    """Converts a namespace message. A setting may be 0 if it has its default value."""
    is_counted = not message.uncounted_shards
    limits = {field.name: value for field, value in message.limits.ListFields()}
    return Namespace(
        name=message.name,
        eviction=eviction_name(message),
        limits=Limits(**limits),
        budget_bytes=message.budget_bytes,
        replicas=message.replicas or 3,
        strict_ttl=message.strict_ttl,
        leases=message.leases,
        compression=not message.uncompressed,
        indexed_paths=tuple(message.indexed_paths),
        hashed=message.hashed,
        unit_parts=message.unit_parts,
        unit_separator=message.unit_separator or b"/",
        shards=message.shards,
        keys=message.keys if is_counted else None,
        bytes=message.bytes if is_counted else None,
    )


def node_of(message: pb.Node) -> Node:
    is_up = message.state == message.STATE_UP
    return Node(
        id=message.id, address=message.address, is_up=is_up, zone=message.zone, version=message.version
    )


def plan_of(message: pb.Plan) -> Plan:
    return Plan(
        id=message.id,
        kind=word(message, "kind"),
        phase=word(message, "phase"),
        has_ended=has_ended(message),
        sources=tuple(map(shard_of, message.sources)),
        targets=tuple(map(shard_of, message.targets)),
        reason=message.reason,
        progress=message.progress,
    )
