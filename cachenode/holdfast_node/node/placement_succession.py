"""Makes sure that every node of a moved placement group gets its replica.

A move of the placement group seals the old group. Until the new group has a leader, no placement controller
runs. If a new node loses its copy in that time, for example by a restart, no controller orders another one,
and without that node the new group may have no majority. The same can happen after a short leadership.

So every node that holds the sealed state repeats one order until its replica is retired: copy the sealed
group under the id that its Seal names. Replicas are retired when all new ones have snapshots of their own.

Safe to retry at any later time: a node that has the replica, or had it and removed it, ignores the order. A
replica that is created too late belongs to a group that has ended or has applied everything that was decided.
"""

from __future__ import annotations

from collections.abc import Callable

from holdfast_node.placement import node_messages
from holdfast_node.placement.replica import PlacementReplica

REPEAT_EVERY = 0.5
"""Seconds between repetitions of the copy order."""


class Succession:
    """Repeats the copy orders for a sealed placement replica until that replica is removed."""

    def __init__(
        self,
        replica: PlacementReplica,
        *,
        call_later: Callable[[float, Callable[[], None]], None],
        send: Callable[[int, node_messages.NodeMessage], None],
        is_over: Callable[[], bool],
    ) -> None:
        """Schedules the first round of orders to copy the sealed placement group.

        Args:
            replica: The sealed replica on this node.
            call_later: The driver's timer.
            send: Sends a message to any node, including this one.
            is_over: Returns whether the replica has been removed.
        """
        self._replica = replica
        self._call_later = call_later
        self._send = send
        self._is_over = is_over
        call_later(REPEAT_EVERY, self._repeat)  # copies that were complete at the Seal need no order

    def _repeat(self) -> None:
        if self._is_over():
            return
        self._call_later(REPEAT_EVERY, self._repeat)  # first, so that an exception does not end it
        state = self._replica.state
        sealed = state.sealed
        assert sealed is not None, "the placement group is never unsealed"
        (target,), holders = sealed.targets, state.placement.replicas
        rate = state.planning.copy_bytes_per_s
        order = node_messages.CopyOrder(
            sealed.plan, state.placement.namespace, target, state.placement.group, holders, rate
        )
        for node in target.replicas:
            if node not in holders:
                self._send(node, order)
