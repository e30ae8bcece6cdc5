"""Races between nodes and clients, each a fix taken out again. tests/virtual/test_races.py finds them."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

RACE_BUGS = (
    Bug(
        "snapshot-of-a-late-replica",
        "A follower begins the snapshot of a watch from what it has applied.",
        "docs/internals/watches.md#the-python-sdk",
        "A program writes a key and then watches it, at a replica that has not heard of the commit yet.",
        (
            Edit(
                "holdfast_node.shard.watch_hub",
                "        watcher.queued = True  # so nothing else queues it\n"
                "        self._source.prove(begin)\n",
                "        begin(None)  # without a proof\n",
            ),
        ),
    ),
    Bug(
        "namespace-before-leaders",
        "A new namespace is reported before its shards have leaders.",
        "docs/internals/placement.md",
        "A program uses the namespace at once, and the first election takes a few syncs.",
        (
            Edit(
                "holdfast_node.rpc.placement.admin",
                "request.dry_run or await self._gets_leaders(leading, namespace.name)",
                "request.dry_run or self._gets_leaders is not None",
            ),
        ),
    ),
    Bug(
        "waiting-follower-counts-as-dead",
        "The SDK counts a follower that holds calls for an election as failed, so the majority seems gone.",
        "docs/internals/clients.md#silent-nodes",
        "The leader dies, and the election is slow, while a client loads or saves a session.",
        (
            Edit(
                "holdfast._session.router",
                "        return is_lost and since <= self._failed_from[node] <= now\n",
                "        return (is_lost and self._lost_at[node] >= since) or node in self._unresponsive\n",
            ),
        ),
    ),
)
