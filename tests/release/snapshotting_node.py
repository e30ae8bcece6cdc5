"""A node that takes a snapshot after every entry, so that a small data directory has snapshots."""

from __future__ import annotations

import runpy

from holdfast_raft.consensus.own_snapshots import OwnSnapshots

MORE_THAN_ANY_LIMIT = 1 << 40

if __name__ == "__main__":
    count = OwnSnapshots.applied
    OwnSnapshots.applied = lambda self, _: count(self, MORE_THAN_ANY_LIMIT)
    runpy.run_module("holdfast_node", run_name="__main__")
