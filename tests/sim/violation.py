"""The rules that a schedule can break."""

from __future__ import annotations


class Violation(AssertionError):
    """A rule is broken. `invariant` is its name."""

    def __init__(self, invariant: str, message: str) -> None:
        super().__init__(f"{invariant}: {message}")
        self.invariant = invariant


# In each term a group has one leader, which has a majority of the votes. A node votes once in a term, also
# over restarts.
ONE_LEADER = "one leader per term"
ELECTED = "a leader has a majority of votes"
ONE_VOTE = "one vote per term"
KEPT_VOTE = "votes survive restarts"
# No two rounds of read confirmations have the same id.
ONE_NONCE = "confirmation rounds have unique ids"
# The same (index, term) has the same entry and the same previous entry in every log.
LOG_MATCHING = "log matching"
# A reply counts only in the term in which it was sent.
OLD_REPLY = "replies count only in their term"
# The entries that a leader counts as matching are in the follower's log.
TRUE_MATCH = "matching entries are in the follower's log"
# All replicas apply the same entry at an index, for ever.
ONE_COMMAND = "one entry per index"
COMMIT_ORDER = "commit and applied indexes only grow"
# When a write is acknowledged, a majority of the disks has its entry in synced bytes.
DURABLE = "acknowledged writes are durable on a majority"
STARTS = "a node starts after any crash or power loss"
LEADER_COMPLETE = "every leader has all applied entries"
# At the same index, all replicas have the state, results and digest of the simple model.
SAME_STATE = "same index, same state"
ANSWERS = "answers match the log"
LINEARIZABLE = "linearizable reads"
# No replica has a lease when the leader of a later term is elected.
LEASE_ENDS = "a lease ends before the next election"
SESSION = "session reads"
BOUNDED = "bounded reads"
ANSWERED = "each request gets one answer in time"
SWALLOWED = "no exception is swallowed"
EXPIRED_LATE = "expired keys are removed"
EXACTLY_ONCE = "exactly once"
# By the time of the simulated world: see lifetimes.py.
TTL_EARLY = "no key expires early"
TTL_LATE = "no key outlives its time"
REPLICA_STOPPED = "no replica stops"
# Splits, merges and moves: a target starts only if it may, with the final state of its sources, which stay
# until then.
ONE_OWNER = "one owner per key"
HANDED_OVER = "a target starts with the final state of its sources"
SOURCES_KEPT = "sources stay until all targets are ready"
PLACEMENT_FOLLOWS = "placement follows the logs"
# Only the latest placement group, which is not sealed, decides.
ONE_PLACEMENT = "one placement group decides"
# Once a shard has learned that its namespace never evicts, none of its keys is evicted, in any later group.
KEYS_KEPT = "a namespace that never evicts loses no key"
# A split divides a slice, a merge adds slices up, and no order lets their sum pass the limit.
SLICES = "slices add up to at most the limit"
# Without faults, every shard gets the settings of its namespace, and evicts until it is within them.
WITHIN_BUDGET = "shards come within their budgets"
# After a page, and at the end, each row of a consumer is the last write of its key, unless it was refused.
ROWS = "each row equals the last write of its key"
ROW_ORDER = "no older row replaces a newer one"
# An expiry or eviction carries the key's value, if the consumer has not had it.
LAST_VALUE = "a value outlives its key until it is confirmed"
FILLS = "no cached value covers a write that is not stored"
WAITS = "a wait ends only when its write is stored"
MARKS = "a write tells of the removal or the restart before it"
READERS = "a key has one reader at a time"
DRAINED = "queues become empty"
SPIN = "no loop spins"
CONVERGENCE = "all replicas converge"
LIVENESS = "writes succeed after healing"


class CallerFails(RuntimeError):
    """Raised by a caller's callback, such as that of a cancelled future. Not a bug of the product."""
