"""Heartbeats: one message between two nodes covers all groups that the sender leads.

A heartbeat carries, for each group, the term, the commit index, and how long ago a majority confirmed the
leader. The reply lists the groups that accept it, and the term of those that do not. Each follower gets its
own send time echoed, from which it proves the age of its state (consensus/reads/staleness.py). Idle groups
share the handling of their heartbeats (sleep.py).

A reply also tells its sender's wall clock (wall_clocks.py) and its fitness to lead (peers.py). For that, a
peer that follows none of this node's groups gets an empty heartbeat twice a second.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping

from holdfast_raft.consensus.group import Group
from holdfast_raft.consensus.reads.leases import PROMISE_S, Leases
from holdfast_raft.node.peers import Peers
from holdfast_raft.node.sleep import IdlePeriod, SleepingFollowers, SleepingLeaders
from holdfast_raft.node.wall_clocks import WallClocks
from holdfast_raft.platform.clock import Clock
from holdfast_raft.transport.messages import Heartbeat, HeartbeatReplies, Heartbeats, PeerMessage

SLEEP_EVERY = 4
"""The ticks between chances to fall asleep, so that a busy group seldom sleeps between entries."""

_new = tuple.__new__  # the constructor of a named tuple takes three times as long
_Nodes = tuple[int, ...]
_Columns = tuple[list[int], list[int], list[int], list[int]]
Post = Callable[[int, PeerMessage, int], bool]
"""A function that sends a message, given the node, the message, and the LSN that it depends on."""


class HeartbeatExchange:
    """Sends this node's heartbeats to its peers, and handles their heartbeats and replies."""

    def __init__(
        self, groups: Mapping[int, Group], clock: Clock, post: Post, is_connected: Callable[[int], bool],
        leases: Leases, peers: Peers,
    ) -> None:  # fmt: skip
        """Sets up the heartbeat exchange for `groups`, a live view of the node's replicas."""
        self._groups = groups
        self._clock, self._leases = clock, leases
        self._post = post
        self._peers = peers
        self._is_connected = is_connected
        self._since_ns = int(clock.monotonic() * 1e9) or 1
        self._last_reply_ns: dict[int, int] = {}  # peer -> its own send time of its last reply
        self.walls = WallClocks(clock)
        self._leaders: dict[tuple[_Nodes, _Nodes], SleepingLeaders] = {}  # by followers: all, connected
        self._followers: defaultdict[int, SleepingFollowers] = defaultdict(SleepingFollowers)  # by leader
        self._ticks = 0

    def wake_unheard(self, since: float) -> None:
        """Wakes the groups that have not heard one of their peers after `since`."""
        for sleepers in self._sleepers():
            if sleepers.heard_at() <= since:
                sleepers.wake_all()

    def awake(self) -> list[Group]:
        """Returns the groups that are not asleep."""
        if sum([len(sleepers.idle_periods) for sleepers in self._sleepers()]) == len(self._groups):
            return []
        return [group for group in self._groups.values() if group.asleep is None]

    def idle_periods(self, within: float) -> dict[int, IdlePeriod]:
        """Returns the sleeping groups whose state is proven to be less than `within` seconds old."""
        now, periods = self._clock.monotonic(), {}
        for sleepers in self._sleepers():
            if sleepers.oldest_age(now) < within:
                periods.update(sleepers.idle_periods)
        return periods

    def _sleepers(self) -> list[SleepingLeaders | SleepingFollowers]:
        return [*self._leaders.values(), *self._followers.values()]

    def send(self, now: float) -> None:
        """Sends the heartbeats of all groups that are led here."""
        self._ticks += 1
        led = [group for group in self.awake() if group.leadership is not None]
        if self._ticks % SLEEP_EVERY == 0:
            self._put_leaders_to_sleep(led, now)
        columns: defaultdict[int, _Columns] = defaultdict(lambda: ([], [], [], []))
        for group in led:
            beat = group.heartbeat(now) if group.asleep is None else None
            if beat is not None:
                for peer in group.others():
                    groups, terms, commit_indexes, ages_ms = columns[peer]
                    groups.append(beat.group)
                    terms.append(beat.term)
                    commit_indexes.append(beat.commit_index)
                    ages_ms.append(beat.quorum_age_ms)
        for sleepers in self._leaders.values():
            for peer in sleepers.connected if sleepers.groups else ():
                for column, part in zip(columns[peer], sleepers.columns(now), strict=True):
                    column.extend(part)
        for peer in self.walls.peers_to_probe(now):
            columns.setdefault(peer, ([], [], [], []))
        now_ns = int(now * 1e9)
        wanted = self._leases.request_promises(now_ns, now) if self._leases.wanted else None
        for peer, beats in columns.items():
            self._peers.heartbeat_sent(peer)
            echo_ns = self._last_reply_ns.get(peer, 0)
            leased = filter(wanted.__contains__, beats[0]) if wanted else ()
            self._post(
                peer, Heartbeats(now_ns, echo_ns, self._clock.wall_ms(), *map(tuple, (*beats, leased))), 0
            )

    def _put_leaders_to_sleep(self, led: list[Group], now: float) -> None:
        """Puts the idle groups that this node leads to sleep, in one `SleepingLeaders` per follower set.

        A new `SleepingLeaders` must receive replies before a group can join it.
        """
        known = self._leaders
        self._leaders = {key: sleepers for key, sleepers in known.items() if sleepers.groups}
        for group in led:
            if group.leadership is not None and group.is_idle():
                followers = tuple(sorted(group.others()))
                key = followers, tuple(filter(self._is_connected, followers))
                if key not in self._leaders:
                    self._leaders[key] = known.get(key) or SleepingLeaders(*key)
                self._leaders[key].admit(group, group.leadership, now)

    def handle_heartbeats(self, peer: int, message: Heartbeats) -> None:
        """Handles a peer's heartbeats and sends the reply."""
        # Only replies of this process count: after a restart of the clock an old echo would look new.
        now = self._clock.monotonic()
        mine = self._since_ns <= message.echo_ns <= int(now * 1e9)
        echoed_at = message.echo_ns / 1e9 if mine else None
        if mine:
            self._peers.record_echo(peer, message.echo_ns)
        sleepers = self._followers[peer]
        sleepers.handle_heartbeats(message, echoed_at, now)
        may_sleep = mine and self._ticks % SLEEP_EVERY == 0
        asleep, lsn = sleepers.groups, sleepers.lsn
        accepted = list(asleep)
        others: list[tuple[int, int]] = []
        rows = zip(message.groups, message.terms, message.commit_indexes, message.quorum_ages_ms, strict=True)
        awake: list[Heartbeat] = []
        if len(asleep) < len(message.groups):
            awake = [_new(Heartbeat, row) for row in rows if row[0] not in asleep]
        for beat in awake:
            group = self._groups.get(beat.group)
            term = 0 if group is None else group.handle_heartbeat(peer, beat, echoed_at, now)
            if term is None and group is not None:
                accepted.append(beat.group)
                lsn = max(lsn, group.journal.hard_state_lsn)
                if may_sleep and group.commit_index == beat.commit_index and group.is_idle():
                    sleepers.admit(group)
            else:
                others.append((beat.group, term or 0))
        now_ns = int(self._clock.monotonic() * 1e9)
        times, promise_ms = (message.sent_at_ns, now_ns, self._clock.wall_ms()), 0
        if message.leased:
            self._leases.promise(set(message.leased).intersection(accepted))
            promise_ms = int(1000 * PROMISE_S)
        fitness = self._peers.reached_nodes, self._peers.is_unfit
        self._post(peer, HeartbeatReplies(*times, tuple(accepted), tuple(others), promise_ms, *fitness), lsn)

    def handle_replies(self, peer: int, message: HeartbeatReplies) -> None:
        """Handles a peer's reply to this node's heartbeats."""
        self._last_reply_ns[peer] = message.sent_at_ns
        sent_at, now = message.echo_ns / 1e9, self._clock.monotonic()
        self.walls.record_reply(peer, message.wall_ms, sent_at)
        self._peers.record_reply(peer, message, max(0.0, now - sent_at))
        accepted = set(message.accepted)
        if message.promise_ms:
            self._leases.handle_reply(peer, message.echo_ns, accepted, message.promise_ms)
        for sleepers in self._leaders.values():
            if peer in sleepers.connected:
                sleepers.handle_reply(peer, accepted, sent_at, now)
                accepted.difference_update(sleepers.groups)
        for number in accepted:
            group = self._groups.get(number)
            if group is not None:
                group.heartbeat_accepted(peer, sent_at)
        for number, term in message.others:
            group = self._groups.get(number)
            if group is not None:
                group.handle_term(peer, term)

    def connected(self, peer: int) -> None:
        self.walls.connected(peer)
        self._peers.answered(peer)

    def disconnected(self, peer: int) -> None:
        """Forgets the peer's clocks, because its next process may have different ones."""
        self._last_reply_ns.pop(peer, None)
        self.walls.disconnected(peer)
        self._peers.disconnected(peer)
