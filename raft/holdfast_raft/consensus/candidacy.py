"""How a replica becomes leader, and how it answers other candidates: pre-votes, votes, campaigns.

`Election` decides when to start an election and whom to support. `Engine` keeps term and vote. A vote, and a
request for one, leaves only when the term and vote it depends on are durable.

A new group that continues another group's state needs no election: each creation record counts as a vote for
the first member, which leads as soon as its own record is durable.
"""

from __future__ import annotations

import logging

from holdfast_raft.consensus.context import GroupContext, GroupView
from holdfast_raft.consensus.election import Election
from holdfast_raft.status import Role
from holdfast_raft.transport.messages import PreVote, PreVoteReply, Vote, VoteReply

logger = logging.getLogger(__name__)

FIRST_LEADER_TIMEOUT = 2.0
"""Seconds that the other members of a new, empty group wait for the first member to lead it."""
SLOW_DISK_PASSES = 8
"""How many consecutive timeouts a replica on a slow disk skips, so that it leads only if no other can."""


class Candidacy:
    """Runs one replica's side of elections, as a candidate and as a voter.

    Attributes:
        is_to_lead: Whether this replica will lead the group's first term once its creation record is durable.
    """

    def __init__(self, group: GroupView, node: GroupContext) -> None:
        self.election = Election(frozenset(group.members), node.me, node.timing, node.rng)
        self.is_to_lead = False
        self._group = group
        self._engine = group.engine
        self._node = node
        self._me = node.me
        self._timing = node.timing
        self._clock = node.clock
        self._has_sent_pre_votes = False
        self._created_peers: dict[int, float] = {}  # peer -> when it reported its new replica

    # ---- the first leader ----------------------------------------------------------------------------

    def start(self) -> None:
        """Starts the election timer for the first time in this process."""
        self.election.start(self._clock.monotonic(), delay=self._first_timeout())

    def keep_earlier_promise(self) -> None:
        """Honours a lease promise that the previous process may have made before a restart."""
        if self._group.others() and self._engine.term > self._group.created.base_term:
            self._node.leases.promise((self._group.id,))

    def leads_without_delay(self) -> bool:
        """Returns whether this replica should ask for votes as soon as it can reach other members."""
        return self._first_timeout() == 0.0

    def _first_timeout(self) -> float | None:
        """Returns the seconds to wait before this process's first election, or None for a random time.

        The first member leads a new, empty group, which spreads the leaders over the nodes. The other members
        give it some time. A group of one has no other member to wait for.
        """
        group = self._group
        if len(group.members) == 1:
            return 0.0
        if self._engine.term > group.created.base_term:
            return None
        return 0.0 if group.members[0] == self._me else FIRST_LEADER_TIMEOUT

    def lead_first_term(self) -> None:
        """Makes this replica the leader of the group's first term, without an election.

        Call it once the creation record, which counts as every member's vote, is durable.
        """
        self.is_to_lead = False
        engine = self._engine
        if engine.term == self._group.created.first_term and engine.leader is None:
            engine.lead_first_term()

    def handle_new_replica(self, sender: int) -> None:
        """Handles a member's report that its replica has just been created.

        If this replica is the first member, or has asked for votes without success, it asks immediately. It
        does so at most once a heartbeat for each member, so repeated reports cause no burst of messages.
        """
        now = self._clock.monotonic()
        if self._engine.role is not Role.FOLLOWER or self._engine.leader is not None or self.is_to_lead:
            return
        if now < self._created_peers.get(sender, float("-inf")) + self._timing.heartbeat:
            return
        if self._group.members[0] == self._me or self._has_sent_pre_votes:
            self._created_peers[sender] = now
            self.request_pre_votes(now)

    # ---- as a candidate ------------------------------------------------------------------------------

    def time_out(self, now: float) -> None:
        """Handles an election timeout by requesting pre-votes or restarting the timer.

        While its term or vote is not durable, a replica's requests and answers have not left. If it began the
        next term then, no election would ever end on disks that are slower than the timeout.
        """
        self.election.timeouts += 1
        is_early = self.election.timeouts <= SLOW_DISK_PASSES
        lets_others = self._node.disk.is_slow and is_early and bool(self._group.others())
        if lets_others or not self._node.is_durable(self._engine.journal.hard_state_lsn):
            self.election.start(now)
        else:
            self.request_pre_votes(now)

    def request_pre_votes(self, now: float) -> None:
        """Asks the other members for pre-votes, or postpones that until a lease promise has expired."""
        if self._has_promised(now):
            self.election.wait_until(self._node.leases.promised_until(self._group.id))
            self._node.call_at(self.election.due_at, self._group.tick_now)
            return
        self._has_sent_pre_votes = True
        next_term = self._engine.term + 1
        if self.election.start_pre_vote(now, next_term):
            self.campaign(transfer=False)
            return
        journal = self._engine.journal
        request = PreVote(next_term, journal.last_index, journal.last_term)
        for peer in self._group.others():
            self._group.send(peer, request)

    def handle_pre_vote_reply(self, sender: int, term: int, reply: PreVoteReply) -> None:
        """Counts a pre-vote and campaigns on a majority. Steps down if a refusal has a later term."""
        if reply.granted:
            may_campaign = not (self._engine.is_leader or self._has_promised(self._clock.monotonic()))
            if may_campaign and self.election.record_pre_vote(sender, reply.next_term):
                self.campaign(transfer=False)
        elif term > self._engine.term:
            self._engine.step_down(term)

    def campaign(self, *, transfer: bool) -> None:
        """Requests votes in the next term.

        `transfer` means that the leader asked for the election, so members vote even if they still hear that
        leader.
        """
        self.election.campaigned(self._clock.monotonic())
        self._engine.campaign()
        cause = "the leader has asked for it" if transfer else "no leader is heard"
        logger.info("group %d: campaigning in term %d, because %s", self._group.id, self._engine.term, cause)
        journal = self._engine.journal
        request = Vote(journal.last_index, journal.last_term, transfer)
        for peer in self._group.others():
            self._group.send(peer, request, journal.hard_state_lsn)

    # ---- as a voter ----------------------------------------------------------------------------------

    def handle_pre_vote(self, sender: int, request: PreVote) -> None:
        """Replies whether this replica would vote for the sender, without changing any state.

        If a lease promise is the only obstacle, the reply waits until the promise ends, because a refusal
        would cost a timeout.
        """
        now = self._clock.monotonic()
        if self._has_promised(now) and not self.election.hears_leader(now):
            until = self._node.leases.promised_until(self._group.id)
            self._node.call_at(until, lambda: self._answer_pre_vote(sender, request))
        else:
            self._answer_pre_vote(sender, request)

    def _answer_pre_vote(self, sender: int, request: PreVote) -> None:
        if self._group.stopped:
            return
        self._group.wake()
        now = self._clock.monotonic()
        journal = self._engine.journal
        granted = not (self._hears_followers(now) or self._has_promised(now)) and self.election.supports(
            now,
            next_term=request.next_term,
            current_term=self._engine.term,
            candidate_log=(request.last_term, request.last_index),
            own_log=(journal.last_term, journal.last_index),
        )
        self._group.send(sender, PreVoteReply(request.next_term, granted), journal.hard_state_lsn)

    def handle_vote_request(self, sender: int, term: int, vote: Vote) -> None:
        """Handles a vote request of the current term or a later one."""
        now = self._clock.monotonic()
        sticky = self.election.hears_leader(now) or self._hears_followers(now) or self._has_promised(now)
        if sticky and not vote.transfer:
            return  # D17, D21: a candidate does not depose a leader that is heard
        if self._engine.handle_vote_request(sender, term, vote):
            self.election.campaigned(now)
            self._group.send(sender, VoteReply(granted=True), self._engine.journal.hard_state_lsn)

    def _has_promised(self, now: float) -> bool:
        """Returns whether a leader's lease may rely on this replica, even if their connection closed."""
        return now < self._node.leases.promised_until(self._group.id)

    def _hears_followers(self, now: float) -> bool:
        """Returns whether this replica leads and has recently heard from a majority."""
        leadership = self._group.leadership
        return leadership is not None and leadership.heard_quorum(now, self._timing.timeout_min)
