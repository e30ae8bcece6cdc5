"""The commands in the placement group's log, and their encoding.

An entry is 1 byte kind | 1 byte version | payload.
Invariant: `decode` returns a command or raises UnknownEntryError, for any bytes.
A decoded command can still be invalid; state.py checks it and applies it.
Source: proto/holdfast_node/v1/placement.proto.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError as WireError

from holdfast_node import feature_levels
from holdfast_node.cache.encoding.commands import UnknownEntryError, seal_message, seal_of
from holdfast_node.cache.policy import Consumer, Eviction, Mirror
from holdfast_node.cache.seal import Abort, Seal
from holdfast_node.namespace_limits import present_limits
from holdfast_node.placement.cluster import Namespace, Node, Planning, Policy, ShardRow
from holdfast_node.placement.plan import Kind, Part, Phase, Shape
from holdfast_node.placement.stored import (
    Labels,
    label_messages,
    namespace_message,
    node_message,
    part_message,
    planning_message,
    read_labels,
    read_namespace,
    read_node,
    read_part,
    read_planning,
    read_shard,
    shard_message,
)
from holdfast_node.v1 import placement_pb2 as pb

VERSION = 1
_HEAD_BYTES = 2
# Half of what a snapshot can store. No configuration gives such ids, so the entry is damaged.
_NODE_ID_END, _GROUP_ID_END = 1 << 31, 1 << 63


class Bootstrap(NamedTuple):
    """Creates the first map, unless there is one. replicas: nodes of the placement group."""

    nodes: tuple[Node, ...]
    namespaces: tuple[Namespace, ...]
    shards: tuple[ShardRow, ...]
    replicas: tuple[int, ...]
    level: int = 0
    incarnation: int = 0
    awaits_restore: bool = False


class ChangeAccess(NamedTuple):
    """Changes rows of the access table if it has this version."""

    version: int
    rows: tuple[tuple[str, bytes], ...]


class RaiseLevel(NamedTuple):
    """Raises the active feature level. nodes: those whose data directories have stored it."""

    level: int
    nodes: tuple[int, ...]


class JoinNode(NamedTuple):
    """A node joins or returns. node: the id it has; 0: it needs one. weight 0: the default."""

    address: str
    incarnation: int
    node: int = 0
    http: str = ""
    zone: str = ""
    labels: Labels = ()
    weight: int = 0
    program_level: int = 0
    peer_port: int = 0


class AddNode(NamedTuple):
    """Registers a node that will join from this address, with its settings. weight 0: the default."""

    address: str
    zone: str = ""
    labels: Labels = ()
    weight: int = 0


class SetNode(NamedTuple):
    """Changes a node's fields, except those that are None. cordoned_until_ms 0: ends a cordon."""

    node: int
    cordoned_until_ms: int | None = None
    draining: bool | None = None
    weight: int | None = None
    zone: str | None = None
    set_labels: Labels = ()
    drop_labels: tuple[str, ...] = ()


class RemoveNode(NamedTuple):
    """Removes a node that holds no replica."""

    node: int


class CreateNamespace(NamedTuple):
    """Creates a namespace. shards: in key order. replace: delete one of this name in the same step."""

    namespace: Namespace
    shards: tuple[Part, ...]
    replace: bool = False


class SetNamespace(NamedTuple):
    """Changes a namespace's fields, except those that are None. limits: those to change; 0 removes one."""

    name: str
    budget_bytes: int | None = None
    eviction: Eviction | None = None
    strict_ttl: bool | None = None
    replicas: int | None = None
    limits: Mapping[str, int] | None = None
    eviction_policy: str | None = None
    set_consumer: Consumer | None = None
    drop_consumer: str | None = None
    mirror: Mirror | None = None
    if_mirror: Mirror | None = None
    home: int | None = None


class DeleteNamespace(NamedTuple):
    """Deletes a namespace with all its keys."""

    name: str


class StartPlan(NamedTuple):
    """Starts a plan; its ids are assigned when it is applied. by_hand: an operator requested it."""

    shape: Shape
    reason: str
    when_ms: int
    by_hand: bool = False


class Advance(NamedTuple):
    """Moves a plan from one phase to another. Ignored unless the plan is in the first one."""

    plan: int
    from_phase: Phase
    to_phase: Phase
    when_ms: int
    why: str = ""


class CancelPlan(NamedTuple):
    """Requests the end of a plan that is not decided yet."""

    plan: int
    why: str
    when_ms: int


class SetPlanning(NamedTuple):
    """Pauses and resumes policies. Sets the fields of `limits` that are not 0, except `paused`."""

    pause: tuple[Policy, ...] = ()
    resume: tuple[Policy, ...] = ()
    limits: Planning = Planning(frozenset(), 0, 0, 0, 0, 0, 0, 0, 0)


Command = (
    Bootstrap | JoinNode | AddNode | SetNode | RemoveNode | CreateNamespace | SetNamespace | DeleteNamespace
    | StartPlan | Advance | CancelPlan | SetPlanning | Seal | Abort | RaiseLevel | ChangeAccess
)  # fmt: skip


def encode(command: Command) -> bytes:
    """The entry of a command. Equal commands have equal bytes."""
    kind, message = _KINDS[type(command)]
    payload: bytes = message(command).SerializeToString()
    return bytes((kind, _version_of(command))) + payload


def _version_of(command: Command) -> int:
    """Grows with the level of the newest field in use, which an older program would ignore."""
    if isinstance(command, Bootstrap):
        return VERSION + command.level
    if isinstance(command, JoinNode) and (command.program_level or command.peer_port):
        return VERSION + 1
    return VERSION + level_needed(command)


def level_needed(command: Command) -> int:
    """The feature level that a command for a namespace needs: older programs would stop at its entry."""
    if isinstance(command, CreateNamespace):
        if any(command.namespace.limits):
            return feature_levels.LIMITS_LEVEL
        if command.namespace.home or command.namespace.mirror.role:
            return feature_levels.MIRRORS_LEVEL
        if command.namespace.eviction_policy or command.namespace.consumers:
            return max(feature_levels.EVICTION_LEVEL, feature_levels.QUEUES_LEVEL)
        return feature_levels.ACCESS_LEVEL if command.replace else 0
    if not isinstance(command, SetNamespace):
        return 0
    return max(
        feature_levels.QUEUES_LEVEL if command.set_consumer or command.drop_consumer else 0,
        feature_levels.MIRRORS_LEVEL if command.mirror is not None else 0,
        feature_levels.LIMITS_LEVEL if command.limits else 0,
        feature_levels.EVICTION_LEVEL if command.eviction_policy is not None else 0,
    )


def decode(data: bytes) -> Command:
    """The command of an entry. Raises UnknownEntryError."""
    reader = _READERS.get(data[0]) if len(data) >= _HEAD_BYTES else None
    try:
        command = reader(data[_HEAD_BYTES:]) if reader is not None else None
    except (WireError, ValueError) as problem:
        raise UnknownEntryError(
            f"payload of an entry of kind {data[0]} cannot be read: {problem}"
        ) from problem
    if command is None or data[1] != _version_of(command):
        raise UnknownEntryError(
            f"unknown kind or version of an entry that starts with {data[:_HEAD_BYTES]!r}"
        )
    return command


# ---- each kind -----------------------------------------------------------------------------------------


def _present(message: Any, *names: str) -> dict[str, Any]:
    """The optional fields that are present."""
    return {name: getattr(message, name) for name in names if message.HasField(name)}


def _bootstrap(c: Bootstrap) -> pb.PlacementBootstrap:
    return pb.PlacementBootstrap(
        nodes=map(node_message, c.nodes),
        namespaces=map(namespace_message, c.namespaces),
        shards=map(shard_message, c.shards),
        replicas=c.replicas,
        level=c.level,
        incarnation=c.incarnation,
        awaits_restore=c.awaits_restore,
    )


def _read_bootstrap(data: bytes) -> Bootstrap:
    m = pb.PlacementBootstrap.FromString(data)
    if any(n.id >= _NODE_ID_END for n in m.nodes) or any(s.group >= _GROUP_ID_END for s in m.shards):
        raise ValueError("an id leaves no room for later ones")
    return Bootstrap(
        tuple(map(read_node, m.nodes)),
        tuple(map(read_namespace, m.namespaces)),
        tuple(map(read_shard, m.shards)),
        tuple(m.replicas),
        feature_levels.known(m.level),
        m.incarnation,
        m.awaits_restore,
    )


def _change_access(c: ChangeAccess) -> pb.PlacementChangeAccess:
    rows = (pb.PlacementAccessRow(key=key, value=value) for key, value in c.rows)
    return pb.PlacementChangeAccess(version=c.version, rows=rows)


def _read_change_access(data: bytes) -> ChangeAccess:
    m = pb.PlacementChangeAccess.FromString(data)
    return ChangeAccess(m.version, tuple((row.key, row.value) for row in m.rows))


def _raise_level(c: RaiseLevel) -> pb.PlacementRaiseLevel:
    return pb.PlacementRaiseLevel(**c._asdict())


def _read_raise_level(data: bytes) -> RaiseLevel:
    m = pb.PlacementRaiseLevel.FromString(data)
    return RaiseLevel(feature_levels.known(m.level), tuple(m.nodes))


def _join(c: JoinNode) -> pb.PlacementJoinNode:
    return pb.PlacementJoinNode(**c._asdict() | {"labels": label_messages(c.labels)})


def _read_join(data: bytes) -> JoinNode:
    m = pb.PlacementJoinNode.FromString(data)
    labels = read_labels(m.labels)
    return JoinNode(
        m.address, m.incarnation, m.node, m.http, m.zone, labels, m.weight, m.program_level, m.peer_port
    )


def _add(c: AddNode) -> pb.PlacementAddNode:
    return pb.PlacementAddNode(**c._asdict() | {"labels": label_messages(c.labels)})


def _read_add(data: bytes) -> AddNode:
    m = pb.PlacementAddNode.FromString(data)
    return AddNode(m.address, m.zone, read_labels(m.labels), m.weight)


def _set_node(c: SetNode) -> pb.PlacementSetNode:
    return pb.PlacementSetNode(**c._asdict() | {"set_labels": label_messages(c.set_labels)})


def _read_set_node(data: bytes) -> SetNode:
    m = pb.PlacementSetNode.FromString(data)
    return SetNode(
        m.node,
        set_labels=read_labels(m.set_labels),
        drop_labels=tuple(m.drop_labels),
        **_present(m, "cordoned_until_ms", "draining", "weight", "zone"),
    )


def _remove(c: RemoveNode) -> pb.PlacementRemoveNode:
    return pb.PlacementRemoveNode(node=c.node)


def _read_remove(data: bytes) -> RemoveNode:
    return RemoveNode(pb.PlacementRemoveNode.FromString(data).node)


def _create(c: CreateNamespace) -> pb.PlacementCreateNamespace:
    return pb.PlacementCreateNamespace(
        namespace=namespace_message(c.namespace), shards=map(part_message, c.shards), replace=c.replace
    )


def _read_create(data: bytes) -> CreateNamespace:
    m = pb.PlacementCreateNamespace.FromString(data)
    return CreateNamespace(read_namespace(m.namespace), tuple(map(read_part, m.shards)), m.replace)


_MIRROR_FIELDS = ("mirror", "if_mirror")


def _set_namespace(c: SetNamespace) -> pb.PlacementSetNamespace:
    parts = {name: part._asdict() for name in _MIRROR_FIELDS if (part := getattr(c, name)) is not None}
    return pb.PlacementSetNamespace(
        **c._asdict() | parts | {"set_consumer": c.set_consumer and c.set_consumer.message()}
    )


def _read_set_namespace(data: bytes) -> SetNamespace:
    m = pb.PlacementSetNamespace.FromString(data)
    changes = _present(
        m, "budget_bytes", "eviction", "strict_ttl", "replicas", "eviction_policy", "drop_consumer"
    )
    changes |= _present(m, "home")
    changes |= {name: Mirror.of(part) for name, part in _present(m, *_MIRROR_FIELDS).items()}
    if m.HasField("set_consumer"):
        changes["set_consumer"] = Consumer.of(m.set_consumer)
    if "eviction" in changes:
        changes["eviction"] = Eviction(changes["eviction"])
    return SetNamespace(m.name, limits=present_limits(m.limits) or None, **changes)


def _delete(c: DeleteNamespace) -> pb.PlacementDeleteNamespace:
    return pb.PlacementDeleteNamespace(name=c.name)


def _read_delete(data: bytes) -> DeleteNamespace:
    return DeleteNamespace(pb.PlacementDeleteNamespace.FromString(data).name)


def _start(c: StartPlan) -> pb.PlacementStartPlan:
    return pb.PlacementStartPlan(
        kind=c.shape.kind,
        epoch=c.shape.epoch,
        sources=c.shape.sources,
        targets=map(part_message, c.shape.targets),
        reason=c.reason,
        when_ms=c.when_ms,
        by_hand=c.by_hand,
    )


def _read_start(data: bytes) -> StartPlan:
    m = pb.PlacementStartPlan.FromString(data)
    shape = Shape(Kind(m.kind), tuple(m.sources), tuple(map(read_part, m.targets)), m.epoch)
    return StartPlan(shape, m.reason, m.when_ms, m.by_hand)


def _advance(c: Advance) -> pb.PlacementAdvance:
    return pb.PlacementAdvance(**c._asdict())


def _read_advance(data: bytes) -> Advance:
    m = pb.PlacementAdvance.FromString(data)
    return Advance(m.plan, Phase(m.from_phase), Phase(m.to_phase), m.when_ms, m.why)


def _cancel(c: CancelPlan) -> pb.PlacementCancelPlan:
    return pb.PlacementCancelPlan(**c._asdict())


def _read_cancel(data: bytes) -> CancelPlan:
    m = pb.PlacementCancelPlan.FromString(data)
    return CancelPlan(m.plan, m.why, m.when_ms)


def _set_planning(c: SetPlanning) -> pb.PlacementSetPlanning:
    return pb.PlacementSetPlanning(pause=c.pause, resume=c.resume, limits=planning_message(c.limits))


def _read_set_planning(data: bytes) -> SetPlanning:
    m = pb.PlacementSetPlanning.FromString(data)
    return SetPlanning(tuple(map(Policy, m.pause)), tuple(map(Policy, m.resume)), read_planning(m.limits))


def _seal(c: Seal) -> pb.PlacementSeal:
    problem = c.problem()
    if problem:  # replicas could not decode it, and would stop
        raise ValueError(problem)
    return pb.PlacementSeal(seal=seal_message(c))


def _read_seal(data: bytes) -> Seal:
    return seal_of(pb.PlacementSeal.FromString(data).seal)


def _abort(c: Abort) -> pb.PlacementAbort:
    return pb.PlacementAbort(plan=c.plan)


def _read_abort(data: bytes) -> Abort:
    return Abort(pb.PlacementAbort.FromString(data).plan)


# Numbers are never reused.
_KINDS: dict[type, tuple[int, Callable[[Any], Any]]] = {
    Bootstrap: (1, _bootstrap),
    JoinNode: (2, _join),
    AddNode: (3, _add),
    SetNode: (4, _set_node),
    RemoveNode: (5, _remove),
    CreateNamespace: (6, _create),
    SetNamespace: (7, _set_namespace),
    DeleteNamespace: (8, _delete),
    StartPlan: (9, _start),
    Advance: (10, _advance),
    CancelPlan: (11, _cancel),
    SetPlanning: (12, _set_planning),
    Seal: (13, _seal),
    Abort: (14, _abort),
    RaiseLevel: (15, _raise_level),
    ChangeAccess: (16, _change_access),
}
_READERS: dict[int, Callable[[bytes], Command]] = {
    1: _read_bootstrap,
    2: _read_join,
    3: _read_add,
    4: _read_set_node,
    5: _read_remove,
    6: _read_create,
    7: _read_set_namespace,
    8: _read_delete,
    9: _read_start,
    10: _read_advance,
    11: _read_cancel,
    12: _read_set_planning,
    13: _read_seal,
    14: _read_abort,
    15: _read_raise_level,
    16: _read_change_access,
}
