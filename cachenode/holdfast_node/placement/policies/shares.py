"""Divides a namespace's limit among the shards or nodes that enforce it.

The functions are pure. Source: max-min fairness, Bertsekas and Gallager, "Data Networks" (1992), 6.5.2.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from holdfast_node.namespace_limits import Limits
from holdfast_node.placement.node_messages import RateSlice, RateSlices, Usage

PARTS: Final = 1000
"""The parts into which an operation or byte is divided, so that several nodes can share a limit of 1."""


def divide[K](limit: int, demands: Mapping[K, int]) -> dict[K, int]:
    """Divides `limit` into shares that add up to it exactly, unless `demands` is empty.

    If the limit covers all demands, each gets its demand and an equal part of the rest. Otherwise the small
    demands are met, and the large ones get equal shares. A share may be 0.
    """
    shares: dict[K, int] = {}
    spare = max(0, limit - sum(demands.values()))
    for key in sorted(demands, key=demands.__getitem__):
        waiting = len(demands) - len(shares)
        extra = spare // waiting
        shares[key] = demands[key] + extra if spare else min(demands[key], limit // waiting)
        spare -= extra
        limit -= shares[key]
    return shares


def slices_for(
    node: int, usages: Mapping[int, Sequence[Usage]], limits_of: Callable[[str], Limits]
) -> RateSlices:
    """Computes a node's slices of the rate limits from the usage of all live nodes, including its own.

    The function keeps no state, so a new placement leader answers as the old one did.
    """
    by_namespace: dict[str, dict[int, Usage]] = {}
    for number in sorted(usages):
        for usage in usages[number]:
            by_namespace.setdefault(usage.namespace, {})[number] = usage
    slices = []
    for name in (usage.namespace for usage in usages[node]):
        limits, users = limits_of(name), by_namespace[name]
        if limits.operations_per_s or limits.bytes_per_s or limits.watches:
            active = {number: usage for number, usage in users.items() if usage.is_active}
            operations = {number: usage.operations_per_s for number, usage in active.items()}
            size_bytes = {number: usage.bytes_per_s for number, usage in active.items()}
            slices.append(
                RateSlice(
                    name,
                    _slice(node, limits.operations_per_s, operations),
                    _slice(node, limits.bytes_per_s, size_bytes),
                    sum(usage.watches for number, usage in users.items() if number != node),
                )
            )
    others = [usage for number in sorted(usages) if number != node for usage in usages[number]]
    return RateSlices(
        tuple(slices),
        active_elsewhere=tuple(dict.fromkeys(usage.namespace for usage in others if usage.is_active)),
        light_elsewhere=tuple(dict.fromkeys(usage.namespace for usage in others if usage.is_light)),
    )


def _slice(node: int, limit: int, demands: Mapping[int, float]) -> float:
    parts = {number: int(PARTS * demand) for number, demand in demands.items()}
    return divide(PARTS * limit, parts).get(node, 0) / PARTS
