"""Idle groups sleep: one record of the latest heartbeat exchange stands for all of them.

A sleeping group is not ticked and does not see its heartbeats. They are still sent and answered, so a peer
cannot tell that it sleeps. When it wakes, it takes the latest exchange, which covers all earlier ones.

Invariants:
- A group falls asleep only if it is idle (`Group.is_idle`) and has itself taken the latest exchange.
- It wakes before anything changes its term, leader or log, and before a caller waits for it (`Group.wake`).
- It wakes before an exchange is recorded that omits it, refuses it, or differs in term or commit index.
- It wakes before a timeout can be due: when a peer has been silent for the shortest election timeout.
- It wakes when a connection begins or ends. So a leader can ignore the followers that are not connected.

tests/property/test_sleep.py checks that a group answers the same, asleep or awake.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from holdfast_raft.consensus.group import Group, quorum_age_ms
from holdfast_raft.consensus.leadership import Leadership
from holdfast_raft.consensus.reads.staleness import Contact
from holdfast_raft.transport.messages import Heartbeats


class IdlePeriod(NamedTuple):
    """One period in which an idle group sleeps, so that its log and state do not change.

    Each period is a distinct object, so periods can be compared by identity.
    """

    group: int
    term: int
    commit_index: int


_NEVER = float("-inf")


class _Sleepers:
    """Sleeping groups that share one heartbeat record. Subclasses implement `context.Sleep`."""

    def __init__(self) -> None:
        self.groups: dict[int, Group] = {}
        self.idle_periods: dict[int, IdlePeriod] = {}

    def _add(self, group: Group) -> None:
        self.groups[group.id] = group
        self.idle_periods[group.id] = IdlePeriod(group.id, group.term, group.commit_index)

    def _remove(self, number: int) -> tuple[Group, IdlePeriod]:
        return self.groups.pop(number), self.idle_periods.pop(number)

    def wake_all(self) -> None:
        for group in list(self.groups.values()):
            group.wake()


class SleepingLeaders(_Sleepers):
    """The sleeping groups that are led here and have the same followers and connections.

    Attributes:
        replies: The followers' latest replies, as each group would know them. Only connected followers count.
    """

    def __init__(self, followers: tuple[int, ...], connected: tuple[int, ...]) -> None:
        super().__init__()
        self._columns: list[tuple[int, ...]] = []  # a cache that every change empties
        self.replies = Leadership(0, followers, 0, _NEVER)
        self.connected = {peer: self.replies.followers[peer] for peer in connected}
        self._confirmed_at = _NEVER

    def admit(self, group: Group, leadership: Leadership, now: float) -> None:
        """Puts an idle leader to sleep if its followers' confirmation times match the shared record."""
        for peer, shared in self.connected.items():
            if not _NEVER < shared.confirmed_at == leadership.followers[peer].confirmed_at:
                return
        if leadership.confirmed_at(now) == self.replies.confirmed_at(now):
            group.asleep, self._columns = self, []
            self._add(group)

    def columns(self, now: float) -> list[tuple[int, ...]]:
        """Returns the groups, terms, commit indexes and ages for a Heartbeats message.

        At least one group must be asleep.
        """
        self._columns = self._columns or list(zip(*self.idle_periods.values(), strict=True))
        return [*self._columns, (quorum_age_ms(self.oldest_age(now)),) * len(self.idle_periods)]

    def handle_reply(self, peer: int, accepted: Collection[int], sent_at: float, now: float) -> None:
        """Handles a follower's reply to the heartbeats that this node sent at `sent_at`."""
        for number in [number for number in self.groups if number not in accepted]:
            self.groups[number].wake()
        self.replies.heard(peer, now, sent_at)
        self._confirmed_at = self.replies.confirmed_at(now)

    def heard_at(self) -> float:
        """Returns the time of the last reply from the connected follower that has been silent longest."""
        return min([shared.heard_at for shared in self.connected.values()], default=float("inf"))

    def oldest_age(self, now: float) -> float:
        """Returns the seconds since a majority last confirmed this node as the leader of these groups."""
        return now - self._confirmed_at if self.replies.followers else 0.0

    def age(self, _: int, now: float) -> float:
        return self.oldest_age(now)

    def release(self, number: int) -> None:
        leadership, self._columns = self._remove(number)[0].leadership, []
        assert leadership is not None, f"group {number} stopped leading while it slept"
        for peer, shared in self.connected.items():
            heard_at = max(shared.heard_at, leadership.followers[peer].heard_at)
            leadership.heard(peer, heard_at, shared.confirmed_at)


class SleepingFollowers(_Sleepers):
    """The sleeping groups that follow one peer. A reply on their behalf waits until `lsn` is durable."""

    def __init__(self) -> None:
        super().__init__()
        self.lsn = 0
        self._heard_at = self._echoed_at = _NEVER
        self._latest = Heartbeats(0, 0, 0, ())
        self._rows: dict[int, int] = {}  # each group's position in `_latest`

    def admit(self, group: Group) -> None:
        """Puts an idle follower to sleep. It must have the latest heartbeat and its commit index."""
        group.asleep = self
        self._add(group)
        self.lsn = max(self.lsn, group.journal.hard_state_lsn)

    def handle_heartbeats(self, message: Heartbeats, echoed_at: float | None, now: float) -> None:
        """Records the peer's heartbeats, and wakes the groups that cannot simply accept them."""
        if echoed_at is None:  # they prove no age, so each group keeps its earlier proof
            self.wake_all()
            return
        latest, columns = self._latest, (message.groups, message.terms, message.commit_indexes)
        if columns != (latest.groups, latest.terms, latest.commit_indexes):
            for period in sorted(set(self.idle_periods.values()).difference(zip(*columns, strict=True))):
                self.groups[period.group].wake()
            self._rows = {number: row for row, number in enumerate(message.groups)}
        self._latest, self._heard_at, self._echoed_at = message, now, echoed_at

    def heard_at(self) -> float:
        """Returns when the latest heartbeats arrived."""
        return self._heard_at

    def oldest_age(self, now: float) -> float:
        """Returns an upper bound, in seconds, on the staleness of all these sleeping followers."""
        return now - self._echoed_at + max(self._latest.quorum_ages_ms, default=0) / 1000

    def age(self, number: int, now: float) -> float:
        return now - self._echoed_at + self._quorum_age(number)

    def _quorum_age(self, number: int) -> float:
        return self._latest.quorum_ages_ms[self._rows[number]] / 1000

    def release(self, number: int) -> None:
        group, period = self._remove(number)
        contact = Contact(self._echoed_at, self._quorum_age(number), period.commit_index)
        group.heard_in_sleep(self._heard_at, contact)
