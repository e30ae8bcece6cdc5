"""The rules by which namespaces are created, changed and deleted.

The shards of a namespace cover all its keys from its creation on, each with a new group id.
policies/node_choice.py chooses the nodes for these first shards.

Deleting a namespace removes its shards from the map immediately. Nodes remove the replicas when they receive
the order. A write that such a replica accepts until then is lost with the namespace.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from holdfast._shared.consumers import drop_advice, has_consumers_text, settings_error
from holdfast._shared.device_rules import NO_RULES
from holdfast._shared.text import count_text
from holdfast.errors import Reason
from holdfast.keys import KEY_BYTES_MAX, NAMESPACE
from holdfast.units import HASH_BYTES

from holdfast_node.cache.policy import Consumer
from holdfast_node.config import SHARDS_MAX
from holdfast_node.limits import BUDGET_BYTES_MAX, CONSUMERS_MAX, MIB, QUEUE_BYTES_DEFAULT
from holdfast_node.namespace_limits import LIMIT_MAX, LIMITS_MIN
from holdfast_node.placement.cluster import Namespace, Refusal, StoredShard
from holdfast_node.placement.commands import CreateNamespace, DeleteNamespace, SetNamespace
from holdfast_node.placement.content import Answer, Content, Result
from holdfast_node.placement.plan import Part

REPLICAS_MAX = 7
NAMESPACES_MAX = 256
SCHEMAS_BYTES_MAX = 8 * MIB
"""The size of all schemas together. They are in the metadata, which must fit into one message."""
# The same limits as in the configuration.
_BOUNDS = {"budget_bytes": (MIB, BUDGET_BYTES_MAX), "replicas": (1, REPLICAS_MAX), "unit_parts": (0, 16)}


def create(content: Content, c: CreateNamespace) -> Result:
    """Creates a namespace with its first shards."""
    rest = without(content, c.namespace.name) if c.replace else content
    refusal = rest if isinstance(rest, Refusal) else creation_refusal(rest, c.namespace, c.shards)
    if refusal is not None:
        return refusal
    namespace = _with_new_consumers(c.namespace, content.epoch + 1) if c.replace else c.namespace
    if isinstance(namespace, Refusal):
        return namespace
    if rest is not content:
        _remove(content, c.namespace.name)
    content.namespaces[c.namespace.name] = namespace
    content.begin_groups(namespace.name, is_adopted=not c.replace)  # a backup may have standing rollouts
    for _ in namespace.consumers:  # each has an epoch as its id
        content.step_epoch()
    epoch = content.step_epoch()
    for part in c.shards:
        group = content.next_group
        content.next_group += 1
        content.shards[group] = StoredShard(
            group, c.namespace.name, part.start, part.end, part.replicas, epoch, kept=bool(part.start)
        )
    explanation = f"namespace {c.namespace.name} has {count_text(len(c.shards), 'shard')}"
    return Answer(epoch, explanation, namespace=namespace)


def _with_new_consumers(saved: Namespace, first_id: int) -> Namespace | Refusal:
    """Gives a backup's consumers new ids, which tells their users that the queues were lost."""
    namespace = saved._replace(consumers=())
    for number, each in enumerate(saved.consumers, first_id):
        consumers = _changed_consumers(namespace, each, "", number)
        if isinstance(consumers, Refusal):
            return consumers
        namespace = namespace._replace(consumers=consumers)
    return namespace


def without(content: Content, name: str) -> Content | Refusal:
    """Returns the placement state as it would be without a namespace, leaving the original unchanged."""
    if name not in content.namespaces:
        return content
    rest = Content()
    content.copy_into(rest)
    result = _remove(rest, name)
    return result if isinstance(result, Refusal) else rest


def creation_refusal(content: Content, namespace: Namespace, parts: Sequence[Part]) -> Refusal | None:
    """Returns why a namespace with these shards cannot be created, or None if it can."""
    refusal = namespace_refusal(namespace)
    if refusal is not None:
        return refusal
    if namespace.name in content.namespaces:
        return _invalid("namespace.name", f"the namespace {namespace.name!r} already exists")
    if len(content.namespaces) >= NAMESPACES_MAX:
        return _invalid("namespace.name", f"there are {NAMESPACES_MAX} namespaces, which is the limit")
    return (
        shard_count_refusal(content, len(parts))
        or _schemas_refusal(content, namespace)
        or tiling_refusal(namespace, parts, b"", b"")
        or _replicas_refusal(content, parts)
    )


def _schemas_refusal(content: Content, namespace: Namespace) -> Refusal | None:
    spaces = {**content.namespaces, namespace.name: namespace}.values()
    size = sum(len(each.device_rules.schema.encode()) for each in spaces)
    if size <= SCHEMAS_BYTES_MAX:
        return None
    message = (
        f"the schemas of all namespaces would have {size} bytes, at most {SCHEMAS_BYTES_MAX} are allowed"
    )
    return _invalid("schema", message)


def shard_count_refusal(content: Content, more: int) -> Refusal | None:
    """Returns a refusal if `more` shards would exceed the cluster's limit."""
    if len(content.shards) + more <= SHARDS_MAX:
        return None
    return _invalid(
        "shards",
        f"the cluster has {len(content.shards)} shards; {more} more would exceed the limit of {SHARDS_MAX}",
    )


def tiling_refusal(namespace: Namespace, parts: Sequence[Part], start: bytes, end: bytes) -> Refusal | None:
    """Returns a refusal unless the parts cover [start, end) exactly, in order, without dividing a unit."""
    if not parts or parts[0].start != start or parts[-1].end != end:
        return _invalid("cuts", "the parts must start and end with the whole range")
    for left, right in itertools.pairwise(parts):
        cut = right.start
        if left.end != cut or not left.start < cut or (end and cut >= end):
            return _invalid(
                "cuts", "cuts must be inside the range, different, and in ascending order of their bytes"
            )
        refusal = cut_refusal(namespace, cut)
        if refusal is not None:
            return refusal
    return None


def cut_refusal(namespace: Namespace, cut: bytes) -> Refusal | None:
    """Returns why no shard can start at `cut`, or None if one can."""
    if len(cut) > KEY_BYTES_MAX:
        return _invalid("cuts", f"a cut has at most {KEY_BYTES_MAX} bytes, not {len(cut)}")
    if namespace.units.may_cut(cut):
        return None
    if namespace.hashed:
        return _invalid(
            "cuts", "the namespace is hashed: a cut has at most 8 bytes, a position in the hash space"
        )
    unit = namespace.units.unit_of(cut)
    return _invalid(
        "cuts",
        f"{cut!r} is inside the unit {unit!r}, which cannot be divided: cut at {unit!r}, or after the unit",
    )


def _replicas_refusal(content: Content, parts: Sequence[Part]) -> Refusal | None:
    for part in parts:
        known = all(node in content.members() for node in part.replicas)
        if not part.replicas or len(set(part.replicas)) != len(part.replicas) or not known:
            return _invalid("shards", f"{list(part.replicas)} must be different nodes of this cluster")
    return None


def namespace_refusal(namespace: Namespace) -> Refusal | None:
    """Returns why a namespace's settings are invalid, or None if they are valid."""
    name = namespace.name
    if not NAMESPACE.match(name):
        return _invalid(
            "namespace.name",
            f"{name[:80]!r} is not a valid name: use 1..64 characters of [a-z0-9._-], first and last of"
            " [a-z0-9]",
        )
    for field, (least, most) in _BOUNDS.items():
        value = getattr(namespace, field)
        if not least <= value <= most:
            return _invalid(f"namespace.{field}", f"must be {least}..{most}, not {value}")
    for field, value, least in zip(LIMITS_MIN._fields, namespace.limits, LIMITS_MIN, strict=True):
        if value and not least <= value <= LIMIT_MAX:
            return _invalid(f"namespace.limits.{field}", f"must be {least}..{LIMIT_MAX}, not {value}")
    if len(namespace.unit_separator) != 1:
        return _invalid("namespace.unit_separator", "must be one byte")
    return None


def set_namespace(content: Content, c: SetNamespace) -> Result:
    """Changes a namespace's policy."""
    current = content.namespaces.get(c.name)
    if current is None:
        return unknown_namespace(content, c.name)
    wanted = {name: value for name, value in c._asdict().items() if name != "name" and value is not None}
    limits = wanted.pop("limits", {})
    if wanted.pop("if_mirror", current.mirror) != current.mirror:
        message = f"another call has just changed the mirror role of namespace {c.name}"
        return Refusal(Reason.CONDITION_FAILED, message, "role")
    consumers = _changed_consumers(
        current, wanted.pop("set_consumer", None), wanted.pop("drop_consumer", ""), content.epoch + 1
    )
    if isinstance(consumers, Refusal):
        return consumers
    changed = current._replace(limits=current.limits._replace(**limits), consumers=consumers, **wanted)
    if changed.mirror.is_copy:  # its source's rules arrive as keys
        changed = changed._replace(device_rules=NO_RULES)
    refusal = (
        namespace_refusal(changed) or _schemas_refusal(content, changed) or _mirror_refusal(current, changed)
    )
    if refusal is not None:
        return refusal
    if changed == current:
        return Answer(content.epoch, "no change", changed=False, namespace=current)
    content.namespaces[c.name] = changed
    eviction_fields = wanted.keys() & {"eviction", "eviction_policy"}
    changes = [f"eviction: {current.eviction_name} -> {changed.eviction_name}"] if eviction_fields else []
    if wanted.pop("device_rules", None):  # a schema is too long to show
        changes.append("new rules for devices")
    if wanted.pop("indexed_paths", None) is not None:
        before, after = (", ".join(each.indexed_paths) or "none" for each in (current, changed))
        changes.append(f"indexed paths: {before} -> {after}")
    changes += [
        f"{name}: {getattr(current, name)} -> {value}"
        for name, value in wanted.items()
        if name not in eviction_fields
    ]
    changes += [
        f"limit on {name}: {getattr(current.limits, name) or 'none'} -> {value or 'none'}"
        for name, value in limits.items()
    ]
    if consumers != current.consumers:
        changes.append(f"consumers: {', '.join(each.name for each in consumers) or 'none'}")
    return Answer(content.step_epoch(), f"namespace {c.name}: {'; '.join(changes)}", namespace=changed)


def _mirror_refusal(current: Namespace, changed: Namespace) -> Refusal | None:
    """Returns a refusal if the change would leave a mirror with consumers.

    They could not tell how old the mirror's changes are, or which were only cached.
    """
    if not (changed.mirror.is_copy and changed.consumers):
        return None
    names = ", ".join(each.name for each in changed.consumers)
    why = (
        f"is a mirror, which has no consumers: use its primary, {current.mirror.peer}"
        if current.mirror.is_copy
        else f"has the consumers {names}, so it cannot be a mirror. "
        + drop_advice(current.name, changed.consumers[0].name)
    )
    message = f"namespace {current.name} {why}"
    return Refusal(Reason.CONDITION_FAILED, message, "consumers")


def _changed_consumers(
    namespace: Namespace, requested: Consumer | None, dropped: str, new_id: int
) -> tuple[Consumer, ...] | Refusal:
    """Returns the namespace's consumers with `requested` added or updated, and `dropped` removed."""
    kept = {each.name: each for each in namespace.consumers if each.name != dropped}
    if requested is None:
        return tuple(kept.values())
    old = kept.get(requested.name)
    copy_number = max(requested.copy_number, old.copy_number if old else 0)
    if old is not None and copy_number:
        old = old._replace(copies=True, copy_number=copy_number)
    requested = requested._replace(
        copies=requested.copies or copy_number > 0,
        copy_number=copy_number,
        id=old.id if old else new_id,
        hash_bytes=HASH_BYTES * namespace.hashed,
        bytes_max=requested.bytes_max or (old.bytes_max if old else QUEUE_BYTES_DEFAULT),
    )
    kept[requested.name] = requested
    if error := settings_error(requested):
        field, message = error
        return Refusal(Reason.INVALID, message, field)
    if old is not None and old._replace(bytes_max=requested.bytes_max) != requested:
        message = f"consumer {old.name} has other settings, and only bytes_max can change: drop it first"
        return Refusal(Reason.INVALID, message, "set_consumer")
    if len(kept) > CONSUMERS_MAX:
        message = (
            f"namespace {namespace.name} has {CONSUMERS_MAX} consumers, the limit: use another namespace"
        )
        return Refusal(Reason.INVALID, message, "set_consumer")
    return tuple(kept.values())


def delete(content: Content, c: DeleteNamespace) -> Result:
    """Deletes a namespace with all its keys."""
    namespace = content.namespaces.get(c.name)
    if namespace is None:
        return unknown_namespace(content, c.name)
    return consumers_refusal(namespace) or _remove(content, c.name)


def consumers_refusal(namespace: Namespace) -> Refusal | None:
    """Returns a refusal if the namespace has consumers, and so cannot be deleted or replaced."""
    if not namespace.consumers:
        return None
    message = has_consumers_text(namespace.name, [each.name for each in namespace.consumers])
    return Refusal(Reason.CONDITION_FAILED, message, "name")


def _remove(content: Content, name: str) -> Result:
    namespace, shards = content.namespaces[name], content.shards_of(name)
    unfinished = (*content.queued_merges.values(), *content.plans.values())
    plans = [plan.id for plan in unfinished if plan.namespace == name]
    if plans:
        return Refusal(
            Reason.BUSY,
            f"plan {plans[0]} is changing its shards: wait until it ends, or run"
            f" `holdfast plan cancel {plans[0]}`",
            "name",
        )
    for shard in shards:
        del content.shards[shard.group]
    del content.namespaces[name]
    content.groups.pop(name, None)
    return Answer(
        content.step_epoch(),
        f"namespace {name} and its {count_text(len(shards), 'shard')} are deleted",
        namespace=namespace,
    )


def unknown_namespace(content: Content, name: str) -> Refusal:
    """Builds the refusal for an unknown namespace."""
    known = ", ".join(sorted(content.namespaces)[:8]) or "none"
    return Refusal(
        Reason.UNKNOWN_NAMESPACE, f"there is no namespace {name[:80]!r}; the namespaces are: {known}", "name"
    )


def _invalid(field: str, message: str) -> Refusal:
    return Refusal(Reason.INVALID, message, field)
