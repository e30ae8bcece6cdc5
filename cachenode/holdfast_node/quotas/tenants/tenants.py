"""Tracks a node's tenants, which of them are active, and their slices of the rate limits.

A namespace is active if any node has had a request for it lately: its entries also cost on its followers, and
its clients may be on another node than those that it disturbs. The node's reports carry its usage. The
placement leader answers each with this node's slices, and with the namespaces that are active elsewhere.

Invariants:
- A namespace that is alone and has no limit passes no queue. It costs a request one lookup.
- Requests for unknown namespaces, and those of callers without permissions, share one tenant. They use no
  limit of others, and delay no other tenant.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Final

from holdfast._shared.job_keys import JOBS_NAMESPACE

from holdfast_node.namespace_limits import Limits
from holdfast_node.placement.node_messages import RateSlices, Usage
from holdfast_node.quotas.tenants.queue import LightTraffic, Queue
from holdfast_node.quotas.tenants.rates import Rates
from holdfast_node.quotas.tenants.watches import Watches

ACTIVE_S: Final = 3.0
"""A namespace stays active this long after a request."""


class Tenant:
    """The request queues, rate limits and watch count of one namespace on this node.

    Attributes:
        queue: The queue for clients' requests.
        forwarded: The queue for frames from other nodes, which have already charged them to the rates.
        held_operations, held_bytes: The tenant's part of the node's unanswered requests.
        is_shared: Whether another namespace is active.
    """

    def __init__(
        self, name: str, light: LightTraffic, now: Callable[[], float], report_soon: Callable[[], None]
    ) -> None:
        self.name = name
        self.rates = Rates(name)
        self.queue, self.forwarded = Queue(self.rates, light, now), Queue(Rates(name), light, now)
        self.watches = Watches(name, now, report_soon)
        self.held_operations = self.held_bytes = 0
        self.is_shared = False
        self.used_at = -math.inf

    def configure(self, *, is_shared: bool) -> None:
        """Updates both queues after the rates or the active namespaces have changed."""
        self.is_shared = is_shared
        self.queue.configure(is_shared=is_shared)
        self.forwarded.configure(is_shared=is_shared)


class Tenants:
    """The tenants of a node, one for each namespace.

    Attributes:
        strangers: The tenant for requests that will be refused.
        consumers: The tenant for Take, Confirm and the node's own work. It never waits, and is never active.
        is_shared: Whether several namespaces are active.
        report_soon: Makes the node send a report.
    """

    def __init__(self, now: Callable[[], float], exists: Callable[[str], bool]) -> None:
        """Starts with no tenants. `exists` returns whether a namespace is in the shard map."""
        self.report_soon: Callable[[], None] = lambda: None
        self.is_shared = False
        self._now = now
        self._exists = exists
        self._light = LightTraffic()
        self.strangers, self.consumers = self._new(""), self._new("")
        self._nodes = 1
        self._all: dict[str, Tenant] = {}
        self._used: dict[str, Tenant] = {}  # since the last report
        self._active: set[str] = set()
        self._elsewhere: tuple[str, ...] = ()
        self._answered_until = 0.0

    def of(self, namespace: str) -> Tenant:
        """Returns the namespace's tenant, and marks it as active."""
        return self._used.get(namespace) or self._use(namespace)

    def watch_count(self, namespace: str) -> int:
        """Returns how many watches clients have open on this node, without making the tenant active."""
        return self._all.get(namespace, self.strangers).watches.count

    def _new(self, name: str) -> Tenant:
        return Tenant(name, self._light, self._now, lambda: self.report_soon())  # noqa: PLW0108 - it is set later

    def _use(self, name: str) -> Tenant:
        if not self._exists(name):
            return self.strangers
        tenant = self._used[name] = self._all[name] = self._all.get(name) or self._new(name)
        now = self._now()
        has_arrived, tenant.used_at = now - tenant.used_at > ACTIVE_S, now
        if has_arrived:
            for bucket in tenant.rates.buckets:
                bucket.start_over(bucket.limit / self._nodes, now)
            self.report_soon()
        if has_arrived or name not in self._active:
            self._active.add(name)
            self._configure()
        return tenant

    def _configure(self) -> None:
        active = self._active - {JOBS_NAMESPACE}  # the leases of workers must not slow down the writers
        self.is_shared = len(active) > 1
        for name, tenant in self._all.items():
            tenant.configure(is_shared=len(active) > (name in active))
        self.strangers.configure(is_shared=bool(active))

    def follow(self, limits: Mapping[str, Limits], nodes: int) -> None:
        """Applies the limits of all namespaces, and forgets the tenants of deleted ones."""
        self._nodes, now = max(1, nodes), self._now()
        self._all = {name: self._all.get(name) or self._new(name) for name in limits}
        self._used = {}
        for name, tenant in self._all.items():
            tenant.rates.set_limits(limits[name].operations_per_s, limits[name].bytes_per_s, self._nodes, now)
            tenant.watches.set_limit(limits[name].watches, self._nodes)
        self._configure()

    def usage(self) -> tuple[Usage, ...]:
        """Returns the namespaces' usage for the node's report, and marks idle ones as inactive."""
        now, usages = self._now(), []
        light = self._light.here(now)
        for name, tenant in self._all.items():
            if name in self._used or tenant.queue.waiting_cost:
                tenant.used_at = now
            is_active = now - tenant.used_at <= ACTIVE_S
            watches = tenant.watches.count if tenant.watches.limit else 0
            if is_active or watches:
                rates = tenant.rates
                if now >= self._answered_until:  # a small slice must not outlive the placement group
                    for bucket in rates.buckets:
                        bucket.set_rate(max(bucket.rate, bucket.limit / self._nodes), now)
                operations = rates.operations.demand(now) if rates.operations and is_active else 0.0
                size_bytes = rates.bytes.demand(now) if rates.bytes and is_active else 0.0
                usages.append(Usage(name, operations, size_bytes, watches, is_active, name in light))
        self._used = {}
        active = {usage.namespace for usage in usages if usage.is_active}
        active.update(self._elsewhere if now < self._answered_until else ())
        if active != self._active:
            self._active = active
            self._configure()
        return tuple(usages)

    def apply_slices(self, message: RateSlices) -> None:
        """Applies the rate slices and the other nodes' activity that the placement leader has sent."""
        now = self._now()
        self._elsewhere, self._answered_until = message.active_elsewhere, now + ACTIVE_S
        self._light.learn(message.light_elsewhere, self._answered_until)
        if not self._active.issuperset(self._elsewhere):
            self._active.update(self._elsewhere)
            self._configure()
        for name, operations_per_s, bytes_per_s, watches_elsewhere in message.slices:
            if (tenant := self._all.get(name)) is None:
                continue
            tenant.watches.learn(watches_elsewhere)
            for bucket, rate in (
                (tenant.rates.operations, operations_per_s),
                (tenant.rates.bytes, bytes_per_s),
            ):
                if bucket is not None:
                    bucket.set_rate(min(rate, bucket.limit), now)
            tenant.configure(is_shared=tenant.is_shared)
