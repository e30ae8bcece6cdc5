"""Reconciles a backup's settings with those of the cluster and the namespaces that it is restored into.

Invariants:
- Every setting of a target is kept, or its change is reported. A field that this module does not know is
  reported too.
- No restored key is evicted because of a limit that is kept.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from google.protobuf import text_format
from google.protobuf.message import Message
from holdfast._shared.documents.groups import GroupRule, Groups
from holdfast.errors import Reason, error
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.group_rules_pb2 import GroupRules
from holdfast.v1.placement_pb2 import Namespace, Planning
from holdfast.v1.types_pb2 import Mirror
from holdfast_node.cache.keyspace.record import counted_bytes
from holdfast_node.cache.policy import Eviction
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.placement import cluster

from holdfast_cli.namespace.settings import eviction_name, limit_texts, with_defaults
from holdfast_cli.output import count_text, size_text, some_text

NO_SETTINGS: Final = (
    "name", "home", "shards", "keys", "bytes", "memory_bytes", "uncounted_shards", "device_rules.is_adopted",
)  # fmt: skip
"""The fields of a namespace that identify or measure it."""
_TEXTS: Final[Mapping[str, Callable[[Namespace], str]]] = {
    "budget_bytes": lambda it: f"budget {size_text(it.budget_bytes)}",
    "eviction": lambda it: f"eviction {eviction_name(it)}",
    "eviction_policy": lambda it: f"eviction {eviction_name(it)}",
    "replicas": lambda it: count_text(it.replicas, "replica"),
    "uncompressed": lambda it: "no compression" if it.uncompressed else "compression",
    "limits": lambda it: ", ".join(limit_texts(it)) or "no limits",
    "consumers": lambda it: f"consumers {' and '.join(each.name for each in it.consumers) or 'none'}",
    "device_rules.schema": lambda it: "its schema" if it.device_rules.schema else "no schema",
}
"""The settings that need other words than their field's name and value."""


def update_eviction(saved: Namespace, saved_level: int, present_level: int) -> list[str]:
    """Changes an old backup's rule for eviction as finalizing the upgrade did, and returns a note if so."""
    saved.eviction = saved.eviction or Namespace.EVICTION_CLOCK  # the default of a request is another
    if not saved_level < SAFE_DEFAULTS_LEVEL <= present_level:
        return []
    old = cluster.Namespace(
        saved.name, eviction=Eviction(saved.eviction), eviction_policy=saved.eviction_policy
    )
    if (new := old.with_safe_default()) == old:
        return []
    saved.eviction, saved.eviction_policy = Namespace.EVICTION_EXPIRING, new.eviction_policy
    change = f"had eviction {old.eviction_name}, and now evicts only keys with a TTL"
    return [f"the backup's namespace {saved.name} {change}"]


def keep_own(saved: Namespace, target: Namespace, records: Iterable[pb.Records]) -> list[str]:
    """Copies what the target keeps into the saved namespace, and returns notes for the operator.

    Raises HoldfastError if the records do not fit the target's limits.
    """
    kept = Namespace(limits=target.limits)
    for field, value in target.limits.ListFields():
        if value == getattr(saved.limits, field.name):
            kept.limits.ClearField(field.name)  # type: ignore[arg-type]
    if kept.limits.bytes or kept.limits.keys:
        _check_fit(target.name, kept, records)
    saved.limits.MergeFrom(kept.limits)
    texts = limit_texts(kept)
    if target.mirror.role == Mirror.ROLE_SUPERSEDED:  # the node sees to that
        saved.mirror.CopyFrom(target.mirror)
        texts.append(f"successor, {target.mirror.peer}, and so refuses writes")
    if target.device_rules.keeps_versions:
        saved.device_rules.keeps_versions = True
    return [f"namespace {target.name} keeps its {text}" for text in texts]


def replaced(saved: Namespace, target: Namespace) -> list[str]:
    """Returns a note on the target's settings that the backup replaces, if there are any."""
    before, after = with_defaults(target), with_defaults(saved)
    old, new = _fields(before), _fields(after)
    changed = [path for path in new if path not in NO_SETTINGS and new[path] != old[path]]
    texts = dict.fromkeys(
        _TEXTS[path](after) if path in _TEXTS else _text(path, new[path]) for path in changed
    )
    return [f"namespace {target.name} gets from the backup: {', '.join(texts)}"] if texts else []


def of_groups(name: str, saved: GroupRules, own: GroupRules) -> list[str]:
    """Returns notes on the target's groups that the backup lacks, or has with other values."""
    restored = {rule.name: _effect(rule) for rule in Groups.of(saved).live}
    present = Groups.of(own).live
    lost = [rule.name for rule in present if rule.name not in restored]
    changed = [rule.name for rule in present if restored.get(rule.name) not in (None, _effect(rule))]
    notes = []
    if lost:
        notes.append(f"namespace {name} loses groups that the backup lacks: {some_text(lost)}")
    if changed:
        notes.append(f"namespace {name} gets the backup's version of groups: {some_text(changed)}")
    return notes


def _effect(rule: GroupRule) -> object:
    return rule.selection, rule.present_priority, rule.present_values


def of_planner(saved: pb.Catalog, present: pb.Catalog, *, is_restored: bool) -> list[str]:
    """Returns a note on the planner's settings in which the backup differs from the cluster."""
    texts = []
    for field, value in saved.planning.ListFields():
        own = getattr(present.planning, field.name)
        if field.name == "paused":  # a restore ends no pause
            names = (Planning.Policy.Name(each) for each in value if each not in own)
            texts += [f"{name.removeprefix('POLICY_').lower().replace('_', '-')} paused" for name in names]
        elif value != own:
            texts.append(_text(field.name, value))
    if not texts:
        return []
    if is_restored:
        return [f"the planner gets from the backup: {', '.join(texts)}"]
    return [f"the planner keeps its settings, although the backup has: {', '.join(texts)}"]


def _fields(namespace: Namespace) -> dict[str, Any]:
    """Returns the values of all fields, with those of the rules for devices one by one."""
    fields = {each.name: getattr(namespace, each.name) for each in namespace.DESCRIPTOR.fields}
    rules = fields.pop("device_rules")
    return fields | {
        f"device_rules.{each.name}": getattr(rules, each.name) for each in rules.DESCRIPTOR.fields
    }


def _text(path: str, value: Any) -> str:
    name = path.rpartition(".")[2].replace("_", " ")
    if isinstance(value, Message):
        value = text_format.MessageToString(value, as_one_line=True)
        return f"{name} ({value})" if value else f"no {name}"
    if isinstance(value, bool) or not value:
        return name if value else f"no {name}"
    if isinstance(value, bytes):
        return f"{name} {value.decode(errors='backslashreplace')}"
    return f"{name} {value if isinstance(value, str | int) else ' and '.join(map(str, value))}"


def _check_fit(name: str, kept: Namespace, records: Iterable[pb.Records]) -> None:
    keys = size_bytes = 0
    for some in records:
        keys += len(some.places)
        size_bytes += sum(map(counted_bytes, some.places, some.records, strict=False))
    if 0 < kept.limits.bytes < size_bytes or 0 < kept.limits.keys < keys:
        raise error(
            Reason.CONDITION_FAILED,
            f"the backup has {keys} keys of {size_text(size_bytes)} for namespace {name}, which has"
            f" {', '.join(limit_texts(kept))}: raise the limit with `holdfast namespace set {name}`, or"
            " delete the namespace first",
        )
