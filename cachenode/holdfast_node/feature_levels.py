"""Feature levels, which determine the formats and rules that all nodes of a cluster use.

Anything that an older release cannot read, or would apply differently, belongs to a level. Level 0 is release
0.1.0. There are four kinds of level, and none exceeds the one listed before it:

- The program level, `LEVEL_MAX`, is the highest level that this release knows.
- The stored level belongs to a data directory. A release below that level refuses to open the directory.
- The active level belongs to the cluster, and is part of the placement group's state.
- The group level is part of a shard's replicated state, and decides how the shard's entries are applied.

See docs/internals/feature-levels.md.
"""

from __future__ import annotations

from typing import Final

FEATURES: Final = {
    1: (
        "the cluster stores its incarnation, which session tokens and watch points carry",
        "nodes can exchange their addresses",
        "nodes can join with a peer port of their choice",
    ),
    2: ("users, roles and API tokens", "authors of changes", "restoring backups"),
    3: (
        "gets and puts travel and are stored as columns, which takes less CPU",
        "near caches follow watches",
        "device documents",
    ),
    4: (
        "certificates can be revoked",
        "a restore can replace the users of a running cluster",
        "the placement group has five replicas if there are five nodes",
        "limits for namespaces",
        "eviction policies other than clock",
        "a switch to noevict cannot be undone by a merge or by a node that has missed it",
        "queues of changes",
        "jobs, which only the administrators of their namespace can write",
        "mirrors of namespaces in other clusters",
        "rollouts",
        "shards search and count their devices, which is faster",
        "versions and imports of device documents, and full syncs after they were copied",
        "tokens and certificates that name a device",
    ),
    5: (
        "the earlier certificates of a name can be revoked without their files",
        "after a promotion, write-behind knows whether a key or its row is newer",
        "a merge does not prolong times to live",
        "the points of watches stay valid through a split and the merge that undoes it",
        "idempotency keys",
        "eviction learns from misses at followers",
        "write-behind keeps a removal before a write, and no restarted counter overwrites its row",
        "a full queue accepts the repair of a refused change",
        "one reader for each range of a consumer, and the consume permission",
        "whether MQTT devices are connected, and why their requests were rejected",
        "read leases, which give a namespace faster reads",
    ),
    6: (
        "a cluster that starts from a list of nodes spreads its first shards over their hosts",
        "rollouts notice MQTT devices that crash, restart or sleep",
        "write-behind stores no refused number by way of a later increment",
    ),
    7: (
        "a device keeps its settings if the cluster has none for it, unless its document was deleted",
        "updates of devices can carry the version of a database row",
        "write-behind stores only the fields of a device that were written",
        "write-behind does not take an uncached key for a missing row, and stores busy counters",
        "values are compressed and snapshots hold pages, so nodes take more keys and start sooner",
    ),
    8: (
        "a retried write of a device gets the version and the outcome of the attempt that took effect",
        "writes of devices can have idempotency keys, and count once in a session, also across a delete",
        "a write of a device needs only its own shard, and emptying a namespace keeps its schema",
        "deleting a device that is not cached wakes its watches",
        "namespaces can name paths to index, and a rollout reads only its own devices",
        "a namespace can follow a table of a database",
        "a slow load holds up other callers for at most 30 s, and no marker outlasts its cache's TTL",
    ),
    9: ("only nodes of 0.8.0 or later can join the cluster or open its data",),
}
"""The features that each level adds, as `holdfast cluster upgrade` lists them."""

LEVEL_MAX: Final = max(FEATURES)
ACCESS_LEVEL: Final = 2
COLUMNS_LEVEL: Final = 3
DEVICES_LEVEL: Final = 3
PROBES_LEVEL: Final = 3
REJOINED_LEVEL: Final = 5
FIVE_REPLICAS_LEVEL: Final = 4
REVOCATION_LEVEL: Final = 4
EARLIER_CERTIFICATES_LEVEL: Final = 5
RECOVERY_LEVEL: Final = 4
MEMORY_REPORTS_LEVEL: Final = 4
"""The program level that a node needs to receive memory reports.

The reports are not stored, so the active level does not matter.
"""
LIMITS_LEVEL: Final = 4
EVICTION_LEVEL: Final = 4
QUEUES_LEVEL: Final = 4
JOBS_LEVEL: Final = 4
MIRRORS_LEVEL: Final = 4
ROLLOUTS_LEVEL: Final = 4
DEVICE_SEARCH_LEVEL: Final = 4
VERSIONS_LEVEL: Final = 4
DEVICE_CREDENTIALS_LEVEL: Final = 4
PROMOTED_REVISION_LEVEL: Final = 5
REAL_TIME_LEVEL: Final = 5
IDEMPOTENCY_LEVEL: Final = 5
MARKS_LEVEL: Final = 5
MISSES_LEVEL: Final = 5
READERS_LEVEL: Final = 5
CONNECTIONS_LEVEL: Final = 5
LEASES_LEVEL: Final = 5
FIRST_RIGHTS_LEVEL: Final = 5
POLICY_ORDERS_LEVEL: Final = 5
"""The program level that a node needs to receive policy orders, whatever the active level."""

SPREAD_FIRST_MAP_LEVEL: Final = 6
TRIALS_LEVEL: Final = 6
REFUSED_COUNTS_LEVEL: Final = 6

TOMBSTONES_LEVEL: Final = 7
PAGES_LEVEL: Final = 7
ROWS_LEVEL: Final = 7
UNCACHED_ROWS_LEVEL: Final = 7

ANSWERS_LEVEL: Final = 8
RULES_LEVEL: Final = 8
INDEX_LEVEL: Final = 8
DEFAULTS_LEVEL: Final = 8
TABLES_LEVEL: Final = 8
BOUNDED_LOADS_LEVEL: Final = 8


def known(level: int) -> int:
    """Returns `level`, or raises ValueError if that feature level is too new for this release."""
    if level > LEVEL_MAX:
        raise ValueError(f"it needs feature level {level}, and this release knows levels up to {LEVEL_MAX}")
    return level
