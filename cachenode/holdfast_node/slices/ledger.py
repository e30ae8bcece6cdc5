"""The placement leader's side of the slices: turns reports into orders, and remembers those under way.

Invariants:
- A shard has one order under way for each limit. Until its leader confirms it, the larger of the old and the
  new slice counts.
- Nothing is ordered for a namespace while the slice of one of its shards is unknown.
- The next placement leader needs none of this memory: every replica reports its slice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from holdfast_node.access.table import RESTORE
from holdfast_node.node_messages import SliceOrder, SliceReport
from holdfast_node.placement.content import Content
from holdfast_node.placement.controller import DOWN_AFTER, PlacementController
from holdfast_node.slices.division import Claim, grants

# All times are in seconds.
SETTLE = 0.6
"""A new placement leader waits for one more report, which shows the last orders of the one before."""
ORDER_LOST_AFTER = 1.5
DIVIDE_EVERY = 0.25
"""Unless a write waits: then every report counts."""


class _Promise(NamedTuple):
    order: SliceOrder
    at: float


class _Known(NamedTuple):
    """The newest report of a slice, from this node at this time. is_idle: at all replicas."""

    report: SliceReport
    node: int
    at: float
    is_idle: bool


class SliceLedger:
    """See the module docstring."""

    def __init__(self, send: Callable[[int, SliceOrder], None]) -> None:
        self._send = send
        self._promises: dict[tuple[int, int], _Promise] = {}  # by group and unit
        self._divide_at = 0.0

    def reported(self, controller: PlacementController, slices: Iterable[SliceReport], now: float) -> None:
        """Sends the orders that are due after a node's report, which the controller has stored."""
        if not controller.leads or controller.led_since is None or now - controller.led_since < SETTLE:
            return
        if now >= self._divide_at or any(each.needed for each in slices):
            known = _newest(controller, now)
            self._divide_at = (
                now if any(each.report.needed for each in known.values()) else now + DIVIDE_EVERY
            )
            self._divide(controller.replica.state, known, now)

    def _divide(self, state: Content, known: dict[tuple[int, int], _Known], now: float) -> None:
        self._promises = {
            key: promise
            for key, promise in self._promises.items()
            if key in known and _is_under_way(promise, known[key])
        }
        restore = state.access.get(RESTORE)
        limited = {(state.shards[group].namespace, unit) for group, unit in known if group in state.shards}
        for name, unit in sorted(limited):
            space = state.namespaces[name]
            groups = [row.group for row in state.row(name)]
            # A restore writes past the leaders' queues, and takes the room that it needs: cache/restore.py.
            is_restored = restore is not None and name in restore.staged
            if is_restored or not space.limits[unit] or any((group, unit) not in known for group in groups):
                continue
            claims = {group: self._claim(known[group, unit], now) for group in groups}
            used = sum(claim.used for claim in claims.values())
            for group, grant in grants(space.limits[unit], claims, evicts=space.eviction.evicts).items():
                last = known[group, unit]
                order = SliceOrder(group, unit, last.report.order + 1, *grant, used - last.report.used)
                self._promises[group, unit] = _Promise(order, now)
                self._send(last.node, order)

    def _claim(self, known: _Known, now: float) -> Claim:
        report = known.report
        promise = self._promises.get((report.group, report.unit))
        return Claim(
            report.used, report.granted, report.wanted, report.needed, known.is_idle,
            None if promise is None else promise.order.granted, report.leads and now - known.at <= DOWN_AFTER,
        )  # fmt: skip


def _is_under_way(promise: _Promise, known: _Known) -> bool:
    """Without a leader it stays so: the next one may still commit the entry."""
    is_over = known.report.order == promise.order.id or known.at - promise.at > ORDER_LOST_AFTER
    return not (known.report.leads and is_over)


def _newest(controller: PlacementController, now: float) -> dict[tuple[int, int], _Known]:
    """By group and unit: the latest report of a leader, or else that of the replica that has applied most."""
    known: dict[tuple[int, int], _Known] = {}
    ranks: dict[tuple[int, int], tuple[bool, int, float]] = {}
    for node, last in controller.last_reports.items():
        is_up = now - last.at <= DOWN_AFTER
        for report in last.report.slices:
            key, rank = (report.group, report.unit), (report.leads and is_up, report.applied, last.at)
            before = known.get(key)
            is_idle = (report.is_idle or not is_up) and (before is None or before.is_idle)
            if before is None or rank > ranks[key]:
                known[key], ranks[key] = _Known(report, node, last.at, is_idle), rank
            elif is_idle != before.is_idle:
                known[key] = before._replace(is_idle=is_idle)
    return known
