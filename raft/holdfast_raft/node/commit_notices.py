"""Sends new commit indexes to followers, in one message per peer for all groups.

Appends carry the commit index too. So a notice waits COMMIT_DELAY for the group's next append, and steady
writes need no notices. A follower handles a notice like the commit index in a heartbeat, but does not reply.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from holdfast_raft.platform.clock import Clock
from holdfast_raft.transport.messages import Commits, PeerMessage

COMMIT_DELAY = 0.002
"""Seconds."""
_NEVER = float("inf")

Announce = Callable[[], None]
"""Calls `tell` for each follower of one group that lacks its commit index."""


class CommitNotices:
    """The pending notices of all groups that this node leads."""

    def __init__(self, clock: Clock, post: Callable[[int, PeerMessage, int], bool]) -> None:
        """post: takes a node, a message, and the LSN that it depends on."""
        self._clock = clock
        self._post = post
        self._waiting: dict[int, tuple[float, Announce]] = {}  # by group, the oldest first
        self._told: defaultdict[int, list[tuple[int, int, int]]] = defaultdict(list)  # by peer

    @property
    def due_at(self) -> float:
        """The time at which the oldest notice is due."""
        for when, _ in self._waiting.values():
            return when
        return _NEVER

    def announce_later(self, group: int, announce: Announce) -> None:
        """Schedules a notice for the group. Each call restarts the delay."""
        self._waiting.pop(group, None)
        self._waiting[group] = self._clock.monotonic() + COMMIT_DELAY, announce

    def cancel(self, group: int) -> None:
        """Drops the group's notice, because all followers have its commit index."""
        self._waiting.pop(group, None)

    def tell(self, peer: int, group: int, term: int, commit_index: int) -> None:
        """Adds an index to the next message. Call it within a turn."""
        self._told[peer].append((group, term, commit_index))

    def send(self, now: float) -> None:
        """Sends the indexes added by `tell`. If one scheduled notice is due, sends all of them too."""
        if self._waiting and now >= self.due_at:
            waiting, self._waiting = self._waiting, {}
            for _, announce in waiting.values():
                announce()
        while self._told:
            peer, groups = self._told.popitem()
            self._post(peer, Commits(self._clock.wall_ms(), tuple(groups)), 0)
