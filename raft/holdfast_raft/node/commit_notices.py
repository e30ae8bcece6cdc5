"""Schedules a leader's non-urgent messages: commit indexes, and entries for spare followers.

Appends carry the commit index too. So a notice waits COMMIT_DELAY for the group's next append, and steady
writes need no notices. One message to a peer has the notices of all groups. A follower handles a notice like
the commit index in a heartbeat, but does not reply.

A *patient* follower has nobody who waits for its state. It gets no notices. If it is also a *spare*, which
the majority does not need, it gets the entries of all groups together, in a turn that happens anyway. All
other followers get entries immediately.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from holdfast_raft.platform.clock import Clock
from holdfast_raft.transport.messages import Commits, PeerMessage

COMMIT_DELAY = 0.002
HEDGE_DELAY = 0.01
"""The seconds without a commit after which held-back entries are sent to spare followers too."""
PATIENT_DELAY = 0.025
"""The seconds for which entries are held back from a spare follower that nobody reads from.

They are sent in the first turn after this delay, at the latest with the heartbeats.
"""
_NEVER = float("inf")

Send = Callable[[], None]


class Delayed:
    """Holds at most one delayed call per group, and makes all of them when the oldest is due.

    It implements `context.Delayed`. `due_at` may be too early after the oldest call was cancelled.
    """

    def __init__(self, delay: float) -> None:
        self.waiting: dict[int, tuple[float, Send]] = {}  # by group, the oldest first
        self.due_at = _NEVER
        self._delay = delay

    def add(self, group: int, send: Send, now: float) -> None:
        """Schedules a call for the group, unless it already has one."""
        if not self.waiting:
            self.due_at = now + self._delay
        if group not in self.waiting:
            self.waiting[group] = now + self._delay, send

    def cancel(self, group: int) -> None:
        if group in self.waiting:
            del self.waiting[group]
            if not self.waiting:
                self.due_at = _NEVER

    def run(self, now: float) -> None:
        """Runs all delayed calls if the oldest is due. Call this once `due_at` is reached."""
        self.due_at = next(iter(self.waiting.values()))[0] if self.waiting else _NEVER
        if now >= self.due_at:
            self.run_all()

    def run_all(self) -> None:
        waiting, self.waiting, self.due_at = self.waiting, {}, _NEVER
        for _, send in waiting.values():
            send()


class CommitNotices:
    """The messages that this node's leaders have postponed. Implements `context.Notices`.

    Attributes:
        notices, hedges, patients: The calls that wait for COMMIT_DELAY, HEDGE_DELAY and PATIENT_DELAY.
        told: The commit indexes for the next message, by peer.
    """

    def __init__(self, clock: Clock, post: Callable[[int, PeerMessage, int], bool]) -> None:
        """Creates the empty queues of delayed messages.

        `post` sends a message. It takes a node, the message, and the LSN that the message depends on.
        """
        self.notices, self.hedges = Delayed(COMMIT_DELAY), Delayed(HEDGE_DELAY)
        self.patients = Delayed(PATIENT_DELAY)
        self.told: defaultdict[int, list[tuple[int, int, int]]] = defaultdict(list)
        self._clock = clock
        self._post = post

    def tell(self, peer: int, group: int, term: int, commit_index: int) -> None:
        """Adds a group's commit index to the next message for `peer`. Call this within a turn."""
        self.told[peer].append((group, term, commit_index))

    def run(self, now: float) -> None:
        """Sends the delayed commit notices and entries that are due."""
        if now >= self.notices.due_at:
            self.notices.run(now)
        if now >= self.hedges.due_at:
            self.hedges.run(now)
        if now >= self.patients.due_at:
            self.patients.run(now)

    def send(self) -> None:
        """Sends each peer one message with the commit indexes that `tell` has queued for it."""
        while self.told:
            peer, groups = self.told.popitem()
            self._post(peer, Commits(self._clock.wall_ms(), tuple(groups)), 0)
