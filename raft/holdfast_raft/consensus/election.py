"""When a replica starts an election, and which candidates it supports: timing, pre-vote, stickiness.

The core's own election timer never fires. This module decides, and the engine campaigns.

- A replica that has heard a leader within the shortest election timeout supports no candidate (stickiness),
  unless the leader itself asked for the election.
- Before a campaign the replica asks which members would vote for it (pre-vote). So a replica that was cut off
  cannot depose a leader that the others still hear (D17).
- When the leader's process closes its connection, stickiness to it ends immediately.
- After a stall of the loop no timeout counts until the received messages are read, up to POSTPONED_MAX
  times in a row.

The module does no I/O, and the caller passes in time and randomness.
"""

from __future__ import annotations

import random
from typing import NamedTuple

POSTPONED_MAX = 3
"""The most consecutive loop stalls that can postpone an election."""


class Timing(NamedTuple):
    """Election and heartbeat times, seconds.

    Attributes:
        timeout_min, timeout_max: bounds of the random time after which a replica that hears no leader asks
            for pre-votes. Stickiness uses the lower bound, check-quorum the upper one.
        heartbeat: interval of a leader's heartbeats.
        lost_leader_jitter: longest wait before an election after the leader's process closed its connection.
    """

    timeout_min: float = 0.3
    timeout_max: float = 0.6
    heartbeat: float = 0.075
    lost_leader_jitter: float = 0.03


class Election:
    """One replica's election timer and pre-votes."""

    def __init__(self, members: frozenset[int], me: int, timing: Timing, rng: random.Random) -> None:
        self._members = members
        self._me = me
        self._timing = timing
        self._rng = rng
        self._heard_at = float("-inf")
        self._pre_vote_term = 0  # the term for which pre-votes are being collected, or 0
        self._supporters: set[int] = set()
        self.due_at = float("inf")
        self.timeouts = 0  # since a leader was heard
        self._postponed = 0  # stalls since a leader was heard, or the timer was set
        self._latest_timeout = timing.timeout_max  # the latest random timeout

    def start(self, now: float, *, delay: float | None = None) -> None:
        """Starts the election timer with `delay` seconds, or with a random timeout."""
        timeout = self._timeout()
        self.due_at = now + (timeout if delay is None else delay)

    def wait_until(self, when: float) -> None:
        """Sets the timer to `when`, the end of a lease promise, plus jitter to avoid split votes."""
        self.due_at = when + self._rng.random() * self._timing.lost_leader_jitter

    def heard_leader(self, now: float) -> None:
        """Restarts the election timer after a message from the current leader."""
        self._heard_at = now
        self._pre_vote_term = self.timeouts = self._postponed = 0
        self.due_at = now + self._latest_timeout

    def lost_leader(self, now: float) -> None:
        """Starts an election soon, and allows votes, after the leader's process closed its connection.

        Such a leader is gone, and not just slow.
        """
        self._heard_at = float("-inf")
        self.due_at = min(self.due_at, now + self._rng.random() * self._timing.lost_leader_jitter)

    def postpone(self, now: float) -> None:
        """Extends the election timer after a loop stall, as the leader's messages may be unread.

        The extensions are limited, because a node that is starved of CPU stalls in every turn and must still
        start an election eventually.
        """
        self._postponed += 1
        if self._postponed > POSTPONED_MAX:
            return
        self.due_at = max(self.due_at, now + self._timing.heartbeat * (2 + self._rng.random() * 2))
        if self._heard_at > float("-inf") and not self.timeouts:
            self._heard_at = max(self._heard_at, now - self._timing.timeout_min / 2)

    def hears_leader(self, now: float) -> bool:
        """Returns whether a leader was heard within the shortest election timeout."""
        return now - self._heard_at < self._timing.timeout_min

    def start_pre_vote(self, now: float, next_term: int) -> bool:
        """Starts collecting pre-votes for `next_term`. Returns True if our own vote is a majority."""
        self._pre_vote_term = next_term
        self._supporters = {self._me}
        self.due_at = now + self._timeout()
        return self._has_majority()

    def record_pre_vote(self, voter: int, next_term: int) -> bool:
        """Records a granted pre-vote. Returns True only for the vote that completes a majority."""
        if next_term != self._pre_vote_term or voter not in self._members or voter in self._supporters:
            return False
        self._supporters.add(voter)
        if not self._has_majority():
            return False
        self._pre_vote_term = 0
        return True

    def campaigned(self, now: float) -> None:
        """Restarts the election timer when a campaign starts, so that the campaign has time to finish."""
        self._pre_vote_term = 0
        self.due_at = now + self._timeout()

    def supports(
        self,
        now: float,
        *,
        next_term: int,
        current_term: int,
        candidate_log: tuple[int, int],
        own_log: tuple[int, int],
    ) -> bool:
        """Returns whether this replica would vote for the candidate. Logs are (last term, last index)."""
        return next_term > current_term and candidate_log >= own_log and not self.hears_leader(now)

    def _has_majority(self) -> bool:
        return len(self._supporters) > len(self._members) // 2

    def _timeout(self) -> float:
        self._postponed = 0
        low, high = self._timing.timeout_min, self._timing.timeout_max
        self._latest_timeout = low + (high - low) * self._rng.random()
        return self._latest_timeout
