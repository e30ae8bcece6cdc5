"""Transfers this node's leaderships to members that can serve better.

It also starts a new term where a failed transfer has ended the leader's lease. It transfers when:

    its disk is slow or full     to any member whose disk is not
    it is still starting         to any member that is not
    a link is broken             to a member that has reached more nodes than this one for a second

Invariants:
- A leader never just steps down. It leads until a member takes over, so a cluster whose disks are all slow
  keeps its leaders, and so does a group of one.
- A node that is down is missing for everybody, so it moves no leadership.
- A leadership that moves for a link goes to a node that reaches more. So it does not move in a circle.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from holdfast_raft.consensus.context import GroupContext
from holdfast_raft.consensus.group import Group
from holdfast_raft.errors import DeadlinePassed, RaftError
from holdfast_raft.node.peers import Peers

logger = logging.getLogger(__name__)

BETTER_FOR, BETTER_FOR_BEATS = 0.7, 4
"""How long a peer must be better connected to be offered leadership: seconds plus heartbeats.

Two nodes notice the loss of a third within less than this time of each other.
"""
OFFER_ROUND_TRIPS = 4
"""The number of round trips that are added to an offer's timeout.

If an offer ended while its election was running, the next one would split the votes.
"""
OFFER_WITHIN, OFFER_PAUSE, OFFER_GROWTH_MAX = 0.2, 1.5, 8
"""The seconds for one member to take over, the pause between rounds, and their largest multiple.

Writes wait during an offer, so the first is short. The n-th consecutive round has n times the timeout and
pause.
"""
RENEW_EVERY = 1.0


class Handover:
    """Offers one node's leaderships to other members.

    Attributes:
        has_broken_link: Whether another node has reached more nodes than this one for a while.
    """

    def __init__(self, node: GroupContext, groups: Mapping[int, Group], peers: Peers) -> None:
        self.has_broken_link = False
        self._node = node
        self._groups = groups
        self._peers = peers
        self._better_since: dict[int, float] = {}  # the peers that reach more nodes
        self._offered: dict[int, tuple[int, float]] = {}  # by group: its rounds, and when the next is due
        self._renew_at = float("-inf")

    def tick(self, now: float, *, is_disk_full: bool) -> None:
        peers = self._peers
        is_closed = self._node.is_starting or self._node.is_leaving
        peers.is_unfit = self._node.disk.is_lagging or is_disk_full or is_closed
        self._better_since = {
            peer: self._better_since.get(peer, now)
            for peer in peers.reached
            if peers.reached_by(peer) > peers.reached_nodes
        }
        lasting_s = BETTER_FOR + BETTER_FOR_BEATS * self._node.timing.heartbeat
        better = {peer for peer, since in self._better_since.items() if now >= since + lasting_s}
        self.has_broken_link = bool(better)
        if self._node.disk.is_slow or is_disk_full:
            self._offer_all(set(peers.reached), now, "its disk is slow or full")
        elif self._node.is_starting:
            self._offer_all(set(peers.reached), now, "it is still loading its data")
        elif better:
            self._offer_all(better, now, "others reach nodes that it does not")
        else:
            self._offered.clear()
        if now >= self._renew_at and not peers.is_unfit:
            self._renew_at = now + RENEW_EVERY
            self._renew_terms()

    def _offer_all(self, takers: set[int], now: float, why: str) -> None:
        for group in list(self._groups.values()):
            rounds, due_at = self._offered.get(group.id, (0, now))
            if group.is_leader and now >= due_at and (members := self._candidates(group, takers)):
                if not self._offered:
                    logger.warning("node.hands_over: %s", why)
                rounds = min(rounds + 1, OFFER_GROWTH_MAX)
                self._offered[group.id] = rounds, now + rounds * OFFER_PAUSE
                self._offer(group, members, now, rounds * OFFER_WITHIN)

    def _candidates(self, group: Group, takers: set[int]) -> list[int]:
        """Returns the members that may take over as leader, best first. Ties rotate, to spread groups."""
        peers = self._peers
        members = [member for member in group.others() if member in takers and peers.may_lead(member)]
        voters = len(peers.reached.intersection(group.others()))
        if not self._node.disk.is_slow:  # or this node's vote would be late
            voters += 1
        if not members or 2 * voters <= len(group.members):
            return []
        first = group.id % len(members)
        return sorted(members[first:] + members[:first], key=lambda member: -peers.reached_by(member))

    def _offer(self, group: Group, members: list[int], now: float, within_s: float) -> None:
        """Tries to transfer the leadership to each member in turn, moving on after a timeout.

        A member whose disk has begun to lag does not answer.
        """
        deadline = now + within_s + OFFER_ROUND_TRIPS * self._peers.round_trip_s(members[0])

        def ended(outcome: int | RaftError) -> None:
            if isinstance(outcome, DeadlinePassed) and members[1:] and group.id in self._offered:
                self._offer(group, members[1:], deadline, within_s)

        group.transfer(members[0], deadline, ended)

    def _renew_terms(self) -> None:
        """Starts a new term in groups that lost their lease in a failed transfer, if a majority is fit."""
        for number in sorted(self._node.leases.wanted):
            group = self._groups.get(number)
            if group is not None and group.has_given_up_lease():
                voters = 1 + sum(map(self._peers.may_lead, group.others()))
                if 2 * voters > len(group.members):
                    group.renew_term()
