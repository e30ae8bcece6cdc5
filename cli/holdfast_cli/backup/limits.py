"""Reconciles a backup's limits and eviction settings with those of an existing namespace.

Invariant: a limit that an operator has set is kept, and no restored key is evicted because of it.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.errors import Reason, error
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.placement_pb2 import Namespace
from holdfast_node.cache.keyspace.record import counted_bytes

from holdfast_cli.namespace.settings import eviction_name, limit_texts, with_defaults
from holdfast_cli.output import count_text, size_text


def keep_own(saved: Namespace, target: Namespace, records: Iterable[pb.Records]) -> list[str]:
    """Copies the target's limits into the saved namespace, and returns notes for the operator.

    Raises HoldfastError if the records do not fit these limits.
    """
    kept = Namespace(limits=target.limits)
    for field, value in target.limits.ListFields():
        if value == getattr(saved.limits, field.name):
            kept.limits.ClearField(field.name)  # type: ignore[arg-type]
    if kept.limits.bytes or kept.limits.keys:
        _check_fit(target.name, kept, records)
    saved.limits.MergeFrom(kept.limits)
    notes = [f"namespace {target.name} keeps its {text}" for text in limit_texts(kept)]
    before, after = _settings(target), _settings(saved)
    if brought := [text for text in after if text not in before]:
        notes.append(f"namespace {target.name} gets from the backup: {', '.join(brought)}")
    return notes


def _settings(namespace: Namespace) -> list[str]:
    eviction, budget = eviction_name(with_defaults(namespace)), size_text(namespace.budget_bytes)
    return [
        f"eviction {eviction}",
        f"budget {budget}",
        count_text(namespace.replicas, "replica"),
        "leases" if namespace.leases else "no leases",
        "no compression" if namespace.uncompressed else "compression",
        "strict ttl" if namespace.strict_ttl else "no strict ttl",
        f"index {' and '.join(namespace.indexed_paths)}" if namespace.indexed_paths else "no indexed paths",
        *limit_texts(namespace),
    ]


def _check_fit(name: str, kept: Namespace, records: Iterable[pb.Records]) -> None:
    keys = size_bytes = 0
    for some in records:
        keys += len(some.places)
        size_bytes += sum(map(counted_bytes, some.places, some.records))
    if 0 < kept.limits.bytes < size_bytes or 0 < kept.limits.keys < keys:
        raise error(
            Reason.CONDITION_FAILED,
            f"the backup has {keys} keys of {size_text(size_bytes)} for namespace {name}, which has"
            f" {', '.join(limit_texts(kept))}: raise the limit with `holdfast namespace set {name}`, or"
            " delete the namespace first",
        )
