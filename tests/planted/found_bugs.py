"""Bugs that the simulator found in the product: each fix taken out again."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

FOUND_BUGS = (
    Bug(
        "snapshot-name-unsynced",
        "A starting node uses a snapshot whose file name is not durable yet.",
        "docs/internals/replication.md#commit-and-durability",
        "A process ends between renaming a snapshot and syncing its folder, and restarts. The machine fails"
        " after the log was cut at that snapshot.",
        (
            Edit(
                "holdfast_raft.snapshots.files",
                "        self.disk.sync_dir(_folder(group))  # a name that exists only in the page cache",
                "        # a name that exists only in the page cache",
            ),
        ),
    ),
    Bug(
        "clocks-against-own",
        "The peers' wall clocks are stored as differences to the node's own clock. If that one jumps, all"
        " others seem to jump with it.",
        "docs/internals/state-machine.md#time",
        "The wall clock of a leader jumps before it adjusts the group's clock.",
        (
            Edit(
                "holdfast_raft.node.wall_clocks",
                "        low_ms = wall_ms - 1000 * elapsed\n",
                "        low_ms = wall_ms - self._clock.wall_ms()\n",
            ),
            Edit(
                "holdfast_raft.node.wall_clocks",
                "_likely_ms(known, own_ms)",
                "own_ms + _likely_ms(known, 0)",
            ),
        ),
    ),
    Bug(
        "samples-spin",
        "Recency samples of reads that are due but cannot be proposed request an immediate turn of the"
        " loop, again and again.",
        "ARCHITECTURE.md: rules that decide designs",
        "A leader near its memory budget cannot commit its entry for recency, or transfers its leadership.",
        (
            Edit(
                "holdfast_node.eviction.driver",
                "        if self._samples and self._touch_at > now:\n            return min(",
                "        if self._samples:\n            return min(",
            ),
            # A sleeping group would spin within one turn, which the simulator cannot end.
            Edit(
                "holdfast_node.shard.leader_tasks",
                "if self._steered and self._group.asleep is not None:",
                "if self._steered and self._group.asleep is _NEVER:",
            ),
        ),
    ),
    Bug(
        "sealed-for-nobody",
        "The placement group is sealed although most nodes of the next group have no copy of it yet, and"
        " copies are requested only until the next group has had a leader.",
        "docs/internals/placement.md#splits-merges-and-moves",
        # Very rare: rare_seed.py finds its seed.
        # Two edits, because the second rule alone would still give these nodes a copy.
        "The placement group moves to a node that its previous move has not reached yet. The group is"
        " sealed, the next one cannot be created, and no node requests copies any more.",
        (
            Edit(
                "holdfast_node.node.node",
                "self.local_replicas.replicas.get(replica.entry.group) is not replica,\n",
                "self.local_replicas.replicas.get(replica.entry.group) is not replica"
                " or self.epoch > replica.state.epoch,\n",
            ),
            Edit(
                "holdfast_node.placement.plan_steps",
                "    if 2 * (len(target.replicas) - len(without)) > len(target.replicas):\n",
                "    if True:\n",
            ),
        ),
    ),
)
