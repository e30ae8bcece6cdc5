"""Feature levels, which determine the formats and rules that all nodes of a cluster use.

Anything that an older release cannot read, or would apply differently, belongs to a level. Level 0 is release
0.1.0. There are four kinds of level, and none exceeds the one listed before it:

- The program level, `LEVEL_MAX`, is the highest level that this release knows.
- The stored level belongs to a data directory. A release below that level refuses to open the directory.
- The active level belongs to the cluster, and is part of the placement group's state.
- The group level is part of a shard's replicated state, and decides how the shard's entries are applied.

A cluster serves only from the floor on (holdfast/_shared/floor.py). See docs/internals/feature-levels.md.
"""

from __future__ import annotations

from typing import Final

FEATURES: Final = {
    9: (
        "only nodes of 0.8.0 or later can join the cluster or open its data",
        "an unsafe cordon by id is refused for clients of 0.7.0 too",
        "mirrors copy the revocations of their sources, and refuse settings of their own",
        "a new token needs a TTL or `never_expires`",
        "new namespaces without a policy, and `default` with clock or adaptive, evict only keys with a TTL",
        "a touch needs a TTL, an increment an amount, and a range delete a bound or `all_keys`",
        "a put cannot destroy a device's document, and a rollout for all devices needs `all_devices`",
        "groups are rules of their namespace, and standing rollouts become groups",
        "a full namespace has a reserve for devices, and a rollout can excuse a silent device",
        "a merge moves its shards to the same nodes first, and waits for other plans",
        "a condition can compare two fields, and an idle sync writes no document",
    ),
}
"""The features that each level above the floor adds, as `holdfast cluster upgrade` lists them."""

LEVEL_MAX: Final = max(FEATURES)

SAFE_DEFAULTS_LEVEL: Final = 9
"""The level of the rules that keep a call with its defaults from losing or leaking anything."""

# The levels up to the floor at which a rule of `apply` or a stored form began. Old logs need them for good.
ACCESS_LEVEL: Final = 2
EVICTION_LEVEL: Final = 4
LIMITS_LEVEL: Final = 4
MIRRORS_LEVEL: Final = 4
QUEUES_LEVEL: Final = 4
IDEMPOTENCY_LEVEL: Final = 5
LEASES_LEVEL: Final = 5
MARKS_LEVEL: Final = 5
PROMOTED_REVISION_LEVEL: Final = 5
REAL_TIME_LEVEL: Final = 5
REJOINED_LEVEL: Final = 5
REFUSED_COUNTS_LEVEL: Final = 6
PAGES_LEVEL: Final = 7
UNCACHED_ROWS_LEVEL: Final = 7
INDEX_LEVEL: Final = 8
RULES_LEVEL: Final = 8


def known(level: int) -> int:
    """Returns `level`, or raises ValueError if that feature level is too new for this release."""
    if level > LEVEL_MAX:
        raise ValueError(f"it needs feature level {level}, and this release knows levels up to {LEVEL_MAX}")
    return level
