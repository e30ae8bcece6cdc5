"""Planted bugs of linearizable reads: read rounds, and the follower's request that confirms its leader."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

READS = "docs/internals/replication.md#reads"
ROUNDS, BARRIERS = "holdfast_raft.consensus.reads.read_index", "holdfast_raft.consensus.reads.barriers"
REPLICAS = "holdfast_raft.node.replicas"
SHARD_READS = "holdfast_node.shard.reads"

AT_ONCE = "            return engine.commit_index\n"
"""The leader takes a follower's request as its confirmation."""
LATE_REQUEST = "A follower's request is delayed until another node leads."
UNAWARE = "A leader is read that has not learned of its successor, and still reaches its followers."
MINORITY = "The leader and one follower of five replicas are cut off from the others, and are read."
SLOW_HEIR = "A new leader has not learned of the last commit, and its first entry takes long."
BEHIND = "A follower gets the index, but the entries up to it are late."

ROUND_BUGS = (
    Bug(
        "read-without-barrier",
        "A leader answers linearizable reads from its own commit index, without asking a quorum.",
        f"{READS}, D18",
        "A leader that is cut off or paused serves reads while another leader commits writes.",
        (Edit(ROUNDS, "elif member.others:", "elif False:"),),
    ),
    Bug(
        "nonce-reused",
        "All read rounds of a process have the same nonce, so the answer to an earlier round counts for a"
        " later one.",
        READS,
        "A peer's answer is delayed, the peer follows another leader, and then the answer reaches a waiting"
        " round.",
        (Edit(ROUNDS, "self._nonce += 1", "self._nonce += 0"),),
    ),
    Bug(
        "read-joins-running-round",
        "A read that arrives during a round joins it, and uses the commit index from its start.",
        READS,
        "A follower is read just after a write that its running round does not cover.",
        (Edit(ROUNDS, "member.waiting.append(", "(member.in_flight or member.waiting).append("),),
    ),
    Bug(
        "confirmation-of-any-round",
        "A leader takes a confirmation without comparing its nonce.",
        READS,
        "A confirmation is delayed until another node leads. A later read waits at the old leader.",
        (
            Edit(
                ROUNDS,
                "nonce >= member.since:\n                self._confirmed(",
                "nonce >= 0:\n                self._confirmed(",
            ),
        ),
    ),
    Bug(
        "index-of-any-round",
        "A follower takes an index without comparing its nonce.",
        READS,
        "The leader's reply is delayed until its read has ended, a write is applied, and another read waits.",
        (Edit(ROUNDS, "nonce >= member.since:\n                if ", "nonce >= 0:\n                if "),),
    ),
    Bug(
        "round-of-any-term",
        "A peer confirms a leader whatever their terms are.",
        READS,
        UNAWARE,
        (Edit(REPLICAS, " or group.engine.term != term", " or term < 0"),),
    ),
    Bug(
        "one-group-confirms-all",
        "A reply that confirms one group counts for all groups of its round.",
        READS,
        f"{UNAWARE} Its node still leads another group of the round.",
        (Edit(ROUNDS, " in reply.confirmed:", " in list(self._active) if reply.confirmed else ():"),),
    ),
    Bug(
        "one-peer-enough-of-five",
        "One peer confirms a leader also in a group of five.",
        READS,
        MINORITY,
        (Edit(ROUNDS, "(len(self.others) + 1) // 2", "min(1, len(self.others))"),),
    ),
    Bug(
        "peer-counts-twice",
        "A peer that answers the repetition of a round counts again.",
        READS,
        MINORITY,
        (Edit(ROUNDS, "if number not in member.voters:", "if True:"),),
    ),
    Bug(
        "round-before-own-entry",
        "A new leader starts rounds before it has applied an entry of its own term.",
        READS,
        SLOW_HEIR,
        (
            Edit(ROUNDS, "group.is_leader and group.engine.is_leader", "True and group.engine.is_leader"),
            Edit(ROUNDS, "group.is_leader and engine.is_leader", "True and engine.is_leader"),
        ),
    ),
    Bug(
        "index-before-own-entry",
        "A new leader tells a follower its commit index before it has applied an entry of its own term.",
        READS,
        SLOW_HEIR,
        (Edit(BARRIERS, "group.is_leader and term ==", "engine.is_leader and term =="),),
    ),
    Bug(
        "round-of-applied-index",
        "A round notes the leader's applied index, and not all that is committed.",
        READS,
        "A leader tells its followers of a commit at once, and is frozen before it has applied it.",
        (Edit(ROUNDS, "member.index = engine.commit_index", "member.index = engine.applied_index"),),
    ),
    Bug(
        "read-before-apply",
        "A read does not wait until the index of its round is applied.",
        READS,
        BEHIND,
        (
            Edit(
                SHARD_READS,
                "self._group.applied_index < index",
                "(False and self._group.applied_index < index)",
            ),
        ),
    ),
    Bug(
        "index-commits-unmatched",
        "A follower that is told an index commits its log up to there, matched with that leader's or not.",
        READS,
        "A former leader returns with entries of its own, and is read before they are replaced.",
        (
            Edit(
                ROUNDS,
                "member.group.advance()",
                "member.group.engine.know_committed(index); member.group.advance()",
            ),
        ),
    ),
    Bug(
        "impatient-follower-serves",
        "A follower that cannot prove a read in time serves it, instead of naming the leader.",
        READS,
        "A follower hears its leader late, while writes are acknowledged.",
        (Edit(SHARD_READS, "self.refuse(read, not_leader(", "self._ready(read) and (not_leader("),),
    ),
    Bug(
        "request-of-any-term",
        "A follower's request confirms the leader whatever their terms are. A follower asks the first other"
        " member, for it would never ask a leader of an earlier term.",
        READS,
        "A follower of the next leader asks one that has not learned of its successor.",
        (
            Edit(BARRIERS, " and term == engine.term", " and term >= 0"),
            Edit(
                ROUNDS,
                "number = group.leader",
                "number = group.leader if group.leader in (None, self._me) else member.others[0]",
            ),
        ),
    ),
    Bug(
        "request-feeds-rounds",
        "A follower's request counts as its answer to the round that is under way.",
        READS,
        f"{LATE_REQUEST} A read waits at the old leader.",
        (
            Edit(
                BARRIERS,
                AT_ONCE,
                f"            self._rounds._end_attempt(self.member, self.member.index)\n{AT_ONCE}",
            ),
        ),
    ),
    Bug(
        "request-feeds-age",
        "A follower's request sets `confirmed_at`, from which the age of the leader's state counts.",
        READS,
        LATE_REQUEST,
        (
            Edit(
                BARRIERS,
                AT_ONCE,
                f"            group.round_confirmed(self._node.clock.monotonic())\n{AT_ONCE}",
            ),
        ),
    ),
    Bug(
        "request-enough-of-five",
        "A follower's request confirms the leader also in a group of five.",
        READS,
        MINORITY,
        (Edit(BARRIERS, " and self._is_pair_enough:", ":  # in any group"),),
    ),
)
