"""Keeps shards small enough for the disks of this node and of their followers.

It divides the disk (quotas/disk.py) in each round of memory_keeper.py, which sends the result to the other
nodes and limits the shards' sizes accordingly. That leaves space for deletes and snapshots.

A node is *out* if other files have suddenly taken what its keys need, or if its WAL cannot grow
(holdfast_raft/node/disk_space.py). A shard continues without such nodes if the others are a majority.
Otherwise it takes only writes that add nothing, so that their WALs last until the space is freed.
"""

from __future__ import annotations

import contextlib
import logging
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from holdfast_raft.platform.disk import describe_path
from holdfast_raft.wal.wal import WalOptions

from holdfast_node.cache.state import State
from holdfast_node.node.hints import DISK_LIMITS, HintsByNode
from holdfast_node.node.learner import LearnerStateMachine
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.node_messages import DiskReport
from holdfast_node.process.footprints import ShardFootprints
from holdfast_node.quotas import disk as division
from holdfast_node.quotas.memory import Footprint, fair_bound
from holdfast_node.shard.shard import Shard

log = logging.getLogger(__name__)

TOLERANCE: Final = 0.1
"""The relative change in disk capacity for keys that is ignored as noise.

The capacity fluctuates with the other files on the disk. A smaller change is not stored, and does not mark
the node as out of space.
"""


class DiskKeeper:
    """Divides this node's disk space among its replicas.

    Attributes:
        reports: The disk reports of this node and of the nodes that share a shard with it.
    """

    def __init__(self, core: NodeCore, store: HintsByNode, wal: WalOptions) -> None:
        self.reports: dict[int, DiskReport] = {}
        self._core = core
        self._disk_space = core.driver.disk_capacity
        self._store = store
        self._wal = wal
        self._stored = store.read_by_node(DISK_LIMITS, int)
        self._heard = {node: _of_silent(most) for node, most in self._stored.items()}
        self._disk_space.image_bytes = self._image_bytes
        self._disk_space.is_ending = self._is_sealed

    def _state_of(self, group: int) -> State | None:
        replicas = self._core.local_replicas
        owner = replicas.copies[group].machine if group in replicas.copies else replicas.replicas.get(group)
        state = owner.state if isinstance(owner, Shard | LearnerStateMachine) else None
        return state if isinstance(state, State) else None

    def _image_bytes(self, group: int) -> int | None:
        state = self._state_of(group)
        return None if state is None else state.sizes.disk_bytes + state.sizes.history_disk_bytes

    def _is_sealed(self, group: int) -> bool:
        state = self._state_of(group)
        return state is not None and state.sealed is not None

    def receive(self, node: int, report: DiskReport) -> None:
        """Records a node's latest report."""
        self._heard[node] = report
        stored = self._stored.get(node, 0)
        if abs(report.keys_bytes_max - stored) > TOLERANCE * stored:
            self._stored[node] = report.keys_bytes_max
            with contextlib.suppress(OSError):  # the disk may be full, and the older value will do
                self._store.write_by_node(DISK_LIMITS, self._stored)

    def check(self, shards: Sequence[ShardFootprints], silent: set[int], elapsed_s: float) -> DiskReport:
        """Updates all disk reports and returns this node's. `silent` lists the nodes that count as down."""
        me = self._core.node
        by_node: dict[int, list[Footprint]] = defaultdict(list)
        for shard in shards:
            for node in shard.members:
                by_node[node] += shard.disk
        own = self._of_this_node(shards, by_node.pop(me, []), elapsed_s)
        if own.is_full and not self._was_full(me):
            log.warning("node.disk_limit: %s", own.shortage(me))
        elif self._was_full(me) and not own.is_full:
            log.info("node.disk_free: the node has disk space for more keys again")
        self.receive(me, own)
        peers = by_node.keys() & self._heard.keys()
        self.reports = {me: own} | {n: self._of_peer(n, by_node[n], is_silent=n in silent) for n in peers}
        return own

    def _was_full(self, node: int) -> bool:
        return node in self.reports and self.reports[node].is_full

    def _of_this_node(
        self, shards: Sequence[ShardFootprints], replicas: list[Footprint], elapsed_s: float
    ) -> DiskReport:
        me, limit, has_failed = self._core.node, self._disk_space.limit_bytes, self._disk_space.is_full
        replicas += (Footprint(self._image_bytes(n) or 0, False) for n in self._core.local_replicas.copies)
        keys_bytes, capacity = division.size(replicas), division.capacity(limit, self._wal)
        before = self._heard[me].keys_bytes_max if me in self._heard else 0
        ceiling = division.ceiling(before, capacity, elapsed_s, has_failed=has_failed)
        histories = [shard.history_bytes for shard in shards]
        return DiskReport(
            limit_bytes=limit,
            needed_bytes=division.needed_bytes(keys_bytes, limit, self._wal),
            keys_bytes_max=ceiling,
            is_full=division.is_full(ceiling, replicas, was_full=self._was_full(me)),
            cache_bytes_max=division.cache_bytes_max(ceiling, replicas),
            history_bytes_max=fair_bound(ceiling // division.HISTORIES, histories),
            is_out=has_failed or capacity <= min(keys_bytes, (1 - TOLERANCE) * ceiling),
            kept_bytes=division.kept_size(replicas),
            spare_bytes=max(0, ceiling - keys_bytes),
        )

    def _of_peer(self, node: int, shared: Sequence[Footprint], *, is_silent: bool) -> DiskReport:
        """Returns a peer's disk report, adjusted for the local sizes of the shards both nodes hold.

        The peer will have to hold all that data, even if it is behind now.
        """
        report = self._heard[node]
        most = report.keys_bytes_max
        if is_silent:
            report = _of_silent(most)
        return report._replace(
            is_full=report.is_full or division.is_full(most, shared, was_full=self._was_full(node)),
            cache_bytes_max=min(report.cache_bytes_max, division.cache_bytes_max(most, shared)),
        )

    def why_no_growth(self, members: Sequence[int], silent: set[int]) -> str:
        """Returns why a shard on these nodes must refuse writes that add data, or '' if it need not."""
        out = [node for node in members if node in self.reports and self.reports[node].is_out]
        if not out or 2 * len({*members} - {*out} - silent) > len(members):
            return ""
        if (me := self._core.node) not in out:
            return self.reports[out[0]].shortage(out[0])
        return f"{self.reports[me].shortage(me)} ({describe_path(self._core.driver.store.disk, '')})"


def _of_silent(ceiling_bytes: int) -> DiskReport:
    """Builds the report to assume for a node that is down."""
    history_bytes = ceiling_bytes // division.HISTORIES
    return DiskReport(
        keys_bytes_max=ceiling_bytes, cache_bytes_max=ceiling_bytes, history_bytes_max=history_bytes
    )
