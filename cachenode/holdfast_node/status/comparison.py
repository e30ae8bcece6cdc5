"""Compares the replicas of the groups that this node leads, in the background.

It asks as `holdfast cluster check` does (holdfast/_shared/status/digests.py). Nothing is written to a log, so
idle groups stay asleep.

Invariants:
- Only digests of all replicas at one index give a result. After any other answer the group is tried again.
- Only connected nodes are asked: a node of another cluster may have the address of a missing one.
- One batch runs at a time, followed by a pause proportional to its size. So large data is compared less
  often, and the cost stays below 1 % of a core.

status/differences.py keeps the results.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

from holdfast._shared.status.digests import compare_replicas, indexes_ahead
from holdfast._shared.status.overview import NodeReplica
from holdfast.errors import HoldfastError
from holdfast.shardmap import Shard as MapEntry
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.rpc.placement.node_view import NodeView
from holdfast_node.status.differences import Differences

log = logging.getLogger(__name__)

RETRY_S = 5.0
"""The delay before a group with no result or with a difference is compared again.

It is also the interval between searches for work.
"""
BATCH_GROUPS = 32
BATCH_BYTES = 8 << 20
"""The maximum size of a batch, whose states stay frozen until read. A larger shard is its own batch."""
GROUPS_PER_S = 10
KEYS_PER_S = 2000
BYTES_PER_S = 2 << 20
"""One of the three rates that determine the pause after a batch.

The pause is the sum of the three resulting times, which is several hundred times the work of one replica.
"""
TIMEOUT_S = 600.0

_Request = pb.ListReplicasRequest


class Comparison:
    """The background task that compares the digests of each group's replicas."""

    def __init__(
        self,
        core: NodeCore,
        nodes: Callable[[], Sequence[NodeView]],
        own_replicas: Callable[[pb.ListReplicasRequest], Awaitable[pb.ListReplicasResponse]],
        forwarder: Forwarder,
        results: Differences,
        interval_s: float,
    ) -> None:
        """Creates the task. `interval_s` is the minimum time between comparisons of a healthy group."""
        self._core = core
        self._clock = core.driver.clock
        self._nodes = nodes
        self._own_replicas = own_replicas
        self._forwarder = forwarder
        self._results = results
        self._interval_s = interval_s
        self._retry_s = min(RETRY_S, interval_s)
        self._due: dict[int, float] = {}  # by group; a missing group is due now

    async def run(self) -> None:
        """Compares the replicas of one batch of groups after another, with pauses, until cancelled."""
        rest_s = self._retry_s
        while True:
            await asyncio.sleep(rest_s)
            rest_s = self._retry_s
            try:
                if batches := self._next_batches():
                    rest_s = sum([await self._compare(batch) for batch in batches])
            except Exception:  # a defect; other groups may still be compared
                log.exception("replica.comparison_failed")

    def _next_batches(self) -> list[list[MapEntry]]:
        """Returns up to two batches of the groups that are most overdue for a replica comparison.

        Groups with a known difference get a batch of their own, so that a repair shows soon.
        """
        core, results, now = self._core, self._results, self._clock.monotonic()
        if not core.epoch:  # the map may be outdated
            return []
        groups = {entry.group: entry for entry in (*core.routing.map.shards, core.placement_entry())}
        results.follow(groups)
        self._due = {group: at for group, at in self._due.items() if group in groups}
        led = [
            group
            for group, replica in core.local_replicas.replicas.items()
            if replica.is_leader and group in groups and len(groups[group].replicas) > 1
        ]
        results.compared_at = dict.fromkeys(led, 0.0) | results.compared_at
        usable = {node.id for node in self._nodes() if node.is_up}
        batches = []
        for candidates in (results.by_group, [group for group in led if group not in results.by_group]):
            due = [groups[group] for group in candidates if self._due.get(group, 0.0) <= now]
            due = [entry for entry in due if usable.issuperset(_members(entry))]
            due.sort(key=lambda entry: self._due.get(entry.group, 0.0))
            batches.append([entry for entry in due if _go_together(entry, due[0])][:BATCH_GROUPS])
        return list(filter(None, batches))

    async def _compare(self, batch: list[MapEntry]) -> float:
        """Compares the replicas of as many groups as fit `BATCH_BYTES`, and returns the seconds to pause."""
        nodes = sorted(_members(batch[0]), key=lambda node: node != self._core.node)
        self._due[batch[0].group] = self._clock.monotonic() + self._retry_s
        at = await self._indexes_ahead(nodes[0], [entry.group for entry in batch])
        if not at:
            return self._retry_s
        request = _Request(digests=_Request.DIGESTS_INCLUDED, groups=at, digest_at=at, background=True)
        answers = await asyncio.gather(*(self._ask(node, request) for node in nodes))
        seen, now = [replica for answer in answers for replica in answer], self._clock.monotonic()
        for entry in (entry for entry in batch if entry.group in at):
            comparison = compare_replicas(entry, seen)
            if is_complete := len(comparison.digests) == len(nodes):
                self._results.record(
                    entry, comparison.applied_index, comparison.digests, self._clock.wall_ms() / 1000
                )
            is_well = is_complete and entry.group not in self._results.by_group
            self._due[entry.group] = now + (self._interval_s if is_well else self._retry_s)
        rest_s = sum(one.keys / KEYS_PER_S + one.bytes / BYTES_PER_S for _, one in seen) / len(nodes)
        return rest_s + len(at) / GROUPS_PER_S

    async def _indexes_ahead(self, node: int, groups: list[int]) -> dict[int, int]:
        """Returns an upcoming log index at which to compare each group, for as many as fit in a batch."""
        request = _Request(digests=_Request.DIGESTS_OMITTED, groups=groups)
        ahead, reading = await indexes_ahead(lambda: self._ask(node, request))
        sizes = {replica.group: replica.status.bytes for replica in reading}
        at: dict[int, int] = {}
        size = 0
        for group in (group for group in groups if group in ahead):
            size += sizes[group]
            if at and size > BATCH_BYTES:
                break
            at[group] = ahead[group]
        return at

    async def _ask(self, node: int, request: pb.ListReplicasRequest) -> list[NodeReplica]:
        """Fetches the status of a node's replicas, or returns an empty list if it does not answer."""
        answer = pb.ListReplicasResponse()
        try:
            if node == self._core.node:
                answer = await self._own_replicas(request)
            else:
                address = self._core.addresses.address(node)
                answer = await self._forwarder.ask(address, request, TIMEOUT_S)
        except HoldfastError as error:
            log.debug("replica.not_compared node=%d: %s", node, error)
        replicas = (*answer.replicas, *answer.placement) if answer.node == node else ()
        return [NodeReplica(node, replica) for replica in replicas]


def _members(entry: MapEntry) -> set[int]:
    return {replica.node for replica in entry.replicas}


def _go_together(one: MapEntry, other: MapEntry) -> bool:
    """Returns whether two groups can be compared in the same batch.

    The placement group goes alone, because a node computes its digest before waiting for the shards' indexes.
    """
    return _members(one) == _members(other) and bool(one.namespace) == bool(other.namespace)
