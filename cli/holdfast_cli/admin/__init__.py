"""Commands that operators use to manage the cluster, its nodes, shards and plans."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "cluster", "comparison", "node", "plan", "shard")
