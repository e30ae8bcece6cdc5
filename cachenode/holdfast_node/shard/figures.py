"""What a replica reports about itself."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.status import GroupStatus

from holdfast_node.cache.policy import Policy


@dataclass(frozen=True, slots=True)
class ShardFigures:
    """One replica's figures at one moment, for metrics, status and health.

    Attributes:
        stats: the state's counts, see cache.State.stats.
        staleness_ms: upper bound of the applied state's age; None: not known.
        queue_operations, queue_bytes: waiting to be proposed.
        hits, misses: of gets, since this process started.
        entries: proposed here since this process started.
        rounds: barrier rounds started here since this process started.
    """

    entry: MapEntry
    status: GroupStatus
    policy: Policy
    stats: dict[str, int]
    revision: int
    stamp_ms: int
    staleness_ms: int | None
    watchers: int
    queue_operations: int
    queue_bytes: int
    hits: int
    misses: int
    entries: int
    rounds: int
