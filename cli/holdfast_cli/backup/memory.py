"""Estimates the memory that a restore needs, from the memory that the keys took when they were saved."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from holdfast.v1.backup_pb2 import Catalog
from holdfast.v1.placement_pb2 import Namespace, Node
from holdfast_node.limits import KEPT_SHARE
from holdfast_node.quotas.memory import capacity

from holdfast_cli.backup.manifest import Manifest, image_ranges
from holdfast_cli.output import size_text

OVERSHOOT_SHARE = 0.02
"""A full node holds a little more than its limit, and so does the node that restores its keys."""


def evicts(namespace: Namespace) -> bool:
    return namespace.eviction != namespace.EVICTION_NOEVICT


def keeps(namespace: Namespace) -> bool:
    """Returns whether its keys without a TTL are safe from eviction."""
    return namespace.eviction != namespace.EVICTION_CLOCK


def of_shards(manifest: Manifest, namespace: Namespace) -> list[int]:
    """Divides a namespace's memory between its shards, in proportion to their files."""
    sizes = [image.size if image else 0 for _, image in image_ranges(manifest.images, namespace.name)]
    total_bytes = max(1, sum(sizes))
    return [size * (namespace.memory_bytes or total_bytes) // total_bytes for size in sizes]


def in_order(manifest: Manifest, namespaces: Iterable[Namespace]) -> list[Namespace]:
    """Sorts namespaces for a restore: large shards are the hardest to place, and caches take what is left."""
    return sorted(
        namespaces,
        key=lambda each: (evicts(each), not keeps(each), -max(of_shards(manifest, each), default=0)),
    )


def shortage(
    saved: Catalog, present: Catalog, names: Mapping[str, str], nodes: Sequence[Node],
    permanent_shares: Mapping[str, float],
) -> list[str]:  # fmt: skip
    """Returns a warning if the nodes seem too small for the restored keys beside their own.

    `permanent_shares` has the share of each restored namespace's memory that its keys without a TTL take.
    A shortage is no reason to refuse, because the keys may have been packed badly when they were saved.
    """
    if not all(node.memory_limit_bytes for node in nodes):
        return []
    restored = [each for each in saved.namespaces if each.name in names]
    others = [each for each in present.namespaces if each.name not in names.values()]
    kept = [_never_evicted(each, permanent_shares[each.name]) for each in restored]
    must_fit = any(each.memory_bytes for each in kept)
    kept += [each for each in others if not evicts(each)]
    advice = "Give them more memory, or add nodes"
    if must_fit and (excess := _excess(kept, nodes, KEPT_SHARE)):
        return [
            f"the restore may not fit, and then fails: the keys that are never evicted {excess}. {advice}"
        ]
    if not any(map(evicts, restored + others)) or not (excess := _excess(restored + others, nodes, 1)):
        return []
    if must_fit and any(evicts(each) and keeps(each) for each in others):  # their shares are not known
        risk = "caches may lose keys, and the restore fails if too few of the present keys have a TTL"
        return [f"{risk}: all replicas {excess}. {advice}"]
    return [f"caches may lose keys: all replicas {excess}"]


def _never_evicted(namespace: Namespace, permanent_share: float) -> Namespace:
    """Returns the replicas and the memory of those keys of a namespace that it never evicts."""
    share = permanent_share if keeps(namespace) else 0
    memory_bytes = int(share * namespace.memory_bytes) if evicts(namespace) else namespace.memory_bytes
    return Namespace(replicas=namespace.replicas, memory_bytes=memory_bytes)


def _excess(namespaces: Sequence[Namespace], nodes: Sequence[Node], share: float) -> str:
    """Says how much these namespaces need, unless they fit this share of the nodes' memory for keys."""
    needed_bytes = sum(each.memory_bytes * min(each.replicas or 3, len(nodes)) for each in namespaces)
    one_copy_bytes = sum(each.memory_bytes for each in namespaces)  # more is of no use to a node
    room_bytes = sum(min(one_copy_bytes, int(share * capacity(n.memory_limit_bytes))) for n in nodes)
    if needed_bytes <= (1 + OVERSHOOT_SHARE) * room_bytes:
        return ""
    return f"took {size_text(needed_bytes)} of memory, and these nodes have room for {size_text(room_bytes)}"
