"""What the methods of `holdfast.admin` return. Later releases may add fields."""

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
    """What a namespace may use, in all shards and at all nodes together. None: no limit.

    Attributes:
        bytes: of its keys and values, without further replicas. A key counts 64 bytes more than its size.
        keys: their number.
        operations_per_s: reads and writes.
        bytes_per_s: read and written.
        watches: open at the same time.
    """

    bytes: int | None = None
    keys: int | None = None
    operations_per_s: int | None = None
    bytes_per_s: int | None = None
    watches: int | None = None


@dataclass(frozen=True, kw_only=True)
class Namespace:
    """A namespace. Its settings are the arguments of `AdminClient.create_namespace`.

    Attributes:
        shards: their number.
        keys: their number, up to a few seconds ago. None: not known, or the user may not see it.
        bytes: their size, in the same way.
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
        address: HOST:PORT for clients.
        is_up: whether the node that was asked hears from it.
        zone: empty if it has none.
        version: of Holdfast. Empty: not known.
    """

    id: int
    address: str
    is_up: bool
    zone: str
    version: str

    @property
    def host(self) -> str:
        """The host of its address, in lower case and without brackets. Its nodes fail together."""
        return host_of(self.address)


@dataclass(frozen=True, kw_only=True)
class Plan:
    """A split, merge or move. The cluster carries it out by itself.

    Attributes:
        kind: "split", "merge" or "move".
        phase: "prepare", "seal", "retire", then "done"; or "cancelling", then "cancelled".
        has_ended: whether it is done or cancelled.
        sources: the shards that it replaces.
        targets: the shards that it creates. Each has a new `group`, also after a move.
        reason: who has asked for it, for people.
        progress: what it waits for, or why it was cancelled, for people.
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
    """Older nodes send 0 for a setting that has its default."""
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
