"""The messages other than Raft's that nodes exchange, as plain values, and their encoding.

- Reports: from every node to the nodes of the placement group.
- Orders, slices, groups and cluster metadata: from the placement leader to every node.
- Reports of memory: between nodes that share a shard.
- Polls for the access table, and their answers.

Delivery is not guaranteed, and need not be: the sender repeats a message until it takes effect.

Invariant: `decode` raises `UnreadableMessage` for any bytes that are not one of these messages. That includes
messages that only a newer version knows.
Source: proto/holdfast_node/v1/node_messages.proto.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from functools import lru_cache
from types import MappingProxyType
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError as WireError
from google.protobuf.message import Message
from holdfast._shared.protocol.shard_messages import map_message, map_of
from holdfast.shardmap import ShardMap
from holdfast.units import Units

from holdfast_node.cache.group_rules import Update
from holdfast_node.cache.results import QueueStats
from holdfast_node.cache.seal import OtherSource, Target
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.codec import read, write
from holdfast_node.v1 import node_messages_pb2 as pb


class UnreadableMessage(ValueError):
    """The bytes are not a message that this version knows."""


class ReplicaReport(NamedTuple):
    """The state of one replica on the sending node; the fields are explained in node_messages.proto."""

    group: int
    leads: bool = False
    applied: int = 0
    sealed: int = 0
    seal_index: int = 0
    seal_term: int = 0
    max_aborted_plan: int = 0
    has_own_snapshot: bool = False
    staleness_ms: int = -1
    has_quorum: bool = False
    keys: int = 0
    size_bytes: int = 0
    operations_per_s: int = 0
    middle: bytes = b""
    middle_by_load: bytes = b""
    hot_key: bytes = b""
    level: int = 0
    queues: tuple[QueueStats, ...] = ()
    confirmed_epoch: int = 0
    memory_bytes: int = 0
    permanent_bytes: int = 0
    groups_revision: int = 0


class SliceReport(NamedTuple):
    """A shard's share of a namespace size limit, with its usage and demand; see node_messages.proto."""

    group: int
    unit: int
    applied: int
    used: int
    granted: int
    is_idle: bool = False
    leads: bool = False
    wanted: int = 0
    needed: int = 0
    ticket: int = 0
    kept: int = 0


class CopyReport(NamedTuple):
    """The progress of copying a shard to the reporting node; see node_messages.proto."""

    target: int
    durable: bool = False
    behind_bytes: int = 0
    copied_bytes: int = 0
    problem: str = ""
    started: bool = True


class DiskReport(NamedTuple):
    """A node's disk usage, and the size limits that it imposes on its shards; see node_messages.proto."""

    limit_bytes: int = 0
    needed_bytes: int = 0
    keys_bytes_max: int = 0
    is_full: bool = False
    cache_bytes_max: int = 0
    history_bytes_max: int = 0
    is_out: bool = False
    kept_bytes: int = 0
    spare_bytes: int = 0

    def fits(self, size_bytes: int, coming_bytes: int = 0) -> bool:
        """Returns whether another replica and its next snapshot fit, assuming that caches evict.

        `coming_bytes` is the size of the replicas that are already on their way to the node.
        """
        return not self.is_out and self.kept_bytes + coming_bytes + 2 * size_bytes <= self.keys_bytes_max

    def shortage(self, node: int) -> str:
        """Returns the error message for a node that has no disk space for more keys."""
        return (
            f"node {node} has no disk space for more keys: delete keys or a namespace, enlarge its disk, or"
            " add nodes"
        )


class ReplicaMemory(NamedTuple):
    """The logical size and the actual memory use of one replica; see node_messages.proto."""

    group: int
    applied: int
    counted_bytes: int
    memory_bytes: int
    is_compressed: bool


class MemoryReport(NamedTuple):
    """A node's memory use, and the size limits that it imposes on its shards; see node_messages.proto.

    A `limit_bytes` of 0 means that the limit is unknown.
    """

    limit_bytes: int = 0
    used_bytes: int = 0
    keys_bytes: int = 0
    keys_bytes_max: int = 0
    kept_bytes: int = 0
    is_full: bool = False
    cache_bytes_max: int = 0
    history_bytes_max: int = 0
    paused_groups: tuple[int, ...] = ()
    disk: DiskReport | None = None
    cache_bounds: Mapping[str, int] = MappingProxyType({})
    replicas: tuple[ReplicaMemory, ...] = ()
    unpacked_kept_bytes: int = 0

    def replica(self, group: int) -> ReplicaMemory | None:
        """Returns the report's entry for this group, or None.

        The search relies on `replicas` being sorted.
        """
        at = bisect_left(self.replicas, (group,))
        return self.replicas[at] if at < len(self.replicas) and self.replicas[at].group == group else None

    def cache_bound(self, namespace: str) -> int:
        """Returns the memory that the keys of each evicting shard of this namespace may use."""
        return self.cache_bounds.get(namespace, self.cache_bytes_max)

    @property
    def keys_percent(self) -> int:
        """The percentage of the node's key memory that is in use."""
        return 100 * self.keys_bytes // max(1, self.keys_bytes_max)

    def shortage(self, node: int) -> str:
        """Returns the error message for a node that has no memory for more keys."""
        return (
            f"node {node} has no memory for more keys within its limit of {self.limit_bytes >> 20} MiB:"
            " delete keys, give it more memory, or add nodes"
        )


class Usage(NamedTuple):
    """The load that one node's clients put on a namespace; see node_messages.proto."""

    namespace: str
    operations_per_s: float = 0.0
    bytes_per_s: float = 0.0
    watches: int = 0
    is_active: bool = True
    is_light: bool = False


class RateSlice(NamedTuple):
    """One node's share of a namespace's rate limits."""

    namespace: str
    operations_per_s: float = 0.0
    bytes_per_s: float = 0.0
    watches_elsewhere: int = 0


class RateSlices(NamedTuple):
    """A node's shares of the rate limits, sent in reply to its reported usage; see node_messages.proto."""

    slices: tuple[RateSlice, ...]
    active_elsewhere: tuple[str, ...] = ()
    light_elsewhere: tuple[str, ...] = ()


class Report(NamedTuple):
    """A node's report of its replicas and load to the placement group; see node_messages.proto."""

    incarnation: int
    epoch: int
    replicas: tuple[ReplicaReport, ...]
    copies: tuple[CopyReport, ...] = ()
    busy_percent: int = 0
    disk_full: bool = False
    program_level: int = 0
    stored_level: int = 0
    spare_cpu_percent: int | None = None
    memory: MemoryReport = MemoryReport()
    slices: tuple[SliceReport, ...] = ()
    usage: tuple[Usage, ...] = ()
    machine: str = ""
    reached_nodes: int = 0
    unsettled_rules: tuple[str, ...] = ()
    groups_revisions: Mapping[str, int] = MappingProxyType({})


class SealOrder(NamedTuple):
    """An order to propose the Seal, the log entry that ends `group` for a split, merge or move."""

    plan: int
    group: int
    decides: bool
    targets: tuple[Target, ...]
    others: tuple[OtherSource, ...]


class AbortOrder(NamedTuple):
    """An order to propose an Abort entry in `group`, so that `plan` can no longer seal it."""

    plan: int
    group: int


class UnsealOrder(NamedTuple):
    """An order to propose an Unseal entry, which reopens `group` after merge `plan` was cancelled."""

    plan: int
    group: int


class CopyOrder(NamedTuple):
    """An order to copy group `source` from one of `from_nodes`, to become a replica of `target`."""

    plan: int
    namespace: str
    target: Target
    source: int
    from_nodes: tuple[int, ...]
    bytes_per_s: int
    units: Units | None = None


class SnapshotOrder(NamedTuple):
    """An order to snapshot `group`, so that its replica no longer needs the files of its sources."""

    group: int


class RetireOrder(NamedTuple):
    """An order to remove the replica of `group`, which neither the map nor an open plan needs."""

    group: int


class DropCopyOrder(NamedTuple):
    """An order to stop and remove the copy for target `group`, whose plan has ended."""

    group: int


class TransferOrder(NamedTuple):
    """An order to transfer the leadership of `group` to `to_node`."""

    group: int
    to_node: int


class SliceOrder(NamedTuple):
    """An order that grants `group` a share of its namespace's limit; see node_messages.proto."""

    group: int
    unit: int
    ticket: int
    granted: int
    evicts: bool = False
    is_full: bool = False
    others: int = 0


class PolicyOrder(NamedTuple):
    """An order to commit the namespace's policy of `epoch`, or a later one, in the log of `group`.

    See node_messages.proto.
    """

    group: int
    epoch: int


class CreateOrder(NamedTuple):
    """An order to create a replica of a new, empty shard."""

    namespace: str
    target: Target
    units: Units | None = None


class StoreLevelOrder(NamedTuple):
    """An order to store a feature level in the data directory, so that older releases refuse it."""

    level: int


class NodeMetadata(NamedTuple):
    """A member of the cluster. A `peer_port` of 0 selects the default."""

    id: int
    address: str
    http: str
    zone: str
    peer_port: int = 0


class ClusterMetadata(NamedTuple):
    """What every node should know about the cluster.

    Attributes:
        map: The shard map.
        nodes: All members.
        placement: The ids of the nodes that have a replica of the placement group.
        namespaces: The namespaces, with the policies of their shards.
        placement_group: The id of the placement group, or 0 if it is unknown.
        level: The active feature level.
        incarnation: The cluster's incarnation, or 0 until it has one.
        splits_by_size: Whether the planner splits large shards.
        groups_revisions: By namespace, the revision of its groups when this was sent.
    """

    map: ShardMap
    nodes: tuple[NodeMetadata, ...]
    placement: tuple[int, ...]
    namespaces: tuple[Namespace, ...] = ()
    placement_group: int = 0
    level: int = 0
    incarnation: int = 0
    splits_by_size: bool = False
    groups_revisions: Mapping[str, int] = MappingProxyType({})


class GroupsUpdate(NamedTuple):
    """What a node's copy of a namespace's groups lacks."""

    namespace: str
    update: Update


class AccessPoll(NamedTuple):
    """A request for access table updates, with the versions that the sender uses and has on disk."""

    version: int
    stored: int
    asked_us: int = 0
    is_unheard: bool = False


class AccessUpdate(NamedTuple):
    """The rows of the access table that changed after version `base`, or all rows if `base` is 0."""

    base: int
    version: int
    rows: Mapping[str, bytes]
    asked_us: int = 0
    age_ms: int = 0


Order = (
    SealOrder
    | AbortOrder
    | UnsealOrder
    | CopyOrder
    | SnapshotOrder
    | RetireOrder
    | DropCopyOrder
    | TransferOrder
    | SliceOrder
    | PolicyOrder
    | CreateOrder
    | StoreLevelOrder
)
NodeMessage = (
    Report | MemoryReport | Order | RateSlices | ClusterMetadata | GroupsUpdate | AccessPoll | AccessUpdate
)


class ReplicaDescriptor(NamedTuple):
    """The description of a replica that its creation record stores; see node_messages.proto."""

    namespace: str
    start: bytes
    end: bytes
    replicas: tuple[int, ...]
    plan: int = 0
    sources: tuple[OtherSource, ...] = ()
    units: Units | None = None  # set only for a hashed namespace


# The field name of each class in NodeMessage or Order. Each protobuf message is named after its class.
_MESSAGES: dict[Any, str] = {
    Report: "report",
    ClusterMetadata: "cluster_metadata",
    AccessPoll: "access_poll",
    AccessUpdate: "access_update",
    MemoryReport: "memory_report",
    RateSlices: "slices",
    GroupsUpdate: "groups_update",
}
_ORDERS: dict[Any, str] = {
    SealOrder: "seal",
    AbortOrder: "abort",
    UnsealOrder: "unseal",
    CopyOrder: "copy",
    SnapshotOrder: "snapshot",
    RetireOrder: "retire",
    DropCopyOrder: "drop_copy",
    TransferOrder: "transfer",
    SliceOrder: "slice",
    PolicyOrder: "policy",
    CreateOrder: "create",
    StoreLevelOrder: "store_level",
}
_KINDS: dict[str, Any] = {name: kind for kind, name in (_MESSAGES | _ORDERS).items()}


def encode(message: NodeMessage) -> bytes:
    body: Any
    if isinstance(message, Report):
        memory = write(pb.MemoryReport, message.memory, replicas=None) if message.memory.limit_bytes else None
        body = write(pb.Report, message, replicas=None, memory=memory)
        body.MergeFromString(_write_replicas(message.replicas))
    elif isinstance(message, ClusterMetadata):
        spaces = [write(pb.NamespaceMetadata, space, hashed=None) for space in message.namespaces]
        body = write(pb.ClusterMetadata, message, map=map_message(message.map), namespaces=spaces)
    elif isinstance(message, Order):
        body = _write_order(message)
    else:
        body = write(getattr(pb, type(message).__name__), message)
    return pb.NodeMessage(**{_MESSAGES.get(type(message), "order"): body}).SerializeToString()


def decode(data: bytes) -> NodeMessage:
    """Decodes a message, or raises UnreadableMessage."""
    try:
        envelope = pb.NodeMessage.FromString(data)
        name = envelope.WhichOneof("message")
        if name == "report":
            return _read_report(envelope.report)
        if name == "order":
            return _read_order(envelope.order)
        if name == "cluster_metadata":
            return _read_metadata(envelope.cluster_metadata)
        if name is not None:
            message: NodeMessage = read(_KINDS[name], getattr(envelope, name))
            return message
    except (WireError, ValueError) as error:
        raise UnreadableMessage(f"cannot read a message between nodes: {error}") from None
    raise UnreadableMessage("a message between nodes has a kind that this version does not know")


def encode_descriptor(replica: ReplicaDescriptor) -> bytes:
    """Encodes a descriptor for a replica's creation record."""
    return write(pb.ReplicaDescriptor, replica).SerializeToString()


def decode_descriptor(data: bytes) -> ReplicaDescriptor:
    """Decodes the descriptor in a replica's creation record, or raises UnreadableMessage."""
    try:
        return read(ReplicaDescriptor, pb.ReplicaDescriptor.FromString(data))
    except (WireError, ValueError) as error:
        raise UnreadableMessage(f"cannot read the creation record of a replica: {error}") from None


@lru_cache(maxsize=1)
def _write_replicas(replicas: tuple[ReplicaReport, ...]) -> bytes:
    """Encodes a Report with only these replicas. The result is cached because an idle node repeats them."""
    return write(pb.Report, Report(0, 0, replicas), memory=None).SerializeToString()


@lru_cache(maxsize=16)
def _read_replicas(data: bytes) -> tuple[ReplicaReport, ...]:
    """Decodes the output of `_write_replicas`, caching the latest reports of several nodes."""
    return read(Report, pb.Report.FromString(data)).replicas


def _read_report(message: pb.Report) -> Report:
    """Converts a Report message, and in doing so clears all its fields except the replicas."""
    report = read(Report, message, replicas=())
    for field in pb.Report.DESCRIPTOR.fields:
        if field.name != "replicas":
            message.ClearField(field.name)  # type: ignore[arg-type]  # the stubs list the names
    return report._replace(replicas=_read_replicas(message.SerializeToString()))


def _write_order(order: Order) -> pb.Order:
    """Converts an order to its protobuf message.

    The plan id is stored beside the `act` field. An act with a single field is stored as that number, without
    a message.
    """
    form = getattr(pb, type(order).__name__, None)
    act: dict[str, Any] = {_ORDERS[type(order)]: write(form, order, plan=None) if form else order[-1]}
    return pb.Order(plan=getattr(order, "plan", 0), **act)


def _read_order(message: pb.Order) -> Order:
    if (name := message.WhichOneof("act")) is None:
        raise ValueError("an order without a known act")
    kind, act = _KINDS[name], getattr(message, name)
    plan = {"plan": message.plan} if "plan" in kind._fields else {}
    order: Order = read(kind, act, **plan) if isinstance(act, Message) else kind(*plan.values(), act)
    return order


def _read_metadata(message: pb.ClusterMetadata) -> ClusterMetadata:
    """Converts a ClusterMetadata message, using its map to tell which namespaces are hashed."""
    shards = map_of(message.map)
    spaces = (read(Namespace, each, hashed=bool(shards.hashed_by(each.name))) for each in message.namespaces)
    return read(ClusterMetadata, message, map=shards, namespaces=tuple(spaces))
