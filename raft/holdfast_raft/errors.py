"""How a proposal or a barrier can fail.

    RaftError
    ├── Refused              it did not happen and will not
    │   ├── NotLeader        carries the leader, if known
    │   ├── NoQuorum         no majority replies
    │   ├── Busy             not at the moment; carries a time to retry after
    │   ├── DiskFull         the WAL accepts no more entries
    │   ├── TooLarge         the entry exceeds the limit
    │   ├── Superseded       another leader's entry was applied instead
    │   └── Stopped          the replica stopped before it accepted the proposal
    └── Unknown              it may have happened
        ├── LeadershipLost   the leadership ended while it was under way
        ├── DeadlinePassed   the deadline passed before the outcome was known
        └── StoppedMidway    the replica stopped while it was under way

After a refusal a retry is safe. After an unknown outcome it may repeat the effect
(Maelstrom's definite and indefinite errors).
"""

from __future__ import annotations


class RaftError(Exception):
    """Base of all errors of a group."""


class Refused(RaftError):
    """The operation did not take effect and never will."""


class NotLeader(Refused):
    """This replica does not lead. `leader` is the leader's node id, or None if it is unknown."""

    def __init__(self, leader: int | None) -> None:
        self.leader = leader
        super().__init__(
            "this replica does not lead, and the leader is not known"
            if leader is None
            else f"this replica does not lead; node {leader} does"
        )


class NoQuorum(Refused):
    """No majority has replied within the election timeout."""


class Busy(Refused):
    """The group cannot accept the operation at the moment. Try again after `retry_after_ms`."""

    def __init__(self, why: str, retry_after_ms: int) -> None:
        self.retry_after_ms = retry_after_ms
        super().__init__(f"{why}; try again in {retry_after_ms} ms")


class DiskFull(Refused):
    """The disk is full, and the rest of the WAL is kept for deletes and votes. Delete, or free space."""


class TooLarge(Refused):
    """The proposed log entry exceeds the size limit."""


class Superseded(Refused):
    """Another leader's entry was applied at this entry's index, so this one never will be."""


class Stopped(Refused):
    """The replica has stopped. `why` is the reason."""

    def __init__(self, why: str) -> None:
        self.why = why
        super().__init__(why)


class Unknown(RaftError):
    """The operation may or may not have taken effect."""


class LeadershipLost(Unknown):
    """The replica lost its leadership before the outcome of a proposed entry was known."""


class DeadlinePassed(Unknown):
    """The deadline passed before the outcome was known."""


class StoppedMidway(Unknown):
    """The replica stopped before the outcome of a proposed entry was known."""
