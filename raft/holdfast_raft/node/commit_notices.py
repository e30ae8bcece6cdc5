"""Tells followers the commit indexes that no append has carried: one message to a peer for all groups.

An index waits COMMIT_DELAY for the group's next append, so a steady writer causes no message. A follower
takes an index as that of a heartbeat, but does not reply.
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
    """Those of one node."""

    def __init__(self, clock: Clock, post: Callable[[int, PeerMessage, int], bool]) -> None:
        """post: takes a node, a message, and the LSN that it depends on."""
        self._clock = clock
        self._post = post
        self._waiting: dict[int, tuple[float, Announce]] = {}  # by group, the oldest first
        self._told: defaultdict[int, list[tuple[int, int, int]]] = defaultdict(list)  # by peer

    @property
    def due_at(self) -> float:
        """When `send` has work."""
        for when, _ in self._waiting.values():
            return when
        return _NEVER

    def announce_later(self, group: int, announce: Announce) -> None:
        """A follower lacks something. Each call starts the delay again."""
        self._waiting.pop(group, None)
        self._waiting[group] = self._clock.monotonic() + COMMIT_DELAY, announce

    def cancel(self, group: int) -> None:
        """All followers have the group's commit index."""
        self._waiting.pop(group, None)

    def tell(self, peer: int, group: int, term: int, commit_index: int) -> None:
        """Adds an index to the next message. Call it within a turn."""
        self._told[peer].append((group, term, commit_index))

    def send(self, now: float) -> None:
        """Sends what was told. If one waiting index is due, all of them go."""
        if self._waiting and now >= self.due_at:
            waiting, self._waiting = self._waiting, {}
            for _, announce in waiting.values():
                announce()
        while self._told:
            peer, groups = self._told.popitem()
            self._post(peer, Commits(self._clock.wall_ms(), tuple(groups)), 0)
