"""The consensus core: PySyncObj 0.3.17, behind a guard. No other file knows PySyncObj.

From PySyncObj we use only the term and vote state, the message handling of followers and candidates, and the
step of becoming leader. Time, disk, network, snapshots, membership and the application are ours: the core's
timers never fire, an adapter in place of its transport collects its answers, its journal writes our WAL, and
every part that is not used raises.

Python spells the core's private `__x` as `_SyncObj__x`; a subclass that defines that name replaces it.
Because this reaches into private parts, the file is pinned by hash: import fails with any other syncobj.py,
since every correction here was audited against exactly this text (docs/internals/decisions.md).

Corrects, with guard.py: D1-D3, D5-D8, D12-D16, D20-D25, D30. Each has its test in
tests/unit/holdfast_raft/consensus/test_engine_deviations.py.
"""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any, NoReturn, cast

import pysyncobj.syncobj as pysyncobj_module
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport as CoreTransport

from holdfast_raft.consensus.guard import Ballot, Broken, Extend, Mismatch, check_append, follower_commit
from holdfast_raft.consensus.log import Entry, Journal
from holdfast_raft.status import Role
from holdfast_raft.transport.messages import Append, AppendReply, Vote

AUDITED_SHA256 = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"
REGULAR = b"\0"
"""First byte of a proposed entry (PySyncObj's command type REGULAR)."""

_ROLES = {0: Role.FOLLOWER, 1: Role.CANDIDATE, 2: Role.LEADER}


class UnauditedCoreError(ImportError):
    """The installed PySyncObj differs from the version that Holdfast was audited against."""


def check_core(source: Path) -> None:
    """Raises UnauditedCoreError unless `source` is the audited syncobj.py, byte for byte."""
    digest = hashlib.sha256(source.read_bytes()).hexdigest()
    if digest != AUDITED_SHA256:
        raise UnauditedCoreError(
            f"{source} has sha256 {digest}. Holdfast works only with pysyncobj 0.3.17, whose file has sha256"
            f" {AUDITED_SHA256}. Install it: pip install pysyncobj==0.3.17"
        )


check_core(Path(pysyncobj_module.__file__))


class _NoPoller:
    """Replaces the core's poller, which opens an epoll descriptor for each group and polls it."""

    def subscribe(self, *_: object) -> None: ...
    def unsubscribe(self, *_: object) -> None: ...
    def poll(self, *_: object) -> None: ...


# These globals of the PySyncObj module are patched because it has no parameter for either.
pysyncobj_module.createPoller = lambda _: _NoPoller()
pysyncobj_module.createJournal = lambda journal: journal


class _Answers(CoreTransport):  # type: ignore[misc]  # PySyncObj is not typed
    """Replaces the core's transport, and records to which node the core grants a vote."""

    ready = True

    def __init__(self) -> None:
        super().__init__(None, None, [])
        self.granted_to: int | None = None

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        if message["type"] != "response_vote":
            raise AssertionError(f"the core sent an unexpected {message['type']!r}")
        self.granted_to = node.id
        return True

    def tryGetReady(self) -> None: ...  # noqa: N802 - PySyncObj's name
    def addNode(self, node: Node) -> None: ...  # noqa: N802
    def dropNode(self, node: Node) -> None: ...  # noqa: N802
    def destroy(self) -> None: ...


class _Core(SyncObj):  # type: ignore[misc]  # PySyncObj is not typed
    """A subclass of PySyncObj's `SyncObj` that disables the parts which Holdfast implements itself."""

    def _SyncObj__generateRaftTimeout(self) -> float:  # noqa: N802
        return float("inf")  # D17: election.py starts elections

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        """Does nothing, because a new leader sends entries in the group's next turn (D2, D23, D24)."""

    def _SyncObj__sendNextNodeIdx(self, *_: object, **__: object) -> None:  # noqa: N802
        """Does nothing, because the engine replies itself, with the term and durable position (D5, D11)."""

    def _SyncObj__parseChangeClusterRequest(self, _: bytes) -> None:  # noqa: N802
        """Does nothing, because membership is fixed and no command may be unpickled (D9, D10, D20)."""

    def _unused(self, *_: object, **__: object) -> NoReturn:
        raise AssertionError("this part of PySyncObj is not used")

    _onTick = _unused  # noqa: N815
    _applyCommand = _unused  # noqa: N815
    _checkCommandsToApply = _unused  # noqa: N815
    _SyncObj__applyLogEntries = _unused
    _SyncObj__doApplyCommand = _unused
    _SyncObj__loadDumpFile = _unused
    _SyncObj__tryLogCompaction = _unused
    _SyncObj__changeCluster = _unused
    _SyncObj__doChangeCluster = _unused


_CONF = {
    "autoTick": False,
    "appendEntriesUseBatch": True,  # otherwise it opens a pipe for each group
    "commandsWaitLeader": False,
    "dynamicMembershipChange": False,
    "fullDumpFile": None,
    "useFork": False,
}


class Engine:
    """One replica's consensus state. It handles messages synchronously and updates the journal.

    Attributes:
        term, leader, is_leader: Copies of the core's state, because they are read for every message.
        commit_index, applied_index: These are kept here, because the core needs neither.

    Invariants:
    - applied_index <= commit_index <= journal.last_index, and the first two never decrease.
    - Up to `verified_index` this log is known to match the current leader's.
    """

    def __init__(
        self, me: int, members: tuple[int, ...], journal: Journal, applied_index: int | None = None
    ) -> None:
        """Creates the engine as a follower that knows no leader.

        `applied_index` is the last index that the state machine has applied, and defaults to the journal's
        base (D13). A replica that was a copy until now has applied more.
        """
        self._me = me
        self._members = frozenset(members)
        self.journal = journal
        self._nodes = {node: Node(node) for node in members}
        self._answers = _Answers()
        self._core = _Core(
            self._nodes[me],
            [node for member, node in self._nodes.items() if member != me],
            SyncObjConf(journalFile=journal, **_CONF),
            nodeClass=Node,
            transport=self._answers,
        )
        applied_index = journal.base_index if applied_index is None else applied_index
        assert journal.base_index <= applied_index <= journal.last_index, "the machine's state is in the log"
        self.applied_index = self.commit_index = applied_index
        self._copy_state()
        self._ballot = Ballot(0, self._members)
        self.verified_index = 0

    def _get(self, name: str) -> Any:
        return self._core.__dict__["_SyncObj__" + name]

    def _set(self, name: str, value: object) -> None:
        self._core.__dict__["_SyncObj__" + name] = value

    # ---- state -----------------------------------------------------------------------------------

    def _copy_state(self) -> None:
        """Refreshes the copies of the core's state. Call this after each call into the core."""
        leader = self._get("raftLeader")
        self.term: int = self._get("raftCurrentTerm")
        self.leader: int | None = None if leader is None else leader.id
        self.is_leader = self.role is Role.LEADER

    @property
    def role(self) -> Role:
        return _ROLES[self._get("raftState")]

    @property
    def noop_index(self) -> int:
        """Index of the first entry of this leadership. Valid only while leading."""
        return cast("int", self._get("noopIDx"))

    # ---- elections -------------------------------------------------------------------------------

    def campaign(self) -> None:
        """Becomes a candidate in the next term. The caller sends the vote requests after the WAL's sync."""
        next_term = self.term + 1
        self._set("raftLeader", None)
        self._core._SyncObj__setState(1)
        self._core._SyncObj__setCurrentTerm(next_term, self._me)
        self._set("votesCount", 1)
        self._ballot = Ballot(next_term, self._members)
        self._ballot.grant(next_term, self._me)
        if self._ballot.has_majority():
            self._core._SyncObj__onBecomeLeader()
        self._copy_state()

    def lead_first_term(self) -> None:
        """Leads the term in which this replica was created: each member's creation record is a vote for it.

        Only the process that created the replica may call this, once, when the record is durable. After a
        restart the replica may have sent entries in this term and lost them: a second leadership could then
        write another log for the same term.
        """
        first_term = self.term
        assert self.journal.getVotedForNodeId() == self._me, "it voted for itself"
        self._ballot = Ballot(first_term, self._members)
        self._core._SyncObj__onBecomeLeader()
        self._copy_state()

    def handle_vote_request(self, candidate: int, term: int, vote: Vote) -> bool:
        """Decides on a vote request of the current term or a later one. Returns whether the vote is granted.

        The grant may leave only once the journal's hard state is durable.
        """
        if term == self.term and self.journal.getVotedForNodeId() == candidate and not self.is_leader:
            return True  # D17: the candidate asks again because the reply was lost
        self._answers.granted_to = None
        self._deliver(
            candidate,
            {
                "type": "request_vote",
                "term": term,
                "last_log_index": vote.last_index,
                "last_log_term": vote.last_term,
            },
        )
        return self._answers.granted_to == candidate

    def handle_vote(self, voter: int, term: int) -> None:
        """Counts a granted vote, one for each voter of this term (D8)."""
        if self.role is Role.CANDIDATE and term == self.term and self._ballot.grant(term, voter):
            self._deliver(voter, {"type": "response_vote", "term": term})

    def step_down(self, term: int) -> None:
        """Becomes a follower without a leader, in `term` if that is higher."""
        if term > self.term:
            self._core._SyncObj__setCurrentTerm(term, None)
        self._set("raftLeader", None)
        self._core._SyncObj__setState(0)
        self._copy_state()

    def become_follower(self, leader: int, term: int) -> None:
        """Follows the leader of `term`, which is the current term or a later one."""
        if term == self.term and self.leader == leader and not self.is_leader:
            return
        self.verified_index = 0
        # Only term and leader: no entries, no prevLogIdx, no higher commit index (D3).
        self._deliver(
            leader,
            {"type": "append_entries", "term": term, "commit_index": self.commit_index, "serialized": None},
        )

    # ---- the log ---------------------------------------------------------------------------------

    def handle_append(self, leader: int, term: int, append: Append) -> AppendReply | Broken:
        """Handles a leader's entries of the current term or a later one, and returns the reply.

        A positive reply may leave only once `journal.appended_lsn` is durable (D11).
        """
        self.become_follower(leader, term)
        result = check_append(self.journal, self.commit_index, term, append)
        if isinstance(result, Broken):
            return result
        if isinstance(result, Mismatch):
            return AppendReply(matched=False, index=result.resume_after)
        if isinstance(result, Extend):
            self._extend(leader, term, append.commit_index, result)
            matched = result.prev_index + len(result.entries)
        else:
            matched = result.index
        self.verified_index = max(self.verified_index, matched)
        self.advance_commit(append.commit_index)
        return AppendReply(matched=True, index=matched)

    def append_next(
        self, leader: int, term: int, index: int, prev_term: int, leader_commit: int, commands: list[bytes]
    ) -> bool:
        """Appends entries of the known leader's term that directly follow the last local entry.

        This is a fast path for `handle_append`. It returns False, without any effect, for any other append.
        After True, the reply confirms the last entry.
        """
        journal = self.journal
        if index != journal.last_index or prev_term != journal.last_term:
            return False
        if term != self.term or leader != self.leader:
            return False
        for command in commands:
            index += 1
            journal.add(command, index, term)
        self.verified_index = index
        if leader_commit > self.commit_index:
            self.commit_index = leader_commit if leader_commit < index else index  # noqa: FURB136 - no call
        return True

    def _extend(self, leader: int, term: int, leader_commit: int, result: Extend) -> None:
        entries: list[Entry] = [
            (data, result.prev_index + 1 + position, entry_term)
            for position, (entry_term, data) in enumerate(result.entries)
        ]
        self._deliver(
            leader,
            {
                "type": "append_entries",
                "term": term,
                "commit_index": leader_commit,
                "entries": entries,
                "prevLogIdx": result.prev_index,
                "prevLogTerm": result.prev_term,
            },
        )

    def advance_commit(self, leader_commit: int) -> None:
        """Advances a follower's commit index to the leader's, as far as the log is verified."""
        self.commit_index = follower_commit(self.commit_index, leader_commit, self.verified_index)

    def know_committed(self, index: int) -> None:
        """Marks the log as committed up to `index` or its end, when that is known without a leader."""
        self.commit_index = max(self.commit_index, min(index, self.journal.last_index))

    def append(self, data: bytes) -> int:
        """Appends an entry to the leader's log and returns its index."""
        index = self.journal.last_index + 1
        self.journal.add(REGULAR + data, index, self.term)
        return index

    def commit(self, index: int) -> bool:
        """Commits `index`, which a majority has made durable. Returns whether the commit index rose.

        Only an entry of the current term is committed by counting replicas (Raft 5.4.2).
        """
        if index <= self.commit_index or self.journal.term_at(index) != self.term:
            return False
        self.commit_index = index
        return True

    def install(self, index: int, term: int) -> int:
        """Restarts the log after a durable, installed snapshot. Returns the BASE record's LSN."""
        assert index > self.commit_index, "an obsolete snapshot never reaches this (D6)"
        lsn = self.journal.start_after(index, term)
        self.applied_index = self.commit_index = index
        self.journal.forget_below(index)
        return lsn

    def _deliver(self, sender: int, message: dict[str, Any]) -> None:
        self._core._SyncObj__onMessageReceived(self._nodes[sender], message)
        self._copy_state()

    def close(self) -> None:
        """Destroys the underlying PySyncObj instance."""
        self._core.destroy()
