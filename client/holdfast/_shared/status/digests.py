"""Checks that a group's replicas agree while writes continue, by comparing digests at one log index.

Two readings show how fast the logs grow, and give an index that all replicas reach soon. Each node takes its
digest at that index. `holdfast cluster check` and the nodes decide which groups to compare, and when.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, NamedTuple

from holdfast._shared import system
from holdfast._shared.status.overview import NodeReplica
from holdfast.shardmap import Shard

READINGS_APART_S: Final = 0.1
LEAD_S: Final = 0.3
"""How far ahead in time the index for the comparison is chosen."""


class Comparison(NamedTuple):
    """Whether the replicas of a group have the same state."""

    shard: int
    state: str  # equal | different | unknown
    applied_index: int
    digests: dict[int, str]  # node -> digest, all at applied_index


def compare_replicas(shard: Shard, seen: Iterable[NodeReplica]) -> Comparison:
    """Compares the state digests of a shard's replicas. Only digests at the same log index are comparable."""
    at: dict[int, dict[int, str]] = {}
    for entry in seen:
        if entry.group == shard.group and entry.status.digest:
            at.setdefault(entry.status.applied_index, {})[entry.node] = entry.status.digest
    wanted = {replica.node for replica in shard.replicas}
    for index in sorted(at, reverse=True):
        if len(set(at[index].values())) > 1:
            return Comparison(shard.group, "different", index, at[index])
    for index in sorted(at, reverse=True):
        if set(at[index]) == wanted:
            return Comparison(shard.group, "equal", index, at[index])
    most = max(at, key=lambda index: (len(at[index]), index), default=0)
    return Comparison(shard.group, "unknown", most, at.get(most, {}))


async def indexes_ahead(
    read: Callable[[], Awaitable[list[NodeReplica]]],
) -> tuple[dict[int, int], list[NodeReplica]]:
    """Predicts for each group a log index that its replicas will reach soon, from two status readings.

    Returns the indexes by group, and the second reading.
    """
    began = system.monotonic()
    before = _last_indexes(await read())
    await asyncio.sleep(READINGS_APART_S)
    after = _last_indexes(reading := await read())
    ahead = LEAD_S / (system.monotonic() - began)
    grown = {group: max(0, index - before.get(group, index)) for group, index in after.items()}
    return {group: index + round(grown[group] * ahead) for group, index in after.items()}, reading


def _last_indexes(replicas: list[NodeReplica]) -> dict[int, int]:
    """Returns, for each group, the highest index in the log of any replica."""
    last: dict[int, int] = {}
    for replica in replicas:
        last[replica.group] = max(replica.status.last_index, last.get(replica.group, 0))
    return last
