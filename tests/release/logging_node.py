"""A node that takes no early snapshots, so that what it stores stays in its WAL."""

from __future__ import annotations

import runpy

from holdfast_raft.consensus.own_snapshots import OwnSnapshots

if __name__ == "__main__":
    OwnSnapshots._watch_log = lambda *_: None
    runpy.run_module("holdfast_node", run_name="__main__")
