"""Compares the replicas of every group, in batches.

The method is described in holdfast/_shared/status/digests.py. A node that has passed the chosen index takes
its digest at another one, so the comparison is retried until the indexes match.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import sys
import time
from collections.abc import Iterable, Iterator
from typing import Self

from holdfast._admin import survey
from holdfast._admin.connection import SILENCE_S, Connection
from holdfast._shared.status.digests import Comparison, compare_replicas, indexes_ahead
from holdfast._shared.status.overview import NodeReplica, Overview, best_replica
from holdfast.errors import HoldfastError
from holdfast.shardmap import Shard
from holdfast.v1 import placement_pb2 as pb

from holdfast_cli.output import count_text
from holdfast_cli.progress_display import ProgressDisplay

POLL_INTERVAL_S = 0.2
# A node keeps the states of a batch frozen while it reads them, so concurrent writes use more memory.
BATCH_KEYS = 1_000_000
BATCH_GROUPS = 50
# A group whose replicas all respond gets this many attempts, even after the wait has expired.
ATTEMPTS_MIN = 3
# A comparison prints its progress after this long, or from the start on a terminal.
QUIET_S = 2.0


async def compare_all(admin: Connection, wait_s: float) -> tuple[Overview, list[Comparison]]:
    """Compares the digests of the replicas of every Raft group.

    Waits up to `wait_s` for nodes that do not respond or are at another log index. The time that nodes need
    for their first digests does not count, because it depends on their data.
    """
    seen: dict[int, list[NodeReplica]] = {}  # the replicas that reported a digest, by group
    until = time.monotonic() + wait_s
    with _Display() as display:
        for attempt in itertools.count(1):
            overview = await survey.overview(admin, directly=True)
            pending = [shard for shard in overview.groups if _compare(shard, seen).state == "unknown"]
            complete = [shard for shard in pending if _is_complete(shard, overview)]
            is_late = time.monotonic() >= until
            for batch in _batches(complete or (pending if is_late else []), overview):
                display.show(len(overview.groups) - len(pending), len(overview.groups))
                if any(_compare(shard, seen).state == "unknown" for shard in batch):
                    began = time.monotonic()
                    _add(seen, await _digests(admin, overview, batch))
                    if attempt <= ATTEMPTS_MIN:  # a node without memory for digests fails every attempt
                        until += time.monotonic() - began
                pending = [shard for shard in pending if _compare(shard, seen).state == "unknown"]
            if not pending or (is_late and (attempt >= ATTEMPTS_MIN or not complete)):
                return overview, [_compare(shard, seen) for shard in overview.groups]
            await asyncio.sleep(POLL_INTERVAL_S)
    raise AssertionError


def _compare(shard: Shard, seen: dict[int, list[NodeReplica]]) -> Comparison:
    return compare_replicas(shard, seen.get(shard.group, ()))


def _add(seen: dict[int, list[NodeReplica]], replicas: Iterable[NodeReplica]) -> None:
    for replica in replicas:
        if replica.status.digest:
            seen.setdefault(replica.group, []).append(replica)


def _is_complete(shard: Shard, overview: Overview) -> bool:
    """Returns whether every replica of the group responded, and none of them has stopped."""
    answering = {
        replica.node for replica in overview.replicas_of(shard) if not replica.status.stopped_because
    }
    return answering >= {replica.node for replica in shard.replicas}


def _batches(shards: list[Shard], overview: Overview) -> Iterator[list[Shard]]:
    batch: list[Shard] = []
    keys = 0
    for shard in shards:
        best = best_replica(shard, overview.replicas)
        size = best.status.keys if best else 0
        if batch and (keys + size > BATCH_KEYS or len(batch) == BATCH_GROUPS):
            yield batch
            batch, keys = [], 0
        batch.append(shard)
        keys += size
    if batch:
        yield batch


async def _digests(admin: Connection, overview: Overview, batch: list[Shard]) -> list[NodeReplica]:
    """Fetches the replicas of these groups with their digests, at the same index if possible."""
    groups = [shard.group for shard in batch]
    hosts = {replica.node for shard in batch for replica in shard.replicas} - set(overview.unanswered)
    nodes = [node for node in overview.nodes if node.id in hosts]

    async def read() -> list[NodeReplica]:
        return (await survey.replicas(admin, nodes, groups)).replicas

    at, _ = await indexes_ahead(read)
    answers = await asyncio.gather(*(_digests_of(admin.at(node.address), node.id, at) for node in nodes))
    return [replica for answer in answers for replica in answer]


async def _digests_of(node: Connection, number: int, at: dict[int, int]) -> list[NodeReplica]:
    """Fetches one node's replicas with their digests, or nothing if it stops responding.

    The call has no timeout, because its duration depends on the node's data. It is abandoned only if the node
    does not respond to other calls either.

    `at` maps each group to the log index at which to compute the digest. The node picks another index if it
    cannot use that one.
    """
    request = pb.ListReplicasRequest(digests=pb.ListReplicasRequest.DIGESTS_INCLUDED, groups=at, digest_at=at)
    answer = asyncio.create_task(node.list_replicas(request, timeout_s=math.inf))
    try:
        while not (await asyncio.wait({answer}, timeout=SILENCE_S))[0]:
            await node.get_map(pb.GetMapRequest())
        return survey.replicas_in(answer.result(), number)
    except HoldfastError:
        return []
    finally:
        answer.cancel()


class _Display:
    """Shows how many groups are compared. Prints nothing for QUIET_S unless stderr is a terminal."""

    def __init__(self) -> None:
        self._display = ProgressDisplay("comparing replicas")
        self._is_quiet = not sys.stderr.isatty()
        self._counts = (0, 1)

    def show(self, done: int, total: int) -> None:
        self._counts = (done, total)
        if not self._is_quiet:
            self._display.show(done, total, f"{done} of {count_text(total, 'group')} done")

    def _end_quiet(self) -> None:
        self._is_quiet = False
        self.show(*self._counts)

    def __enter__(self) -> Self:
        self._timer = asyncio.get_running_loop().call_later(QUIET_S, self._end_quiet)
        self._display.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()
        self._display.__exit__()
