"""Bugs that end a key before its time, or let a read find it afterwards."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

_SOURCE = "docs/internals/state-machine.md#time"
TIME_BUGS = (
    Bug(
        "early-after-pause",
        "As in 0.3.0, a replica's clock continues from the first entry of a term, and steps to the voters'"
        " time only if it is new or more than a second behind.",
        _SOURCE,
        "A replica applies an entry late and then leads. It writes a key, and a later leader steps forward.",
        (
            Edit(
                "holdfast_node.shard.group_clock",
                "self._slow_ms = term, 0.0\n",
                "self._slow_ms, self._offset_ms = term, 0.0, stamp_ms - 1000 * now\n",
            ),
            Edit(
                "holdfast_node.shard.group_clock",
                "max(before, passed)",
                "passed if passed - before > 1000 else before",
            ),
        ),
    ),
    Bug(
        "early-after-late-replies",
        "The clock in a peer's reply counts as if the reply had taken no time.",
        _SOURCE,
        "A leader writes a key while replies are slow. Then they are quick again, or another node leads.",
        (
            Edit(
                "holdfast_raft.node.wall_clocks",
                "_likely_ms(known, own_ms)",
                "known.low_ms + 0",
            ),
        ),
    ),
    Bug(
        "early-after-guess",
        "A leader that has seen no majority of clocks agree looks at them only once a second.",
        _SOURCE,
        "A node with a slow clock restarts, and leads before it has heard all peers.",
        (
            Edit(
                "holdfast_node.shard.leader_tasks",
                "elif self.stamps.has_agreed:",
                "elif self.stamps is not None:",
            ),
        ),
    ),
    Bug(
        "late-while-expiry-waits",
        "A linearizable read does not wait for a stamp when the time of its key is over.",
        _SOURCE,
        "A majority confirms the leader, but the entry that expires the key waits for slow disks.",
        (Edit("holdfast_node.shard.reads", "if earliest_ms <= due_ms and", "if False and"),),
    ),
    Bug(
        "late-behind-other-keys",
        "A read returns a key until an entry has removed it, although a stamp has passed its deadline.",
        _SOURCE,
        "More keys expire together than one entry removes.",
        (Edit("holdfast_node.shard.reads", " if is_copy else state.stamp_ms\n", " if is_copy else 0\n"),),
    ),
    Bug(
        "late-after-merge",
        "A merge takes the time between the seals of its sources for a difference of their clocks.",
        _SOURCE,
        "The source that is sealed first has a key with a time to live.",
        (
            Edit(
                "holdfast_node.cache.handover",
                "    if all(space.level >= REAL_TIME_LEVEL for space in spaces):\n",
                "    if False:\n",
            ),
        ),
    ),
)
