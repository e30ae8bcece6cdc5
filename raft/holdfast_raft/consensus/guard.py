"""Message rules: which parts of a peer's message may reach the consensus core, and in which form.

Without these rules PySyncObj's core loses acknowledged writes. Each rule carries the number of the deviation
that it corrects (docs/internals/decisions.md). The functions are pure: they take facts and return a result,
which the engine carries out. Comments cite etcd-io/raft where its code has the same rule.

Elsewhere: when elections start (election.py), barrier rounds (reads/read_index.py).
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from holdfast_raft.transport.messages import Append, AppendReply


class LogView(Protocol):
    """The read-only interface to a Raft log that the checks of incoming messages need."""

    @property
    def base_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def last_term(self) -> int: ...
    def term_at(self, index: int) -> int | None: ...


class Extend(NamedTuple):
    """An append to pass to the core, trimmed so that its first entry is new here.

    Entries after prev_index conflict with it and are removed.
    """

    prev_index: int
    prev_term: int
    entries: tuple[tuple[int, bytes], ...]


class Present(NamedTuple):
    """An append with nothing new. The replica confirms up to `index` and keeps any later entries."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used


class Mismatch(NamedTuple):
    """An append that does not continue this log. The replica asks for entries after `resume_after`."""

    resume_after: int


class Broken(NamedTuple):
    """An append that contradicts a committed entry. The replica must stop."""

    why: str


AppendResult = Extend | Present | Mismatch | Broken


def check_append(log: LogView, commit_index: int, term: int, append: Append) -> AppendResult:
    """Checks whether a leader's append extends, repeats, mismatches or contradicts this log.

    Args:
        log: This replica's log.
        commit_index: The highest index known to be committed here, which is at least the applied index.
        term: The current term, which is also the message's term.
        append: The leader's message.
    """
    prev_index, prev_term, _, entries = append
    base = log.base_index
    if prev_index < base:
        # It starts in the compacted part, which is committed and so the same on every replica.
        if prev_index + len(entries) <= base:
            return Present(commit_index)
        entries = entries[base - prev_index :]
        prev_index, prev_term = base, log.term_at(base) or 0
    if log.term_at(prev_index) != prev_term:
        return _mismatch(log, commit_index, prev_index)
    new_from = _first_new(log, prev_index, entries)
    if new_from == len(entries):
        # D1: nothing is new. The core would truncate the log behind these entries, where acknowledged ones
        # may follow: this append can be an older message that was repeated (etcd log.go maybeAppend).
        return Present(prev_index + len(entries))
    first_new_index = prev_index + new_from + 1
    if first_new_index <= commit_index:
        return Broken(f"the leader of term {term} contradicts the committed entry {first_new_index}")
    if new_from:
        prev_index, prev_term = prev_index + new_from, entries[new_from - 1][0]
        entries = entries[new_from:]
    return Extend(prev_index, prev_term, entries)


def _first_new(log: LogView, prev_index: int, entries: tuple[tuple[int, bytes], ...]) -> int:
    """Returns the position of the first entry that is not in the log with the same term."""
    if prev_index == log.last_index:  # the common case: no entries after prev
        return 0
    for position, (entry_term, _) in enumerate(entries):
        if log.term_at(prev_index + 1 + position) != entry_term:
            return position
    return len(entries)


def _mismatch(log: LogView, commit_index: int, prev_index: int) -> Mismatch:
    """Returns where the leader should try next: always before `prev_index`, to guarantee progress.

    D14: the leader uses these hints only to lower `next`, so the replies to several pipelined messages cannot
    undo each other.
    """
    if prev_index > log.last_index:
        return Mismatch(log.last_index)
    # All entries of the conflicting term may differ, down to the committed ones
    # (etcd log.go findConflictByTerm).
    conflicting, index = log.term_at(prev_index), prev_index
    while index > commit_index and log.term_at(index) == conflicting:
        index -= 1
    return Mismatch(index)


def follower_commit(commit_index: int, leader_commit: int, verified_index: int) -> int:
    """Returns a follower's new commit index after a message from the leader.

    The index never decreases. It never rises beyond `verified_index`, up to which this log is known to match
    the leader's in this term (D3, D13).
    """
    return max(commit_index, min(leader_commit, verified_index))


def next_after_reply(match_index: int, next_index: int, reply: AppendReply) -> tuple[int, int]:
    """Returns a follower's (match, next) indexes after its reply.

    D2: match never decreases, next stays above it, and a success never moves next back over entries in flight
    (etcd tracker/progress.go MaybeUpdate, MaybeDecrTo).
    """
    if reply.matched:
        match_index = max(match_index, reply.index)
        return match_index, max(next_index, match_index + 1)
    return match_index, max(match_index + 1, min(next_index, reply.index + 1))


def committed_index(durable_indexes: list[int]) -> int:
    """Returns the highest index that is durable on a majority, given every member's durable index."""
    ordered = sorted(durable_indexes, reverse=True)
    return ordered[len(ordered) // 2]


def snapshot_is_obsolete(log: LogView, commit_index: int, index: int, term: int) -> bool:
    """Returns whether this replica already has everything in a snapshot.

    Installing such a snapshot would undo entries (D6).
    """
    return index <= commit_index or log.term_at(index) == term


class Ballot:
    """Counts the voters of one term, so that a repeated vote counts once (D8)."""

    __slots__ = ("_granted", "_members", "term")

    def __init__(self, term: int, members: frozenset[int]) -> None:
        self.term = term
        self._members = members
        self._granted: set[int] = set()

    def grant(self, term: int, voter: int) -> bool:
        """Records a vote. Returns whether it is new and counts."""
        if term != self.term or voter not in self._members or voter in self._granted:
            return False
        self._granted.add(voter)
        return True

    def has_majority(self) -> bool:
        return len(self._granted) > len(self._members) // 2
