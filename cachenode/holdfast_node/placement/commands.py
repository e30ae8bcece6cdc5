"""The commands in the placement group's log, and their encoding.

An entry is 1 byte kind | 1 byte version | payload.
Invariant: `decode` returns a command or raises UnknownEntryError, for any bytes.
A decoded command can still be invalid; state.py checks it and applies it.
Source: proto/holdfast_node/v1/placement.proto.
"""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError as WireError
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents.groups import GroupRule, Groups

from holdfast_node import feature_levels
from holdfast_node.cache.encoding.commands import UnknownEntryError, seal_message, seal_of
from holdfast_node.cache.policy import Consumer, Eviction, Mirror
from holdfast_node.cache.seal import Abort, Seal
from holdfast_node.namespace_limits import LimitChanges
from holdfast_node.placement.cluster import Labels, Namespace, Node, PlannerRule, Planning, StoredShard
from holdfast_node.placement.codec import read, write
from holdfast_node.placement.plan import Part, Phase, Shape
from holdfast_node.v1 import placement_pb2 as pb

VERSION = 1
_HEAD_BYTES = 2
# These bounds are half of what a snapshot can store. No configuration yields such ids, so an entry with one
# is damaged.
_NODE_ID_END, _GROUP_ID_END = 1 << 31, 1 << 63


class Bootstrap(NamedTuple):
    """A command that creates the first shard map, unless one exists.

    `replicas` lists the nodes of the placement group.
    """

    nodes: tuple[Node, ...]
    namespaces: tuple[Namespace, ...]
    shards: tuple[StoredShard, ...]
    replicas: tuple[int, ...]
    level: int = 0
    incarnation: int = 0
    awaits_restore: bool = False
    has_rights: bool = False


class ChangeAccess(NamedTuple):
    """A command that changes rows of the access table, if the table is still at `version`."""

    version: int
    rows: tuple[tuple[str, bytes], ...]


class RaiseLevel(NamedTuple):
    """Raises the active feature level. It is refused if a member is not among `nodes`."""

    level: int
    nodes: tuple[int, ...]


class JoinNode(NamedTuple):
    """Adds a new node, or readmits a returning one.

    A `node` of 0 requests a new id, and a `weight` of 0 selects the default.
    """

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
    """Registers a node that will join from this address. A `weight` of 0 selects the default."""

    address: str
    zone: str = ""
    labels: Labels = ()
    weight: int = 0


class SetNode(NamedTuple):
    """Sets the fields of a node that are not None. A `cordoned_until_ms` of 0 ends a cordon."""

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
    """Creates a namespace with the given shards, which are in key order.

    With `replace`, an existing namespace of the same name is deleted in the same step.
    """

    namespace: Namespace
    shards: tuple[Part, ...]
    replace: bool = False


class SetNamespace(NamedTuple):
    """Sets the fields of a namespace that are not None.

    `limits` contains only the limits to change, and a value of 0 removes a limit.
    """

    name: str
    budget_bytes: int | None = None
    eviction: Eviction | None = None
    strict_ttl: bool | None = None
    replicas: int | None = None
    limits: LimitChanges | None = None
    eviction_policy: str | None = None
    set_consumer: Consumer | None = None
    drop_consumer: str | None = None
    mirror: Mirror | None = None
    if_mirror: Mirror | None = None
    home: int | None = None
    leases: bool | None = None
    uncompressed: bool | None = None
    device_rules: DeviceRules | None = None
    indexed_paths: tuple[str, ...] | None = None


class EditGroups(NamedTuple):
    """Replaces rules of a namespace's groups, unless one of them has another revision by now."""

    name: str
    rules: tuple[GroupRule, ...]


class SetGroups(NamedTuple):
    """Replaces all groups of a namespace, unless their revision differs from `if_revision`.

    The revisions in `groups` are ignored, because they may be those of another cluster.
    """

    name: str
    groups: Groups
    if_revision: int | None = None


class DeleteNamespace(NamedTuple):
    """Deletes a namespace with all its keys."""

    name: str


class StartPlan(NamedTuple):
    """Starts a plan, whose ids are assigned on apply. `by_hand` marks an operator's request."""

    shape: Shape
    reason: str
    when_ms: int
    by_hand: bool = False


class QueueMerge(NamedTuple):
    """Stores an operator's merge of two neighbours that cannot start yet (queued_merges.py)."""

    group: int
    other: int
    reason: str
    when_ms: int


class Advance(NamedTuple):
    """A command that moves a plan to `to_phase`, and is ignored unless the plan is in `from_phase`."""

    plan: int
    from_phase: Phase
    to_phase: Phase
    when_ms: int
    why: str = ""


class CancelPlan(NamedTuple):
    """Requests the cancellation of a plan, which fails if its deciding Seal is applied first."""

    plan: int
    why: str
    when_ms: int


class SetPlanning(NamedTuple):
    """Pauses and resumes policies. Sets the fields of `limits` that are not 0, except `paused`."""

    pause: tuple[PlannerRule, ...] = ()
    resume: tuple[PlannerRule, ...] = ()
    limits: Planning = Planning(frozenset(), 0, 0, 0, 0, 0, 0, 0, 0)


Command = (
    Bootstrap | JoinNode | AddNode | SetNode | RemoveNode | CreateNamespace | SetNamespace | DeleteNamespace
    | StartPlan | Advance | CancelPlan | SetPlanning | Seal | Abort | RaiseLevel | ChangeAccess
    | EditGroups | SetGroups | QueueMerge
)  # fmt: skip

# Numbers are never reused.
_KINDS: dict[Any, tuple[int, Any]] = {
    Bootstrap: (1, pb.PlacementBootstrap),
    JoinNode: (2, pb.PlacementJoinNode),
    AddNode: (3, pb.PlacementAddNode),
    SetNode: (4, pb.PlacementSetNode),
    RemoveNode: (5, pb.PlacementRemoveNode),
    CreateNamespace: (6, pb.PlacementCreateNamespace),
    SetNamespace: (7, pb.PlacementSetNamespace),
    DeleteNamespace: (8, pb.PlacementDeleteNamespace),
    StartPlan: (9, pb.PlacementStartPlan),
    Advance: (10, pb.PlacementAdvance),
    CancelPlan: (11, pb.PlacementCancelPlan),
    SetPlanning: (12, pb.PlacementSetPlanning),
    Seal: (13, pb.PlacementSeal),
    Abort: (14, pb.PlacementAbort),
    RaiseLevel: (15, pb.PlacementRaiseLevel),
    ChangeAccess: (16, pb.PlacementChangeAccess),
    EditGroups: (17, pb.PlacementEditGroups),
    SetGroups: (18, pb.PlacementSetGroups),
    QueueMerge: (19, pb.PlacementQueueMerge),
}


def encode(command: Command) -> bytes:
    """Encodes a command as a log entry. Equal commands produce equal bytes."""
    number, form = _KINDS[type(command)]
    if isinstance(command, Seal):
        if error := command.validation_error():  # replicas could not decode it, and would stop
            raise ValueError(error)
        message = form(seal=seal_message(command))
    elif isinstance(command, StartPlan):  # its message has the fields of the shape beside the others
        message = write(form, command, shape=None)
        message.MergeFrom(write(form, command.shape))
    else:
        message = write(form, command)
    payload: bytes = message.SerializeToString()
    return bytes((number, _version_of(command))) + payload


def _version_of(command: Command) -> int:
    """Returns the version byte of a command's entry.

    The version grows with the level of the newest field in use, which an older release would otherwise
    ignore.
    """
    if isinstance(command, Bootstrap):
        return VERSION + command.level
    if isinstance(command, JoinNode) and (command.program_level or command.peer_port):
        return VERSION + 1
    return VERSION + level_needed(command)


def level_needed(command: Command) -> int:
    """Returns the feature level that a command needs. Older releases would stop at its entry."""
    if isinstance(command, CreateNamespace):
        space = command.namespace
        return max(
            feature_levels.SAFE_DEFAULTS_LEVEL if space.eviction is Eviction.EXPIRING else 0,
            feature_levels.LEASES_LEVEL if space.leases else 0,
            feature_levels.PAGES_LEVEL if space.uncompressed else 0,
            feature_levels.RULES_LEVEL if any(space.device_rules) else 0,
            feature_levels.INDEX_LEVEL if space.indexed_paths else 0,
            feature_levels.LIMITS_LEVEL if any(space.limits) else 0,
            feature_levels.MIRRORS_LEVEL if space.home or space.mirror.role else 0,
            feature_levels.EVICTION_LEVEL if space.eviction_policy else 0,
            feature_levels.QUEUES_LEVEL if space.consumers else 0,
            feature_levels.ACCESS_LEVEL if command.replace else 0,
        )
    if isinstance(command, EditGroups | SetGroups | QueueMerge):
        return feature_levels.SAFE_DEFAULTS_LEVEL
    if not isinstance(command, SetNamespace):
        return 0
    return max(
        feature_levels.SAFE_DEFAULTS_LEVEL if command.eviction is Eviction.EXPIRING else 0,
        feature_levels.QUEUES_LEVEL if command.set_consumer or command.drop_consumer else 0,
        feature_levels.MIRRORS_LEVEL if command.mirror is not None else 0,
        feature_levels.LIMITS_LEVEL if command.limits else 0,
        feature_levels.EVICTION_LEVEL if command.eviction_policy is not None else 0,
        feature_levels.LEASES_LEVEL if command.leases is not None else 0,
        feature_levels.PAGES_LEVEL if command.uncompressed is not None else 0,
        feature_levels.RULES_LEVEL if command.device_rules is not None else 0,
        feature_levels.INDEX_LEVEL if command.indexed_paths is not None else 0,
    )


def decode(data: bytes) -> Command:
    """Decodes a log entry into a command, or raises UnknownEntryError."""
    reader = _READERS.get(data[0]) if len(data) >= _HEAD_BYTES else None
    try:
        command = reader(data[_HEAD_BYTES:]) if reader is not None else None
    except (WireError, ValueError) as error:
        raise UnknownEntryError(f"payload of an entry of kind {data[0]} cannot be read: {error}") from error
    if command is None or data[1] != _version_of(command):
        raise UnknownEntryError(
            f"unknown kind or version of an entry that starts with {data[:_HEAD_BYTES]!r}"
        )
    return command


def _read(kind: Any, form: Any, payload: bytes) -> Command:
    message = form.FromString(payload)
    if kind is Seal:
        return seal_of(message.seal)
    if kind is StartPlan:
        return read(StartPlan, message, shape=read(Shape, message))
    command: Command = read(kind, message)
    if isinstance(command, Bootstrap) and (
        any(node.id >= _NODE_ID_END for node in command.nodes)
        or any(shard.group >= _GROUP_ID_END for shard in command.shards)
    ):
        raise ValueError("an id leaves no room for later ones")
    if isinstance(command, Bootstrap | RaiseLevel):
        feature_levels.known(command.level)
    return command


_READERS = {number: partial(_read, kind, form) for kind, (number, form) in _KINDS.items()}
