"""The status of a replica, for health checks, metrics, operators and tests."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum


class Role(Enum):
    """The current role of a replica in its group."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """One replica's current statistics.

    Attributes:
        leader: The leader's node id, or None if it is unknown.
        commit_index, applied_index, last_index, durable_index, snapshot_index: Positions in the group's log,
            with snapshot_index <= applied_index <= commit_index.
        has_quorum: Whether a majority has confirmed the leader within the election timeout. A follower knows
            this from the leader's heartbeats.
        leader_changes: The number of leaders seen since this process started.
        log_bytes: The size of the entries held in memory.
        stopped_because: Why the role is STOPPED, or empty if it is not.
    """

    group: int
    role: Role
    term: int
    leader: int | None
    commit_index: int
    applied_index: int
    last_index: int
    durable_index: int
    snapshot_index: int
    has_quorum: bool
    leader_changes: int
    log_bytes: int
    stopped_because: str
