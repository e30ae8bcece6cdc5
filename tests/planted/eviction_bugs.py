"""Planted bugs of eviction by a leader's policy, and of the slices of a namespace's limits."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

_DETERMINISM = "docs/internals/state-machine.md#entries-and-determinism"
_LIMITS = "docs/operations/capacity.md"

EVICTION_BUGS = (
    Bug(
        "follower-chooses-victims",
        "A replica that did not propose an entry evicts as many keys as it names, but those that it takes"
        " for the least recently used.",
        _DETERMINISM,
        "The leader's policy names other keys than the oldest.",
        (
            Edit(
                "holdfast_node.cache.state",
                "        victims = batch.victims\n",
                "        victims = batch.victims\n"
                "        if victims is not None and batch.runs and not batch.runs[0].decoded:\n"
                "            items = sorted(self.scan().items, key=lambda item: item.revision)\n"
                "            oldest = [item.key for item in items[: len(victims.before)]]\n"
                "            victims = victims._replace(before=oldest)\n",
            ),
        ),
    ),
    Bug(
        "victims-on-leader-only",
        "Only the replica that has proposed an entry with writes evicts its victims.",
        _DETERMINISM,
        "A write to a full shard with another policy than CLOCK.",
        (
            Edit(
                "holdfast_node.cache.state",
                "        victims = batch.victims\n",
                "        victims = None if batch.runs and not batch.runs[0].decoded else batch.victims\n",
            ),
        ),
    ),
    Bug(
        "victims-after-noevict",
        "The victims that an entry names are evicted even if the shard no longer evicts.",
        _DETERMINISM,
        "A leader names victims between proposing and applying the switch to noevict.",
        (
            Edit(
                "holdfast_node.cache.keyspace.eviction",
                "        if (record := space.pages.get(key)) is not None and space.may_evict(record):\n",
                "        if (record := space.pages.get(key)) is not None:\n",
            ),
        ),
    ),
    Bug(
        "backstop-skipped",
        "From the feature level of the leaders' policies on, a write that has no room evicts nothing.",
        _DETERMINISM,
        "A write to a full shard whose entry names no victims.",
        (
            Edit(
                "holdfast_node.cache.keyspace.eviction",
                "        _evict_until_it_fits(space, growth, space.revision + 1, spared)\n",
                "        if space.level < 4:\n"
                "            _evict_until_it_fits(space, growth, space.revision + 1, spared)\n",
            ),
        ),
    ),
    Bug(
        "slice-not-cut",
        "Both targets of a split get the whole slice of their source.",
        _LIMITS,
        "A split in a namespace with a limit.",
        (
            Edit(
                "holdfast_node.cache.handover",
                "    return part\n",
                "    part.policy = space.policy\n    return part\n",
            ),
        ),
    ),
    Bug(
        "slices-not-joined",
        "The target of a merge gets only the slice of its first source.",
        _LIMITS,
        "A merge in a namespace with a limit.",
        (
            Edit(
                "holdfast_node.cache.handover",
                "    whole.hand = spaces[0].hand\n",
                "    whole.hand, whole.policy = spaces[0].hand, spaces[0].policy\n",
            ),
        ),
    ),
    Bug(
        "snapshot-without-limits",
        "A state that is restored from a snapshot has its budget, but no limits and no slice.",
        _DETERMINISM,
        "A replica of a namespace with a limit starts from a snapshot, or receives one.",
        (
            Edit(
                "holdfast_node.cache.encoding.snapshot",
                "        space.set_policy(policy_of(head.policy))\n",
                "        space.set_policy(Policy(*policy_of(head.policy)[:4]))\n",
            ),
        ),
    ),
    Bug(
        "limit-for-each-shard",
        "Every shard takes the whole limit of its namespace as its slice.",
        _LIMITS,
        "A namespace with a limit has several shards.",
        (
            Edit(
                "holdfast_node.cache.policy",
                "        granted = Size(*map(min, sizes, self.limit, strict=False))\n",
                "        granted = self.limit\n",
            ),
        ),
    ),
)
