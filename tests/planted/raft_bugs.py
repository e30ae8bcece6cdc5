"""Planted bugs of consensus: appends, commits, votes, replicas, snapshots on their way."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

RAFT_BUGS = (
    Bug(
        "d1",
        "A follower truncates its log after an append whose entries it already has, and confirms up to the"
        " end of that append. The leader also repeats appends that are in flight (D2, harmless by itself),"
        " one entry per append.",
        "D1",
        # Two rules are broken, because the first one alone has no effect: the leader never repeats appends in
        # flight, and streams keep their order, so no append repeats an older one.
        "An append is repeated after a later one was confirmed. Then the follower is lost, or its log is"
        " compared with others.",
        (
            Edit(
                "holdfast_raft.consensus.guard",
                "    if new_from == len(entries):\n",
                "    if new_from == len(entries) and prev_index + new_from < commit_index:\n",
            ),
            Edit(
                "holdfast_raft.consensus.guard",
                "        return match_index, max(next_index, match_index + 1)\n",
                "        return match_index, match_index + 1\n",
            ),
            Edit(
                "holdfast_raft.consensus.log",
                "APPEND_ENTRIES_MAX = 256\n",
                "APPEND_ENTRIES_MAX = 1\n",
            ),
        ),
    ),
    Bug(
        "d2",
        "A successful reply confirms everything that is in flight, not only what the reply covers. (A"
        " confirmed or next index that decreases is only inefficient here, because the leader then counts"
        " too little.)",
        "D2",
        "The leader ends or is cut off while appends that it has counted are still on their way.",
        (
            Edit(
                "holdfast_raft.consensus.guard",
                "        match_index = max(match_index, reply.index)\n",
                "        match_index = max(match_index, reply.index, next_index - 1)\n",
            ),
        ),
    ),
    Bug(
        "d3",
        "A follower commits up to the leader's commit index although this leader has not verified the end"
        " of its log. This happens with heartbeats, and with appends that the follower rejects.",
        "D3",
        # Two edits, because the first one alone needs a heartbeat in the few ms before the entries are
        # replaced.
        "A leader that was cut off with entries of its own returns and receives messages of the new leader.",
        (
            Edit(
                "holdfast_raft.consensus.engine",
                "        self.become_follower(leader, term)\n        result = check_append(",
                "        self.become_follower(leader, term)\n"
                "        self.advance_commit(append.commit_index)\n"
                "        result = check_append(",
            ),
            Edit(
                "holdfast_raft.consensus.engine",
                "follower_commit(self.commit_index, leader_commit, self.verified_index)",
                "follower_commit(self.commit_index, leader_commit, self.journal.last_index)",
            ),
        ),
    ),
    Bug(
        "d5",
        "Replies from an earlier term, both votes and confirmations, count in the current term.",
        "D5",
        # Rare: an old confirmation does harm only if its entries were truncated since. That takes three
        # terms, the first and third with the same leader, one delayed connection, and two nodes that are
        # behind.
        "A delayed link delivers a vote or a confirmation when its receiver is a candidate or leader again,"
        " and the state that it refers to has been replaced.",
        (
            Edit(
                "holdfast_raft.consensus.message_handler",
                "                group.send(sender, TermNotice(), group.journal.hard_state_lsn)\n",
                "                group.send(sender, TermNotice(), group.journal.hard_state_lsn)\n"
                "            else:\n"
                "                self._handle_reply(sender, group.term, body)\n",
            ),
        ),
    ),
    Bug(
        "d6",
        "A received snapshot is refused only if it is older than the replica's own latest snapshot, not if"
        " it is below the commit index. So an older one rolls back the state and the indexes. The leader"
        " also sends its snapshot to every follower that is behind it, even if it still has the entries"
        " (harmless by itself).",
        "D6",
        # Without the second change only followers without any later entry receive a snapshot, unless a new
        # leader with a longer log takes over during the sync of the file.
        "A follower's confirmations are lost with a connection, or wait for its disk, while the leader"
        " takes a snapshot.",
        (
            Edit(
                "holdfast_raft.consensus.replication",
                "            if progress.next <= journal.base_index:\n                self._start_snapshot",
                "            if progress.next <= self._snapshots.position.index:\n"
                "                self._start_snapshot",
            ),
            Edit(
                "holdfast_raft.consensus.replication",
                "snapshot_is_obsolete(group.journal, group.commit_index, chunk.index, chunk.snapshot_term)",
                "chunk.index < self._snapshots.position.index",
            ),
            Edit(
                "holdfast_raft.consensus.replication",
                "snapshot_is_obsolete(group.journal, group.commit_index, last.index, last.snapshot_term)",
                "last.index < self._snapshots.position.index",
            ),
            # Otherwise the engine's assertion would only stop the replica.
            Edit(
                "holdfast_raft.consensus.engine",
                "assert index > self.commit_index, ",
                "assert index >= self.journal.base_index, ",
            ),
        ),
    ),
    Bug(
        "d13",
        "Installing a snapshot sets the applied index but not the commit index, until the leader sends its"
        " next commit index. This breaks no promise, only the invariant applied <= commit.",
        "D13",
        "A follower that was away receives a snapshot.",
        (
            Edit(
                "holdfast_raft.consensus.engine",
                "        self.applied_index = self.commit_index = index\n",
                "        self.applied_index = index  # and no more\n",
            ),
        ),
    ),
    Bug(
        "d14",
        "A rejected append always returns the end of the follower's log. If that is not before the append,"
        " the leader does not go back, and a follower with a divergent log never catches up.",
        "D14",
        "A leader that was cut off with entries of its own returns, and no snapshot replaces its log.",
        (
            Edit(
                "holdfast_raft.consensus.guard",
                "        index -= 1\n    return Mismatch(index)\n",
                "        index -= 1\n    return Mismatch(log.last_index)\n",
            ),
        ),
    ),
    Bug(
        "ack-before-sync",
        "A follower confirms entries before their records are durable.",
        "docs/internals/replication.md#commit-and-durability, D11",
        "A follower loses power during the sync of these records.",
        (
            Edit(
                "holdfast_raft.consensus.message_handler",
                "        group.send(sender, reply, group.journal.appended_lsn if reply.matched else 0)\n",
                "        group.send(sender, reply)\n",
            ),
        ),
    ),
    Bug(
        "row-ack-before-sync",
        "A follower confirms rows of entries before their records are durable.",
        "docs/internals/replication.md#the-steady-state",
        "A follower loses power during the sync of these records.",
        (
            Edit(
                "holdfast_raft.node.entry_rows",
                "AppendsReply(confirmed), self._wal.appended_lsn)",
                "AppendsReply(confirmed), 0)",
            ),
        ),
    ),
    Bug(
        "row-commit-beyond-log",
        "A follower takes the commit index of a row as it is, also if it lacks some of these entries.",
        "docs/internals/replication.md#the-steady-state",
        "A follower that is behind gets the entries in several rows.",
        (
            Edit(
                "holdfast_raft.consensus.engine",
                "leader_commit if leader_commit < index else index",
                "leader_commit  # however far",
            ),
        ),
    ),
    Bug(
        "row-of-earlier-term",
        "A leader sends entries of earlier terms in a row, which gives them its own term.",
        "docs/internals/replication.md#the-steady-state",
        "A follower is behind when the leader changes.",
        (Edit("holdfast_raft.consensus.replication", " or journal.terms[at] != term:", ":  # of any term"),),
    ),
    Bug(
        "row-reply-any-term",
        "A leader counts the confirmation of a row of an earlier term.",
        "docs/internals/replication.md#the-steady-state",
        "A delayed link delivers a confirmation when its receiver leads again.",
        (
            Edit(
                "holdfast_raft.consensus.message_handler",
                "term != leadership.term or sender",
                "term > leadership.term or sender",
            ),
            # Otherwise the new leader's probe would have to overtake the old confirmation.
            Edit(
                "holdfast_raft.consensus.message_handler",
                "if follower.phase is not _REPLICATE or",
                "if follower.phase is Phase.SNAPSHOT or",
            ),
        ),
    ),
    Bug(
        "notice-of-last-index",
        "A commit notice carries the end of the leader's log instead of its commit index.",
        "docs/internals/replication.md#the-steady-state",
        "A follower applies an entry that a later leader replaces.",
        (
            Edit(
                "holdfast_raft.consensus.replication",
                "self._group.id, engine.term, engine.commit_index)",
                "self._group.id, engine.term, engine.journal.last_index)",
            ),
        ),
    ),
    Bug(
        "leader-counts-unsynced",
        "For a commit the leader counts its own last entry, even if that is not durable yet.",
        "docs/internals/replication.md#commit-and-durability, D11",
        "The leader's disk is slower than a follower's, and the leader loses power.",
        (
            Edit(
                "holdfast_raft.consensus.group",
                "index = leadership.committed_index(self.journal.durable_index)",
                "index = leadership.committed_index(self.journal.last_index)",
            ),
        ),
    ),
    Bug(
        "durable-by-index",
        "Durability is tracked only by index: a truncation keeps the durable index, so the confirmation of"
        " a replaced entry does not wait for its new record.",
        "docs/internals/replication.md#commit-and-durability",
        # Two edits, because the leader's own count is safe: a candidacy waits for its own sync.
        "The divergent end of a follower's log is replaced, and the follower loses power before the new"
        " entries are synced.",
        (
            Edit(
                "holdfast_raft.consensus.log",
                "        del self.commands[entryFrom:], self.terms[entryFrom:]\n"
                "        while self._unsynced and self._unsynced[-1][1] >= index:\n"
                "            self._unsynced.pop()\n"
                "        self.durable_index = min(self.durable_index, index - 1)\n"
                "\n",
                "        del self.commands[entryFrom:], self.terms[entryFrom:]\n\n",
            ),
            Edit(
                "holdfast_raft.consensus.message_handler",
                "        group.send(sender, reply, group.journal.appended_lsn if reply.matched else 0)\n",
                "        waits = reply.matched and reply.index > group.journal.durable_index\n"
                "        group.send(sender, reply, group.journal.appended_lsn if waits else 0)\n",
            ),
        ),
    ),
    Bug(
        "vote-before-sync",
        "A vote is sent before its term and candidate are durable.",
        "docs/internals/replication.md#commit-and-durability, D11",
        "A voter loses power during that sync, and votes again in the same term after its restart.",
        (
            Edit(
                "holdfast_raft.consensus.candidacy",
                "self._group.send(sender, VoteReply(granted=True), self._engine.journal.hard_state_lsn)",
                "self._group.send(sender, VoteReply(granted=True), 0)",
            ),
        ),
    ),
    Bug(
        "vote-not-persisted",
        "Term and vote are kept in memory and never written to the WAL.",
        "docs/internals/replication.md#commit-and-durability, D27",
        "A voter is killed, and votes again in a term in which it has already voted.",
        (
            Edit(
                "holdfast_raft.consensus.log",
                "        self._vote = votedForNodeId\n"
                "        self.hard_state_lsn = self._wal.set_hard_state(self._group, term, votedForNodeId)\n"
                "\n",
                "        self._vote = votedForNodeId\n\n",
            ),
        ),
    ),
    Bug(
        "empty-replica-votes",
        "A node without a replica of a group votes in its elections.",
        "docs/internals/replication.md#replicas-and-connections",
        "A node loses its disk and restarts. Its vote elects a leader that lacks acknowledged entries.",
        (
            Edit(
                "holdfast_raft.node.driver",
                "    PeerMessage,\n",
                "    PeerMessage,\n    PreVote,\n    PreVoteReply,\n    Vote,\n    VoteReply,\n",
            ),
            Edit(
                "holdfast_raft.node.driver",
                "            group.receive(peer, message)\n",
                "            group.receive(peer, message)\n"
                "        elif isinstance(message.body, PreVote):\n"
                "            granted = PreVoteReply(message.body.next_term, granted=True)\n"
                "            self.post(peer, RaftMessage(message.group, message.term, granted), 0)\n"
                "        elif isinstance(message.body, Vote):\n"
                "            vote = VoteReply(granted=True)\n"
                "            self.post(peer, RaftMessage(message.group, message.term, vote), 0)\n",
            ),
        ),
    ),
)
