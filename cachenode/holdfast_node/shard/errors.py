"""The errors that clients receive when a shard's group cannot serve them.

`from_raft` translates a failure that the group reports. `CircuitBreaker` refuses without asking the group
while no majority can answer, so that no operation has to wait for its deadline.

Invariant: the group distinguishes "nothing happened" from "it may have happened", and the client receives
the same as its outcome: refused or unknown. Reads are always refused, because a read changes nothing.
"""

from __future__ import annotations

from holdfast._shared.text import group_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard as MapEntry
from holdfast.types import Outcome
from holdfast_raft.errors import (
    Busy,
    DeadlinePassed,
    DiskFull,
    LeadershipLost,
    NoQuorum,
    NotLeader,
    RaftError,
    Stopped,
    StoppedMidway,
    Superseded,
    TooLarge,
    Unknown,
)
from holdfast_raft.platform.clock import Clock

from holdfast_node.raft_group import Driver, RaftGroup

# After both these times without a confirmed leader, the reason is NO_QUORUM instead of NOT_LEADER. An
# ordinary election takes less.
NO_QUORUM_AFTER_S, NO_QUORUM_AFTER_ELECTION_TIMEOUTS = 1.0, 1.5

_REASONS: dict[type[RaftError], Reason] = {
    NotLeader: Reason.NOT_LEADER,
    NoQuorum: Reason.NO_QUORUM,
    Busy: Reason.BUSY,
    DiskFull: Reason.DISK_FULL,
    TooLarge: Reason.INVALID,
    Superseded: Reason.LEADERSHIP_LOST,
    Stopped: Reason.STOPPED,
    LeadershipLost: Reason.LEADERSHIP_LOST,
    DeadlinePassed: Reason.DEADLINE,
    StoppedMidway: Reason.STOPPED,
}


def not_leader(entry: MapEntry, leader: int | None) -> HoldfastError:
    """Returns a NOT_LEADER error, which names the leader if it is known."""
    address = entry.address_of(leader) if leader is not None else None
    who = f"the leader is node {leader} at {address}" if address else "no leader is known here"
    message = f"this replica of {group_text(entry.group, entry.namespace)} is not the leader; {who}"
    return error(Reason.NOT_LEADER, message, leader=address or "")


def stopped(group: RaftGroup) -> HoldfastError:
    """Returns the error for a replica that has stopped permanently."""
    return error(Reason.STOPPED, f"this replica has stopped: {group.stopped}")


def deadline_passed(what: str, outcome: Outcome = Outcome.REFUSED) -> HoldfastError:
    """Returns a DEADLINE error saying that the deadline passed before `what` happened."""
    return error(Reason.DEADLINE, f"the deadline passed before {what}", outcome=outcome)


def from_raft(exc: RaftError, entry: MapEntry, *, read: bool = False) -> HoldfastError:
    """Translates a group's failure into the client's error."""
    if isinstance(exc, NotLeader):
        return not_leader(entry, exc.leader)
    outcome = Outcome.UNKNOWN if isinstance(exc, Unknown) and not read else Outcome.REFUSED
    return error(
        _REASONS.get(type(exc), Reason.INTERNAL),
        str(exc) or type(exc).__name__,
        outcome=outcome,
        retry_after_ms=exc.retry_after_ms if isinstance(exc, Busy) else 0,
    )


class CircuitBreaker:
    """Explains why this replica cannot serve operations that need a leader with a majority.

    The group's own heartbeats find out when a majority answers again, so no operation is sent as a probe.
    """

    def __init__(self, group: RaftGroup, driver: Driver, entry: MapEntry, clock: Clock) -> None:
        self._group = group
        self._driver = driver
        self.entry = entry
        self._clock = clock
        self.open_since: float | None = None
        # The number of leader changes when the circuit opened. If it differs later, the quorum has been lost
        # again.
        self._leader_changes = 0

    def refusal(self) -> HoldfastError:
        """Returns the error for an operation that needs a confirmed leader."""
        group = self._group
        if group.stopped:
            return stopped(group)
        now = self._clock.monotonic()
        if group.has_quorum():
            self.open_since = None
        elif self.open_since is None or self._leader_changes != group.leader_changes:
            self.open_since, self._leader_changes = now, group.leader_changes
        elif now - self.open_since > self._election_s_max():
            return error(
                Reason.NO_QUORUM,
                f"this replica knows no leader of shard {self.entry.group} that a majority confirms",
            )
        return not_leader(self.entry, group.leader)

    def _election_s_max(self) -> float:
        return max(NO_QUORUM_AFTER_S, NO_QUORUM_AFTER_ELECTION_TIMEOUTS * self._driver.timing.timeout_max)
