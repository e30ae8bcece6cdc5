"""Turns shards' usage reports into slice orders on the placement leader, and tracks the orders.

Invariants:
- A shard has at most one pending order for each limit. It is repeated until a leader reports a later ticket,
  which voids it (holder.py). Until then, the larger of the old and the new slice counts.
- Nothing is ordered for a namespace while the slice of one of its shards is unknown.
- The next placement leader needs none of this state, because every replica reports its slice. Its first order
  to each shard changes only the ticket, so that no late order of its predecessor can take effect.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import NamedTuple

from holdfast_node.access.table import RESTORE
from holdfast_node.placement.content import Content
from holdfast_node.placement.controller import PlacementController
from holdfast_node.placement.node_messages import SliceOrder, SliceReport
from holdfast_node.placement.policies.reported_loads import DOWN_AFTER
from holdfast_node.quotas.slices.division import Claim, Grant, grants

# All times are in seconds.
SETTLE = 0.6
"""How long a new placement leader waits for its predecessor to step down, plus one report."""
REPEAT_AFTER = 0.4
DIVIDE_EVERY = 0.25
"""The interval between recomputing slices. While a write is waiting, every report triggers it."""


class _Promise(NamedTuple):
    order: SliceOrder
    at: float
    is_first: bool


class _NodeReport(NamedTuple):
    """A slice report and the node that sent it."""

    report: SliceReport
    node: int


class SliceLedger:
    """Computes slice orders from the nodes' reports, and repeats them until they are confirmed."""

    def __init__(self, send: Callable[[int, SliceOrder], None]) -> None:
        self._send = send
        self._promises: dict[tuple[int, int], _Promise] = {}  # by group and unit
        self._ordered: set[tuple[int, int]] = set()  # ordered at least once by this leader
        self._led_since: float | None = None
        self._divide_at = 0.0

    def reported(self, controller: PlacementController, slices: Iterable[SliceReport], now: float) -> None:
        """Sends the slice orders that are due, after the controller has stored a node's report."""
        if not controller.leads or controller.led_since is None or now - controller.led_since < SETTLE:
            return
        if controller.led_since != self._led_since:
            self._led_since, self._promises, self._ordered = controller.led_since, {}, set()
        if now >= self._divide_at or any(each.needed for each in slices):
            known = _newest(controller, now)
            waits = any(each.report.needed and each.report.leads for each in known.values())
            self._divide_at = now if waits else now + DIVIDE_EVERY
            self._divide(controller.replica.state, known, now)

    def _divide(self, state: Content, known: dict[tuple[int, int], _NodeReport], now: float) -> None:
        self._ordered &= known.keys()
        for key, promise in list(self._promises.items()):
            last = known.get(key)
            # Without a leader the order stays pending, because the next leader may still commit the entry.
            if last is None or (last.report.leads and last.report.ticket > promise.order.ticket):
                del self._promises[key]
            elif last.report.leads and now - promise.at > REPEAT_AFTER:
                self._promises[key] = promise._replace(at=now)
                self._send(last.node, promise.order)
        restore = state.access.get(RESTORE)
        limited = {(state.shards[group].namespace, unit) for group, unit in known if group in state.shards}
        for name, unit in sorted(limited):
            space = state.namespaces[name]
            groups = [entry.group for entry in state.shards_of(name)]
            # A restore bypasses the leaders' queues and takes the capacity that it needs (handover.py).
            is_restored = restore is not None and name in restore.staged
            if is_restored or not space.limits[unit] or any((group, unit) not in known for group in groups):
                continue
            shards = [known[group, unit] for group in groups]
            if self._has_voided_old_orders(shards, now):
                claims = {each.report.group: self._claim(each) for each in shards}
                evicts = space.eviction.evicts
                kept = {group: claim.kept if evicts else claim.used for group, claim in claims.items()}
                total = sum(kept.values())
                for group, grant in grants(space.limits[unit], claims, evicts=evicts).items():
                    self._order(known[group, unit], grant, total - kept[group], now)

    def _has_voided_old_orders(self, shards: list[_NodeReport], now: float) -> bool:
        """Cancels the orders of earlier placement leaders, and returns whether that is complete.

        Each shard leader gets a first order that keeps its slice and only advances its ticket.
        """
        led = {(each.report.group, each.report.unit): each for each in shards if each.report.leads}
        for key, each in led.items():
            if key not in self._ordered:
                self._order(each, Grant(each.report.granted), 0, now)
        return not any(self._promises[key].is_first for key in led.keys() & self._promises.keys())

    def _order(self, shard: _NodeReport, grant: Grant, others: int, now: float) -> None:
        group, unit = key = shard.report.group, shard.report.unit
        order = SliceOrder(group, unit, shard.report.ticket, *grant, others)
        self._promises[key] = _Promise(order, now, key not in self._ordered)
        self._ordered.add(key)
        self._send(shard.node, order)

    def _claim(self, shard: _NodeReport) -> Claim:
        report = shard.report
        promise = self._promises.get((report.group, report.unit))
        wanted, needed = (report.wanted, report.needed) if report.leads else (0, 0)
        promised = None if promise is None else promise.order.granted
        is_evicting = promise is not None and promise.order.evicts
        return Claim(
            report.used, report.granted, wanted, needed, report.is_idle, promised, report.leads, is_evicting,
            report.kept,
        )  # fmt: skip


def _newest(controller: PlacementController, now: float) -> dict[tuple[int, int], _NodeReport]:
    """Returns the most reliable slice report for each shard and each limit (bytes or keys).

    That is the leader's report, or else the report of the replica that has applied the most.
    """
    replicas: dict[tuple[int, int], list[_NodeReport]] = defaultdict(list)
    for node, last in controller.last_reports.items():
        is_down = now - last.at > DOWN_AFTER
        for report in last.report.slices:
            seen = report._replace(leads=False, is_idle=True) if is_down else report
            replicas[report.group, report.unit].append(_NodeReport(seen, node))
    return {key: _combined(reports) for key, reports in replicas.items()}


def _combined(replicas: list[_NodeReport]) -> _NodeReport:
    report, node = max(replicas, key=lambda each: (each.report.leads, each.report.applied))
    # The next leader may commit the entry for an order that only the last one has reported.
    granted = report.granted if report.leads else max(each.report.granted for each in replicas)
    is_idle = all(each.report.is_idle for each in replicas)
    return _NodeReport(report._replace(granted=granted, is_idle=is_idle), node)
