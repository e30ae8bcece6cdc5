"""How a follower proves the age of its state: the arithmetic of reads with a staleness bound.

1. The follower's reply to a heartbeat carries the follower's own send time.
2. The leader's next heartbeat echoes that time. It also carries the leader's commit index, and the seconds
   since the leader sent its last message that a majority confirmed.
3. Everything that was acknowledged before (echoed time - those seconds) is at or below that commit index.
   Once the follower has applied it, its state is at most that old.

The age is counted from the follower's own clock. So a pause, or a leader that is cut off with a minority,
never makes a state look newer than it is. Arrival times would (docs/internals/replication.md#reads).
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple


class Contact(NamedTuple):
    """The data from one leader heartbeat with which a follower bounds the age of its state."""

    sent_at: float  # own clock: when this replica sent the reply that it echoes
    quorum_age: float  # seconds since the leader's last confirmed message
    commit_index: int  # once this is applied, the proof holds for the state

    def age(self, now: float) -> float:
        """Returns an upper bound on the state's age in seconds."""
        return now - self.sent_at + self.quorum_age


class LeaderContact:
    """Tracks the leader's heartbeats, from which a follower proves the age of its state."""

    def __init__(self) -> None:
        self._reached: Contact | None = None
        self._ahead: deque[Contact] = deque(maxlen=16)  # their commit index is not applied yet; oldest first

    def heard(self, contact: Contact) -> None:
        """Records a heartbeat that echoed one of this replica's replies."""
        self._ahead.append(contact)

    def forget(self) -> None:
        """Discards the heartbeats that proved the state's age, because the leader has changed."""
        self._reached = None
        self._ahead.clear()

    def state_age(self, now: float, applied_index: int) -> float | None:
        """Returns an upper bound on the applied state's age in seconds, or None if it is unknown."""
        ahead = self._ahead
        while ahead and applied_index >= ahead[0].commit_index:
            self._reached = ahead.popleft()
        return None if self._reached is None else self._reached.age(now)

    def leadership_age(self, now: float) -> float | None:
        """Returns an upper bound on the seconds since a majority confirmed the leader, or None."""
        latest = self._ahead[-1] if self._ahead else self._reached
        return None if latest is None else latest.age(now)
