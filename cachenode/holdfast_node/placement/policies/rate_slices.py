"""Answers a node's report with its slices of the limits on rates, by the demands of all nodes.

Pure. It keeps nothing, so a new placement leader answers as the old one did. The nodes' side is in tenants/.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from holdfast_node.namespace_limits import Limits
from holdfast_node.placement.node_messages import RateSlice, RateSlices, Usage
from holdfast_node.placement.policies.shares import divide

PARTS: Final = 1000
"""Of an operation or byte, so that several nodes can share a limit of 1."""


def slices_for(
    node: int, usages: Mapping[int, Sequence[Usage]], limits_of: Callable[[str], Limits]
) -> RateSlices:
    """usages: of the nodes that are up, including this one."""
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
