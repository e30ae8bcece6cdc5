"""Passes the settings of namespaces on to the parts that serve requests: counters, limits and consumers."""

from __future__ import annotations

import asyncio

from holdfast_node.monitoring.namespace_traffic import MARK_S
from holdfast_node.node.node import NodeCore
from holdfast_node.requests.context import NodeContext
from holdfast_node.rpc.cache.service import CacheService


class NamespaceUpdates:
    """Applies changes of namespace settings to the node's counters, limits and cache service."""

    def __init__(self, core: NodeCore, context: NodeContext, cache: CacheService) -> None:
        self._core = core
        self._context = context
        self._cache = cache

    def follow_namespaces(self) -> None:
        """Gives new namespaces their counters and limits.

        A replica may arrive before its namespace's metadata.
        """
        core = self._core
        counters = self._context.traffic.namespaces
        settings = {
            name: (
                space.budget_bytes,
                space.eviction,
                space.eviction_policy,
                space.limits.bytes,
                space.limits.keys,
            )
            for name, space in core.namespaces.items()
        }
        counters.forget_replaced(core.metadata.map)
        counters.follow(settings, self._context.now())
        for shard in core.local_replicas.shards.values():
            shard.traffic = counters.of(shard.entry.namespace)
        limits = {name: space.limits for name, space in core.namespaces.items()}
        self._context.tenants.follow(limits, len(core.metadata.nodes))

    def follow_consumers(self) -> None:
        """Tells the cache service which key prefixes a consumer writes to a database."""
        spaces = self._core.namespaces.values()
        stored = [(space.name, each.prefix) for space in spaces for each in space.consumers if each.stores]
        self._cache.follow_consumers(tuple(stored))

    async def mark_counters(self) -> None:
        """Records the counters periodically for computing recent rates, until cancelled."""
        while True:
            await asyncio.sleep(MARK_S)
            self._context.traffic.namespaces.mark(self._context.now())
