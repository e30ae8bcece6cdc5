"""Planted bugs of reads: tokens and ages. round_bugs.py has those of linearizable reads."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

READ_BUGS = (
    Bug(
        "bounded-age-from-arrival",
        "A follower measures the age of its state from the arrival of a heartbeat, instead of from its own"
        " timestamp that the leader echoes.",
        "docs/internals/replication.md#reads",
        "A heartbeat waits in a queue, or in the socket of a paused node, while writes are acknowledged.",
        (
            Edit(
                "holdfast_raft.consensus.message_handler",
                "Contact(echoed_at, beat.quorum_age_ms / 1000, beat.commit_index)",
                "Contact(self._node.clock.monotonic(), beat.quorum_age_ms / 1000, beat.commit_index)",
            ),
        ),
    ),
    Bug(
        "sleeping-follower-ageless",
        "The state of a sleeping follower does not grow older between heartbeats.",
        "docs/internals/replication.md#sleeping-groups",
        "A sleeping follower is cut off, and writes are acknowledged before it wakes.",
        (
            Edit(
                "holdfast_raft.node.sleep",
                "now - self._echoed_at + self._quorum_age(number)",
                "0.0 + self._quorum_age(number)",
            ),
        ),
    ),
    Bug(
        "sleeping-leader-unanswered",
        "A sleeping leader counts its heartbeats as answered when it sends them.",
        "docs/internals/replication.md#sleeping-groups",
        "A sleeping leader is cut off, and its successor acknowledges a write.",
        (
            Edit(
                "holdfast_raft.node.sleep",
                "        self._columns = self._columns or",
                "        for peer in self.replies.followers:\n"
                "            self.handle_reply(peer, self.groups, now, now)\n"
                "        self._columns = self._columns or",
            ),
        ),
    ),
    Bug(
        "session-token-ignored",
        "A follower serves session reads without checking their token.",
        "docs/internals/replication.md#reads",
        "A session that has seen a write reads from a follower that has not applied it.",
        (
            Edit(
                "holdfast_node.shard.reads",
                "_ANY or read.token is None:",
                "_ANY or read.token is None or not group.is_leader:",
            ),
        ),
    ),
    Bug(
        "age-by-leaders-clock",
        "A follower compares the leader's timestamp in a heartbeat with its own monotonic clock.",
        "docs/internals/replication.md#reads",
        "No fault is needed: the monotonic clocks of two machines started at different times.",
        (
            Edit(
                "holdfast_raft.node.heartbeats",
                "        echoed_at = message.echo_ns / 1e9 if mine else None\n",
                "        echoed_at = message.sent_at_ns / 1e9 if mine else None\n",
            ),
        ),
    ),
    Bug(
        "own-write-unseen",
        "A read is served before the writes that precede it in its frame.",
        "docs/internals/state-machine.md#exactly-once",
        "No fault is needed: a frame writes a key and then reads it.",
        (Edit("holdfast_node.shard.reads", "not read.after.settled", "(False and not read.after.settled)"),),
    ),
)
