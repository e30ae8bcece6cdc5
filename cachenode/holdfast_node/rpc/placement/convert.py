"""Pure functions that convert between placement types and protobuf, and refuse invalid requests."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import reduce
from typing import Any

from holdfast._shared.documents.groups import Groups
from holdfast._shared.protocol.shard_messages import shard_message
from holdfast._shared.text import size_text
from holdfast.errors import HoldfastError, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, ShardMap
from holdfast.shardmap import Shard as MapEntry
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1 import types_pb2
from holdfast.v1.group_rules_pb2 import GroupRules

from holdfast_node import limits
from holdfast_node.cache.policy import EXPIRING_POLICY, Consumer, Eviction
from holdfast_node.cache.results import QueueStats
from holdfast_node.config import ConfigError, check_grpc_address
from holdfast_node.eviction.policies import POLICIES
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.namespace_limits import Limits, present_limits
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import (
    PLANNING_BOUNDS,
    Namespace,
    Node,
    PlannerRule,
    Planning,
    Refusal,
    StoredShard,
)
from holdfast_node.placement.codec import write
from holdfast_node.placement.content import Content
from holdfast_node.placement.plan import Plan, Shape
from holdfast_node.placement.plans import as_plan
from holdfast_node.placement.policies.projection import Proposal
from holdfast_node.placement.policies.reported_loads import ShardLoad
from holdfast_node.requests import messages

CORDON_MS_MAX = 30 * 24 * 3600 * 1000
LIMITS = tuple(PLANNING_BOUNDS)


def refusal(refused: Refusal) -> HoldfastError:
    """Converts a refused placement request to a HoldfastError."""
    return error(refused.reason, refused.message, field=refused.field)


# ---- plans ---------------------------------------------------------------------------------------------


def convert_text(request: Any) -> None:
    """Converts text fields to bytes, in place. Raises INVALID."""
    if isinstance(request, pb.SplitShardRequest):
        if request.WhichOneof("where") == "key_text":
            request.key = request.key_text.encode()
    elif isinstance(request, pb.CreateNamespaceRequest) and request.cuts_text:
        if request.cuts:
            raise messages.invalid("cuts_text", "excludes cuts")
        request.cuts.extend(cut.encode() for cut in request.cuts_text)
        del request.cuts_text[:]


def requested_shape(planner: AdminPlanner, request: pb.SplitShardRequest | pb.MoveShardRequest) -> Shape:
    """Returns the shape of the plan that a request describes, or raises HoldfastError."""
    if isinstance(request, pb.SplitShardRequest):
        shape = _requested_split(planner, request)
    elif request.nodes and (request.from_node or request.to_node):
        raise messages.invalid(
            "nodes", "excludes from_node and to_node: name the target nodes in one of the two ways"
        )
    elif request.nodes:
        shape = planner.move(request.group, tuple(request.nodes))
        if isinstance(shape, Shape):
            shape = planner.shrink_refusal(request.group, request.nodes) or shape
    elif request.from_node and request.to_node:
        shape = planner.move_one(request.group, request.from_node, request.to_node)
    else:
        raise messages.invalid("nodes", "is required, or from_node and to_node")
    if isinstance(shape, Refusal):
        raise refusal(shape)
    return shape


def _requested_split(planner: AdminPlanner, request: pb.SplitShardRequest) -> Shape | Refusal:
    where = request.WhichOneof("where")
    if where == "key":
        return planner.split_at(request.group, request.key)
    if where == "place":
        return planner.split_at_position(request.group, request.place)
    if where == "by_load" and request.by_load:
        return planner.split_by_load(request.group)
    if where == "middle" and request.middle:
        return planner.split_middle(request.group)
    raise messages.invalid("where", "is required: a key, a place, middle or by_load")


def plan_message(content: Content, plan: Plan, progress: str = "") -> pb.Plan:
    """Converts a plan to its protobuf message."""
    return pb.Plan(
        id=plan.id,
        kind=pb.Plan.Kind.ValueType(plan.kind),
        phase=pb.Plan.Phase.ValueType(plan.phase),
        sources=(_shard(content, plan.namespace, s.group, s.start, s.end, s.replicas) for s in plan.sources),
        targets=(_shard(content, plan.namespace, t.group, t.start, t.end, t.replicas) for t in plan.targets),
        reason=plan.reason,
        progress=plan.why_cancelled or progress,
        created_ms=plan.created_ms,
        ended_ms=plan.ended_ms,
    )


def _shard(
    content: Content, namespace: str, group: int, start: bytes, end: bytes, replicas: Iterable[int]
) -> types_pb2.Shard:
    def address(node: int) -> str:
        known = content.nodes.get(node)
        return known.address if known is not None else ""

    row = content.shards.get(group)
    addressed = tuple(Replica(node, address(node)) for node in replicas)
    known = content.namespaces.get(namespace)
    entry = MapEntry(
        namespace, KeyRange(start, end), group, row.epoch if row is not None else 0, addressed, 0,
        known.hashed_by if known is not None else None,
    )  # fmt: skip
    return shard_message(entry)


def proposal_message(content: Content, proposal: Proposal, now_ms: int) -> pb.Proposal:
    """Converts a policy's proposal to its protobuf message."""
    message = pb.Proposal(
        policy=pb.Planning.Policy.ValueType(proposal.policy),
        transfer_group=proposal.transfer_group,
        transfer_to=proposal.transfer_to,
        why=proposal.why,
    )
    if proposal.shape is not None:
        plan = as_plan(content, proposal.shape, reason=proposal.why, when_ms=now_ms)
        message.plan.CopyFrom(plan_message(content, plan))
    return message


# ---- nodes ---------------------------------------------------------------------------------------------


def node_fields(node: Node) -> dict[str, Any]:
    """Returns what the placement group stores about a node, as fields of pb.Node."""
    fields = node._asdict() | {"labels": dict(node.labels)}
    fields["replaced"] = fields.pop("gone")
    return fields


def address_of(request: pb.AddNodeRequest | pb.JoinClusterRequest) -> str:
    """Returns the node address in the request, or raises INVALID if it is malformed."""
    try:
        check_grpc_address("address", request.address)
    except ConfigError as exc:
        raise messages.invalid("address", exc.message) from None
    return request.address


def cordon_until(request: pb.SetNodeRequest, now_ms: int) -> int | None:
    """Returns when the requested cordon ends, 0 to lift it, or None for no change.

    Raises INVALID if the cordon is too long.
    """
    if not request.HasField("cordon_ms"):
        return None
    if request.cordon_ms > CORDON_MS_MAX:
        raise messages.invalid("cordon_ms", f"may be {CORDON_MS_MAX}, is {request.cordon_ms}")
    return now_ms + request.cordon_ms if request.cordon_ms else 0


# ---- namespaces ----------------------------------------------------------------------------------------


def requested_namespace(message: pb.Namespace, level: int) -> Namespace:
    """Converts a requested namespace, or raises HoldfastError."""
    if len(message.unit_separator) > 1:
        raise messages.invalid("namespace.unit_separator", "is one byte, or empty for '/'")
    defaults = Namespace(message.name)
    if level >= SAFE_DEFAULTS_LEVEL and not message.eviction:
        defaults = defaults.expiring()
    eviction, policy = requested_eviction(message, defaults.eviction, level, "namespace.")
    return Namespace(
        message.name,
        message.budget_bytes or defaults.budget_bytes,
        eviction or defaults.eviction,
        message.strict_ttl,
        message.replicas or defaults.replicas,
        message.unit_parts,
        message.unit_separator or defaults.unit_separator,
        message.hashed,
        Limits(**_limits_set(message.limits, "namespace.limits")),
        defaults.eviction_policy if policy is None else policy,
        leases=message.leases,
        uncompressed=message.uncompressed,
        indexed_paths=tuple(message.indexed_paths),
    )


def requested_groups(message: GroupRules) -> Groups:
    """Returns the groups of a restore or a mirror. The placement group checks their rules."""
    try:
        return Groups.of(message)
    except ValueError:
        raise messages.invalid("groups", "are damaged: a change has an unknown state") from None


def _limits_set(message: types_pb2.NamespaceLimits, field: str) -> dict[str, int]:
    present = present_limits(message)
    for name, value in present.items():
        if not value:
            advice = "leave it out for no limit; drop_limits of SetNamespace removes one"
            raise messages.invalid(f"{field}.{name}", f"must not be 0: {advice}")
    return present


def limit_changes(request: pb.SetNamespaceRequest) -> dict[str, int] | None:
    """Returns the limits that a request sets, with 0 for those that it removes.

    Returns None if it changes no limit, and raises HoldfastError if it is invalid.
    """
    changes = _limits_set(request.limits, "limits")
    for name in request.drop_limits:
        if name not in Limits._fields:
            raise messages.invalid("drop_limits", f"{name[:80]!r} is none of {', '.join(Limits._fields)}")
        if changes.setdefault(name, 0):
            raise messages.invalid("drop_limits", f"names {name}, which `limits` sets")
    return changes or None


def requested_eviction(
    request: pb.Namespace | pb.SetNamespaceRequest, present: Eviction, level: int, prefix: str = ""
) -> tuple[Eviction | None, str | None]:
    """Returns which keys may be evicted and the stored name of the policy, or None for each that stays.

    `present` is the namespace's rule, and `level` is the cluster's. Raises INVALID for an unknown value,
    whose field's name starts with `prefix`.
    """
    name = request.eviction_policy
    try:
        eviction = Eviction(request.eviction) if request.eviction else None
    except ValueError:
        message = f"is not known to this version: {request.eviction}"
        raise messages.invalid(prefix + "eviction", message) from None
    if name not in ("", "clock", "default", *POLICIES):
        message = f"{name[:80]!r} is none of default, clock, {', '.join(POLICIES)}"
        raise messages.invalid(prefix + "eviction_policy", message)
    if eviction is Eviction.EXPIRING and name not in ("", "default", EXPIRING_POLICY):
        message = f"cannot be {name} with EVICTION_EXPIRING: leave it out, or set EVICTION_CLOCK"
        raise messages.invalid(prefix + "eviction_policy", message)
    means_default = name == "default" and (eviction or present).evicts and level >= SAFE_DEFAULTS_LEVEL
    if eviction is Eviction.EXPIRING or means_default:
        return Eviction.EXPIRING, EXPIRING_POLICY
    if not name:
        return eviction, None
    if eviction is None and present is Eviction.EXPIRING:
        eviction = Eviction.CLOCK
    return eviction, {"clock": "", "default": EXPIRING_POLICY}.get(name, name)


def namespace_message(
    namespace: Namespace, shards: Sequence[StoredShard], loads: Mapping[int, ShardLoad]
) -> pb.Namespace:
    """Converts a namespace to its message, with sizes from the latest reports of its shards' leaders."""
    known = [loads[shard.group] for shard in shards if shard.group in loads]
    return write(
        pb.Namespace,
        namespace,
        consumers=[_consumer_message(consumer, len(shards), known) for consumer in namespace.consumers],
        device_rules=None,
        shards=len(shards),
        keys=sum(load.keys for load in known),
        bytes=sum(load.bytes for load in known),
        memory_bytes=sum(load.memory_bytes for load in known),
        uncounted_shards=len(shards) - len(known),
    )


def _consumer_message(consumer: Consumer, shard_count: int, loads: Sequence[ShardLoad]) -> types_pb2.Consumer:
    queues = [queue for load in loads for queue in load.queues if queue.consumer == consumer.id]
    unreported = QueueStats(consumer.id, copying_shards=(shard_count - len(queues)) * consumer.copies)
    stats = write(types_pb2.QueueFigures, reduce(QueueStats.plus, queues, unreported))
    return write(types_pb2.Consumer, consumer, figures=stats)


def excess_notes(namespace: Namespace, content: pb.Namespace) -> list[str]:
    """Returns notes that explain what happens to a namespace that exceeds its limits."""
    sizes = (("bytes", content.bytes, namespace.limits.bytes), ("keys", content.keys, namespace.limits.keys))
    return [
        f"Warning: it holds {used} {unit}, more than the limit of {limit}: {_when_above(namespace)}"
        for unit, used, limit in sizes
        if 0 < limit < used
    ]


def above_budget(namespace: Namespace, shard: str, size_bytes: int) -> list[str]:
    """Returns a warning if a shard of this size exceeds its budget. `shard` is the subject of the warning."""
    if namespace.limits.bytes or size_bytes <= namespace.budget_bytes:
        return []
    excess = f"{size_bytes} bytes, more than the budget of {namespace.budget_bytes}"
    return [f"{shard} holds {excess}: {_when_above(namespace)}"]


def _when_above(namespace: Namespace) -> str:
    if namespace.eviction is Eviction.EXPIRING:
        return "keys with a TTL are evicted, and writes that add more are refused until it fits"
    if namespace.eviction.evicts:
        return "keys are evicted until it fits"
    return "no key is removed, and writes that add more are refused until it fits"


def unpacking_notes(namespace: Namespace, content: pb.Namespace) -> list[str]:
    """Returns a warning for a cache whose compression is turned off. Other namespaces must fit."""
    if not (namespace.eviction.evicts and content.bytes):
        return []
    growth = f"about {size_text(content.bytes)} instead of {size_text(content.memory_bytes)}"
    return [f"Warning: uncompressed, a replica takes {growth}. If a node lacks that, its caches evict keys"]


def budget_notes(namespace: pb.Namespace, requested_budget: int) -> list[str]:
    """Returns a note if the requested budget has no effect."""
    is_replaced = requested_budget and namespace.limits.bytes
    return ["The budget of a shard has no effect while there is a limit on bytes"] if is_replaced else []


def known_namespaces(spaces: Mapping[str, Namespace], shards: ShardMap) -> list[pb.Namespace]:
    """Lists the namespaces from one node's copy of the metadata, which has no sizes."""
    namespaces = []
    for name, space in sorted(spaces.items()):
        entries = shards.overlapping(name, KeyRange(b"", b""))
        message = write(
            pb.Namespace,
            space,
            hashed=None,
            device_rules=None,
            shards=len(entries),
            uncounted_shards=len(entries),
        )
        if (units := shards.hashed_by(name)) is not None:
            message.unit_parts, message.unit_separator, message.hashed = units
        namespaces.append(message)
    return namespaces


# ---- planning ------------------------------------------------------------------------------------------


def planning_message(planning: Planning) -> pb.Planning:
    """Converts the planner's settings to their protobuf message."""
    return write(pb.Planning, planning)


def policies(numbers: Iterable[int], field: str) -> tuple[PlannerRule, ...]:
    """Converts policy numbers to planner rules, or raises INVALID for an unknown number."""
    try:
        return tuple(PlannerRule(number) for number in numbers)
    except ValueError:
        known = ", ".join(policy.name.lower() for policy in PlannerRule)
        raise messages.invalid(field, f"names an unknown policy; there are {known}") from None


def requested_limits(message: pb.Planning) -> Planning:
    """Returns the planner limits that a request sets. A value of 0 leaves a limit unchanged."""
    return Planning(frozenset(), *(getattr(message, name) for name in LIMITS))


def first_shards(request: pb.CreateNamespaceRequest) -> int | None:
    """Returns how many shards a new namespace starts with, or None for one per node.

    Raises HoldfastError if the request is invalid.
    """
    if request.shard_per_node:
        if request.shards or request.cuts or not request.namespace.hashed:
            raise messages.invalid("shard_per_node", "needs a hashed namespace, without shards and cuts")
        return None
    count = request.shards or len(request.cuts) + 1
    if request.cuts and count != len(request.cuts) + 1:
        raise messages.invalid(
            "shards", f"is {count}, but {len(request.cuts)} cuts make {len(request.cuts) + 1} shards"
        )
    if any(len(cut) > limits.KEY_BYTES_MAX for cut in request.cuts):
        raise messages.invalid("cuts", f"may be {limits.KEY_BYTES_MAX} bytes each")
    return count
