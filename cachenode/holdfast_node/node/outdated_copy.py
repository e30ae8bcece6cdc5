"""Detects that this node runs from an older copy of its data directory, if no other replica can.

A directory that was copied while the node was alone leads its groups without a vote. It would serve old
values and acknowledge writes that the cluster never sees. But nodes that joined later still connect to this
address. A connecting node that has met this very directory, and whose id was never assigned here, proves that
the copy is outdated.

If the groups have other replicas, those replicas detect it (holdfast_raft/consensus/group.py).
"""

from __future__ import annotations

from collections.abc import Callable

from holdfast_node.placement.replica import PlacementReplica

CONFIRMED_WITHIN_S = 2.0


def check(placement: PlacementReplica | None, node: int, is_outdated: Callable[[], None]) -> None:
    """Calls `is_outdated` if this node leads the placement group and it never assigned the id `node`.

    Only a leader that a majority confirms and that has applied its log knows every assigned id. Other
    replicas may lag, so they are not asked.
    """
    if placement is None or not placement.leads:
        return

    def confirmed(index: object) -> None:
        has_all = isinstance(index, int) and placement.group.applied_index >= index
        if has_all and node >= placement.state.next_node:
            is_outdated()

    placement.barrier(CONFIRMED_WITHIN_S, confirmed)
