"""Which settings of a namespace a mirror takes from its source. Only the number of replicas stays its own."""

from __future__ import annotations

from typing import Any

from holdfast.v1.placement_pb2 import Namespace


def differences(source: Namespace, mirror: Namespace) -> dict[str, Any]:
    """The fields of a SetNamespace that gives the mirror the source's settings. Empty: it has them."""
    # The budget is that of one shard. With fewer shards, a promoted mirror would evict keys that fitted.
    budget_bytes = max(source.budget_bytes, source.budget_bytes * source.shards // max(mirror.shards, 1))
    wanted = {"budget_bytes": budget_bytes, "eviction": source.eviction, "strict_ttl": source.strict_ttl}
    changes: dict[str, Any] = {
        name: value for name, value in wanted.items() if getattr(mirror, name) != value
    }
    if source.eviction_policy != mirror.eviction_policy:
        changes["eviction_policy"] = source.eviction_policy or "clock"
    if source.limits != mirror.limits:
        own = [field.name for field, _ in mirror.limits.ListFields()]
        # The stubs accept only literal names of fields.
        dropped = [name for name in own if not source.limits.HasField(name)]  # type: ignore[arg-type]
        changes |= {"limits": source.limits, "drop_limits": dropped}
    return changes
