"""Messages that nodes exchange beside Raft, as plain values, and their encoding.

- Reports: from every node to the nodes of the placement group.
- Orders, slices and cluster metadata: from the placement leader to every node.
- Reports of memory: between nodes that share a shard.
- Polls for the access table, and their answers.

Delivery is not guaranteed, and need not be: the sender repeats a message until it takes effect.

Invariant: `decode` raises `UnreadableMessage` for any bytes that are not one of these messages. That includes
messages that only a newer version knows.
Source: proto/holdfast_node/v1/node_messages.proto.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from operator import attrgetter
from typing import Any, NamedTuple, TypeVar

from google.protobuf.message import DecodeError as WireError
from google.protobuf.message import Message
from holdfast._shared.protocol.shard_messages import map_message, map_of, units_message, units_of
from holdfast.shardmap import ShardMap
from holdfast.units import Units
from holdfast.v1 import types_pb2

from holdfast_node.cache.policy import NO_MIRROR, Consumer, Mirror
from holdfast_node.cache.results import QueueFigures
from holdfast_node.cache.seal import OtherSource, Target
from holdfast_node.namespace_limits import NO_LIMITS, Limits, limits_message, read_limits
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
    queues: tuple[QueueFigures, ...] = ()


class SliceReport(NamedTuple):
    """A shard's slice of one limit of its namespace, and what it asks for; see node_messages.proto."""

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


class CopyReport(NamedTuple):
    """The state of one unfinished copy on the sending node; see node_messages.proto."""

    target: int
    durable: bool = False
    behind_bytes: int = 0
    copied_bytes: int = 0
    problem: str = ""
    started: bool = True


class MemoryReport(NamedTuple):
    """The memory of a node, and what it allows its shards; see node_messages.proto. Limit 0: unknown."""

    limit_bytes: int = 0
    used_bytes: int = 0
    keys_bytes: int = 0
    keys_bytes_max: int = 0
    kept_bytes: int = 0
    is_full: bool = False
    cache_bytes_max: int = 0
    history_bytes_max: int = 0
    paused_groups: tuple[int, ...] = ()

    @property
    def keys_percent(self) -> int:
        """How full its memory for keys is."""
        return 100 * self.keys_bytes // max(1, self.keys_bytes_max)

    def shortage(self, node: int) -> str:
        """What to say when the node has no room for more keys."""
        return (
            f"node {node} has no memory for more keys within its limit of {self.limit_bytes >> 20} MiB:"
            " delete keys, give it more memory, or add nodes"
        )


class Usage(NamedTuple):
    """What the clients of the sending node want of a namespace; see node_messages.proto."""

    namespace: str
    operations_per_s: float = 0.0
    bytes_per_s: float = 0.0
    watches: int = 0
    is_active: bool = True
    is_light: bool = False


class RateSlice(NamedTuple):
    """The receiving node's part of the limits of a namespace."""

    namespace: str
    operations_per_s: float = 0.0
    bytes_per_s: float = 0.0
    watches_elsewhere: int = 0


class RateSlices(NamedTuple):
    """The answer to a report with usage; see node_messages.proto."""

    slices: tuple[RateSlice, ...]
    active_elsewhere: tuple[str, ...] = ()
    light_elsewhere: tuple[str, ...] = ()


class Report(NamedTuple):
    """What a node holds and how busy it is; see node_messages.proto."""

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


class SealOrder(NamedTuple):
    """Propose the Seal of `group`."""

    plan: int
    group: int
    decides: bool
    targets: tuple[Target, ...]
    others: tuple[OtherSource, ...]


class AbortOrder(NamedTuple):
    """Propose the Abort of `plan` in `group`."""

    plan: int
    group: int


class UnsealOrder(NamedTuple):
    """Propose the Unseal of `plan` in `group`."""

    plan: int
    group: int


class CopyOrder(NamedTuple):
    """Copy group `source` from one of `from_nodes`, to become a replica of `target`."""

    plan: int
    namespace: str
    target: Target
    source: int
    from_nodes: tuple[int, ...]
    bytes_per_s: int
    units: Units | None = None


class SnapshotOrder(NamedTuple):
    """Take a snapshot of `group`, so that its replica no longer needs the files of its sources."""

    group: int


class RetireOrder(NamedTuple):
    """Remove the replica of `group`: neither the map nor an open plan needs it."""

    group: int


class DropCopyOrder(NamedTuple):
    """Stop the copy for target `group` and remove it: its plan has ended."""

    group: int


class TransferOrder(NamedTuple):
    """Transfer the leadership of `group` to `to_node`."""

    group: int
    to_node: int


class SliceOrder(NamedTuple):
    """Give `group` this slice of a limit; see node_messages.proto."""

    group: int
    unit: int
    ticket: int
    granted: int
    evicts: bool = False
    is_full: bool = False
    others: int = 0


class CreateOrder(NamedTuple):
    """Create a replica of a new, empty shard."""

    namespace: str
    target: Target
    units: Units | None = None


class StoreLevelOrder(NamedTuple):
    """Store a feature level in the data directory, so that older programs refuse to open it."""

    level: int


class NodeMetadata(NamedTuple):
    """A node of the cluster. peer_port 0: the default."""

    id: int
    address: str
    http: str
    zone: str
    peer_port: int = 0


class NamespaceMetadata(NamedTuple):
    """A namespace and the policy of its shards.

    eviction: a number of cache.policy.Eviction. replicas 0: it and the units are not known.
    """

    name: str
    budget_bytes: int
    eviction: int
    strict_ttl: bool
    replicas: int = 0
    unit_parts: int = 0
    unit_separator: bytes = b""
    limits: Limits = NO_LIMITS
    eviction_policy: str = ""
    consumers: tuple[Consumer, ...] = ()
    mirror: Mirror = NO_MIRROR
    home: int = 0

    def fields(self) -> dict[str, Any]:
        """Its fields as protobuf messages take them."""
        consumers = map(Consumer.message, self.consumers)
        parts = {
            "limits": limits_message(self.limits),
            "consumers": consumers,
            "mirror": self.mirror.message(),
        }
        return self._asdict() | parts


class ClusterMetadata(NamedTuple):
    """What every node should know of the cluster.

    Attributes:
        map: the shard map.
        nodes: all members.
        placement: ids of the nodes with a replica of the placement group.
        namespaces: with the policies of their shards.
        placement_group: id of the placement group; 0: unknown.
        level: the active feature level.
        incarnation: of the cluster; 0 at level 0.
    """

    map: ShardMap
    nodes: tuple[NodeMetadata, ...]
    placement: tuple[int, ...]
    namespaces: tuple[NamespaceMetadata, ...] = ()
    placement_group: int = 0
    level: int = 0
    incarnation: int = 0


class AccessPoll(NamedTuple):
    """The version of the access table that a node uses, and the one on its disk."""

    version: int
    stored: int


class AccessUpdate(NamedTuple):
    """The rows of the access table that changed after version `base`; 0: all rows."""

    base: int
    version: int
    rows: Mapping[str, bytes]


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
    | CreateOrder
    | StoreLevelOrder
)
NodeMessage = Report | MemoryReport | Order | RateSlices | ClusterMetadata | AccessPoll | AccessUpdate


class ReplicaDescriptor(NamedTuple):
    """What the creation record of a replica holds about it; see ReplicaDescriptor in node_messages.proto."""

    namespace: str
    start: bytes
    end: bytes
    replicas: tuple[int, ...]
    plan: int = 0
    sources: tuple[OtherSource, ...] = ()
    units: Units | None = None  # of a hashed namespace


# ---- to bytes ------------------------------------------------------------------------------------------


def encode(message: NodeMessage) -> bytes:
    """The bytes of a message."""
    return _envelope(message).SerializeToString()


def encode_descriptor(replica: ReplicaDescriptor) -> bytes:
    """The bytes that a creation record holds about its replica."""
    message = pb.ReplicaDescriptor(
        namespace=replica.namespace, start=replica.start, end=replica.end, replicas=replica.replicas,
        plan=replica.plan, sources=map(_source, replica.sources), units=_units(replica.units),
    )  # fmt: skip
    return message.SerializeToString()


def _envelope(message: NodeMessage) -> pb.NodeMessage:  # noqa: PLR0911 - one case a message
    if isinstance(message, Report):
        report = pb.Report(
            incarnation=message.incarnation,
            epoch=message.epoch,
            copies=(pb.CopyReport(**copy._asdict()) for copy in message.copies),
            busy_percent=message.busy_percent,
            disk_full=message.disk_full,
            program_level=message.program_level,
            stored_level=message.stored_level,
            spare_cpu_percent=message.spare_cpu_percent,
            memory=pb.MemoryReport(**message.memory._asdict()) if message.memory.limit_bytes else None,
            slices=(pb.SliceReport(**each._asdict()) for each in message.slices),
            usage=(pb.Usage(**usage._asdict()) for usage in message.usage),
        )
        report.MergeFromString(_write_replicas(message.replicas))
        return pb.NodeMessage(report=report)
    if isinstance(message, ClusterMetadata):
        metadata = pb.ClusterMetadata(
            map=map_message(message.map),
            nodes=(pb.NodeMetadata(**node._asdict()) for node in message.nodes),
            placement=message.placement,
            namespaces=(pb.NamespaceMetadata(**space.fields()) for space in message.namespaces),
            placement_group=message.placement_group,
            level=message.level,
            incarnation=message.incarnation,
        )
        return pb.NodeMessage(cluster_metadata=metadata)
    if isinstance(message, MemoryReport):
        return pb.NodeMessage(memory_report=pb.MemoryReport(**message._asdict()))
    if isinstance(message, RateSlices):
        slices = (pb.RateSlice(**each._asdict()) for each in message.slices)
        return pb.NodeMessage(
            slices=pb.RateSlices(
                slices=slices,
                active_elsewhere=message.active_elsewhere,
                light_elsewhere=message.light_elsewhere,
            )
        )
    if isinstance(message, AccessPoll):
        return pb.NodeMessage(access_poll=pb.AccessPoll(**message._asdict()))
    if isinstance(message, AccessUpdate):
        return pb.NodeMessage(access_update=pb.AccessUpdate(**message._asdict()))
    return pb.NodeMessage(order=_order(message))


@lru_cache(maxsize=1)
def _write_replicas(replicas: tuple[ReplicaReport, ...]) -> bytes:
    """A Report with only these replicas. An idle node reports the same ones again and again."""
    report = pb.Report()
    for each in replicas:
        fields = each._asdict()
        fields["queues"] = [queue._asdict() for queue in each.queues] or None
        report.replicas.add(**fields)
    return report.SerializeToString()


def _order(order: Order) -> pb.Order:  # noqa: PLR0911 - one case an order
    if isinstance(order, SealOrder):
        seal = pb.SealOrder(
            group=order.group, decides=order.decides, targets=map(_target, order.targets),
            others=map(_source, order.others),
        )  # fmt: skip
        return pb.Order(plan=order.plan, seal=seal)
    if isinstance(order, AbortOrder):
        return pb.Order(plan=order.plan, abort=order.group)
    if isinstance(order, UnsealOrder):
        return pb.Order(plan=order.plan, unseal=order.group)
    if isinstance(order, CopyOrder):
        copy = pb.CopyOrder(
            namespace=order.namespace, target=_target(order.target), source=order.source,
            from_nodes=order.from_nodes, bytes_per_s=order.bytes_per_s, units=_units(order.units),
        )  # fmt: skip
        return pb.Order(plan=order.plan, copy=copy)
    if isinstance(order, TransferOrder):
        return pb.Order(transfer=pb.TransferOrder(**order._asdict()))
    if isinstance(order, SliceOrder):
        return pb.Order(slice=pb.SliceOrder(**order._asdict()))
    if isinstance(order, CreateOrder):
        create = pb.CreateOrder(
            namespace=order.namespace, target=_target(order.target), units=_units(order.units)
        )
        return pb.Order(create=create)
    fields: dict[str, Any] = {_ORDERS_OF_ONE_NUMBER[type(order)]: order[0]}
    return pb.Order(**fields)


def _target(target: Target) -> pb.TargetReplica:
    return pb.TargetReplica(group=target.group, start=target.start, end=target.end, replicas=target.replicas)


def _source(source: OtherSource) -> pb.SealedSource:
    return pb.SealedSource(group=source.group, index=source.index, term=source.term)


def _units(units: Units | None) -> types_pb2.Units | None:
    return None if units is None else units_message(units)


# ---- from bytes ----------------------------------------------------------------------------------------


def decode(data: bytes) -> NodeMessage:  # noqa: PLR0911 - one case a message
    """The message that the bytes encode. Raises UnreadableMessage."""
    try:
        envelope = pb.NodeMessage.FromString(data)
        kind = envelope.WhichOneof("message")
        if kind == "report":
            return _read_report(envelope.report)
        if kind == "memory_report":
            return _read_memory(envelope.memory_report)
        if kind == "order":
            return _read_order(envelope.order)
        if kind == "slices":
            slices = tuple(_same(RateSlice, each) for each in envelope.slices.slices)
            return RateSlices(
                slices, tuple(envelope.slices.active_elsewhere), tuple(envelope.slices.light_elsewhere)
            )
        if kind == "access_poll":
            return AccessPoll(envelope.access_poll.version, envelope.access_poll.stored)
        if kind == "access_update":
            update = envelope.access_update
            return AccessUpdate(update.base, update.version, dict(update.rows))
        if kind == "cluster_metadata":
            return _read_metadata(envelope.cluster_metadata)
    except (WireError, ValueError) as problem:
        raise UnreadableMessage(f"cannot read a message between nodes: {problem}") from None
    raise UnreadableMessage("a message between nodes has a kind that this version does not know")


def decode_descriptor(data: bytes) -> ReplicaDescriptor:
    """What a creation record holds about its replica. Raises UnreadableMessage."""
    try:
        message = pb.ReplicaDescriptor.FromString(data)
        units = _read_units(message)
    except (WireError, ValueError) as problem:
        raise UnreadableMessage(f"cannot read the creation record of a replica: {problem}") from None
    return ReplicaDescriptor(
        message.namespace, message.start, message.end, tuple(message.replicas), message.plan,
        _read_sources(message.sources), units,
    )  # fmt: skip


T = TypeVar("T", bound=Any)


_FIELDS: dict[Any, attrgetter[tuple[Any, ...]]] = {
    kind: attrgetter(*kind._fields)
    for kind in (
        ReplicaReport,
        QueueFigures,
        SliceReport,
        CopyReport,
        MemoryReport,
        SliceOrder,
        TransferOrder,
        NodeMetadata,
        NamespaceMetadata,
        Usage,
        RateSlice,
    )
}
"""Reads all fields of a message in one call: a report holds hundreds of these messages."""


def _same(kind: type[T], message: Message) -> T:
    """Converts a flat message to a value with the same field names."""
    made: T = kind._make(_FIELDS[kind](message))
    return made


@lru_cache(maxsize=16)
def _read_replicas(data: bytes) -> tuple[ReplicaReport, ...]:
    """The reverse of `_write_replicas`, for the latest reports of several nodes."""
    return tuple(map(_read_replica, pb.Report.FromString(data).replicas))


def _read_replica(message: pb.ReplicaReport) -> ReplicaReport:
    queues = tuple([_same(QueueFigures, queue) for queue in message.queues])
    return _same(ReplicaReport, message)._replace(queues=queues)


def _read_memory(message: pb.MemoryReport) -> MemoryReport:
    return _same(MemoryReport, message)._replace(paused_groups=tuple(message.paused_groups))


def _read_report(message: pb.Report) -> Report:
    """Clears all fields of `message` but its replicas."""
    report = Report(
        message.incarnation,
        message.epoch,
        (),
        tuple(_same(CopyReport, copy) for copy in message.copies),
        message.busy_percent,
        message.disk_full,
        message.program_level,
        message.stored_level,
        message.spare_cpu_percent if message.HasField("spare_cpu_percent") else None,
        _read_memory(message.memory),
        slices=tuple(_same(SliceReport, each) for each in message.slices),
        usage=tuple(_same(Usage, usage) for usage in message.usage),
    )
    for field in pb.Report.DESCRIPTOR.fields:
        if field.name != "replicas":
            message.ClearField(field.name)  # type: ignore[arg-type]  # the stubs list the names
    return report._replace(replicas=_read_replicas(message.SerializeToString()))


def _read_order(message: pb.Order) -> Order:  # noqa: PLR0911 - one case an order
    act = message.WhichOneof("act")
    if act == "seal":
        seal = message.seal
        targets = tuple(map(_read_target, seal.targets))
        return SealOrder(message.plan, seal.group, seal.decides, targets, _read_sources(seal.others))
    if act == "abort":
        return AbortOrder(message.plan, message.abort)
    if act == "unseal":
        return UnsealOrder(message.plan, message.unseal)
    if act == "copy":
        copy = message.copy
        target = _read_target(copy.target)
        nodes = tuple(copy.from_nodes)
        return CopyOrder(
            message.plan, copy.namespace, target, copy.source, nodes, copy.bytes_per_s, _read_units(copy)
        )
    if act == "transfer":
        return _same(TransferOrder, message.transfer)
    if act == "slice":
        return _same(SliceOrder, message.slice)
    if act == "create":
        create = message.create
        return CreateOrder(create.namespace, _read_target(create.target), _read_units(create))
    for kind, name in _ORDERS_OF_ONE_NUMBER.items():
        if act == name:
            made: Order = kind(getattr(message, name))
            return made
    raise ValueError("an order without a known act")


_ORDERS_OF_ONE_NUMBER: dict[type[Any], str] = {
    SnapshotOrder: "snapshot",
    RetireOrder: "retire",
    DropCopyOrder: "drop_copy",
    StoreLevelOrder: "store_level",
}


def _read_target(message: pb.TargetReplica) -> Target:
    return Target(message.group, message.start, message.end, tuple(message.replicas))


def _read_units(
    message: pb.ReplicaDescriptor | pb.CopyOrder | pb.CreateOrder,
) -> Units | None:
    return units_of(message.units) if message.HasField("units") else None


def _read_sources(messages: Iterable[pb.SealedSource]) -> tuple[OtherSource, ...]:
    return tuple(OtherSource(source.group, source.index, source.term) for source in messages)


def _read_metadata(message: pb.ClusterMetadata) -> ClusterMetadata:
    nodes = tuple(_same(NodeMetadata, node) for node in message.nodes)
    spaces = tuple(
        _same(NamespaceMetadata, space)._replace(
            limits=read_limits(space.limits),
            consumers=tuple(map(Consumer.of, space.consumers)),
            mirror=Mirror.of(space.mirror),
        )
        for space in message.namespaces
    )
    return ClusterMetadata(
        map_of(message.map), nodes, tuple(message.placement), spaces, message.placement_group, message.level,
        message.incarnation,
    )  # fmt: skip
