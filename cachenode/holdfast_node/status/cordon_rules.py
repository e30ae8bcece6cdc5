"""Grants a cordon only if the host can stop together with all nodes that are cordoned already.

A request is checked, stored, and checked again before it is granted. Of two conflicting requests, the one
that is stored later sees the other in its second check, so they are never both granted. This holds across
changes of the placement leader.

The placement leader runs this for one request at a time, so that one of several competing hosts wins.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from holdfast._shared import system
from holdfast._shared.hosts import host_of, is_named
from holdfast._shared.protocol.shard_messages import shard_of
from holdfast._shared.status.overview import Overview
from holdfast._shared.status.problems import group_name
from holdfast._shared.status.readiness import UNSAFE_FIELD, Readiness, first_few, is_unsafe
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard
from holdfast.types import Outcome
from holdfast.v1 import placement_pb2 as pb

CATCH_UP_S: Final = 1.0
"""How long a request waits for followers, which are always slightly behind under load."""
SURVEY_PAUSE_S: Final = 0.2


class Layout(NamedTuple):
    """The nodes and groups as the placement group has stored them.

    Attributes:
        groups: The shards and the placement group.
        planned: The groups that open plans are about to create.
        now_ms: The time against which cordons expire.
    """

    nodes: Sequence[pb.Node]
    groups: Sequence[Shard]
    planned: Sequence[Shard]
    now_ms: int

    @property
    def cordoned(self) -> set[int]:
        return {node.id for node in self.nodes if node.cordoned_until_ms > self.now_ms}


class Cluster(Protocol):
    """The interface that the cordon check needs from a cluster. Every method can raise HoldfastError."""

    async def layout(self) -> Layout:
        """Reads the cluster's nodes and groups, including every change committed before the call."""

    async def survey(self) -> Overview:
        """Asks all nodes for the state of their replicas and disks."""

    async def set_cordon(self, node: int, cordon_ms: int | None, *, dry_run: bool) -> pb.Node:
        """Cordons a node without checking that this is safe, and returns the node.

        A `cordon_ms` of 0 ends the cordon, and None changes nothing.
        """


def planned_groups(plans: Iterable[pb.Plan]) -> list[Shard]:
    """Returns the Raft groups that these unfinished plans are about to add to the shard map."""
    return [shard_of(group) for plan in plans if plan.phase != plan.PHASE_RETIRE for group in plan.targets]


async def cordon_host(
    cluster: Cluster, request: pb.CordonHostRequest, lock: asyncio.Lock, only_node: int | None = None
) -> pb.CordonHostResponse:
    """Implements `Placement.CordonHost`. Competing requests should share the lock. Raises HoldfastError.

    With `only_node`, the other nodes at that address are left alone.
    """
    layout = await cluster.layout()
    check = _MajorityCheck(request, layout, only_node)
    check.enforce_exclusive(layout)
    check.enforce(layout)  # before the survey, so that hosts that wait for their turn cost little
    await check.survey(cluster, layout)
    async with lock:
        # A request that has timed out may have left an uncommitted cordon. An empty change waits for it.
        await cluster.set_cordon(min(check.stopping), None, dry_run=request.dry_run)
        layout = await cluster.layout()
        check.enforce(layout)
        warnings = check.enforce_exclusive(layout)
        response = await _store_and_confirm(cluster, request, check, layout.cordoned)
    response.warnings.extend(warnings)
    return response


async def _store_and_confirm(
    cluster: Cluster, request: pb.CordonHostRequest, check: _MajorityCheck, cordoned_before: Collection[int]
) -> pb.CordonHostResponse:
    response = pb.CordonHostResponse()
    try:
        for node in sorted(check.stopping):
            response.nodes.append(await cluster.set_cordon(node, request.cordon_ms, dry_run=request.dry_run))
        latest = await cluster.layout()
        try:
            response.warnings.extend(check.enforce(latest))
        except HoldfastError:
            for node in sorted(check.stopping.difference(cordoned_before)):
                await cluster.set_cordon(node, 0, dry_run=request.dry_run)
            raise
    except HoldfastError as failure:
        if is_unsafe(failure) or request.dry_run or not response.nodes:
            raise
        message = f"the cordon of {request.host} was interrupted before it was granted: {failure.message}"
        reason = Reason.LEADERSHIP_LOST if failure.reason is Reason.NOT_LEADER else failure.reason
        raise error(reason, message, outcome=Outcome.UNKNOWN) from None
    return response


class _MajorityCheck:
    """Checks that every group keeps its majority without the nodes of one host."""

    def __init__(self, request: pb.CordonHostRequest, layout: Layout, only_node: int | None) -> None:
        self._request = request
        self.stopping = {node.id for node in layout.nodes if is_named(request.host, node.address)}
        if only_node is not None:
            self.stopping &= {only_node}
        if not self.stopping:
            hosts = ", ".join(sorted({host_of(node.address) for node in layout.nodes}))
            message = f"there is no node at {request.host[:300]}; the hosts are {hosts}"
            raise error(Reason.CONDITION_FAILED, message, field="host")
        self._cordoned: set[int] = set()
        self._readiness = Readiness()
        self._overview: Overview | None = None

    async def survey(self, cluster: Cluster, layout: Layout) -> None:
        """Asks the nodes which replicas are down or behind. Before this runs, only cordons are considered."""
        deadline = system.monotonic() + CATCH_UP_S
        while True:
            self._overview = await cluster.survey()
            self._readiness.record_commits(self._overview)
            if not any(self._obstacles(layout)) or system.monotonic() >= deadline:
                return
            await asyncio.sleep(SURVEY_PAUSE_S)

    def enforce(self, layout: Layout) -> list[str]:
        """Checks that the host can stop, and returns warnings.

        If it cannot, this raises HoldfastError unless the request is forced.
        """
        host, warnings = self._request.host, []
        # A cordon that ends during the request still counts: its node may have stopped after the survey.
        self._cordoned |= layout.cordoned
        if obstacles := list(self._obstacles(layout)):
            warnings.append(f"without {host}, {first_few(obstacles, '; ')}")
            if not self._request.force:
                raise error(Reason.CONDITION_FAILED, warnings[0], field=UNSAFE_FIELD)
        if dependent := [group_name(group) for group in layout.groups if self._always_needs_host(group)]:
            warnings.append(
                f"these have no majority without {host}, and will be unavailable while it is down:"
                f" {first_few(dependent, ', ')}"
            )
        return warnings

    def enforce_exclusive(self, layout: Layout) -> list[str]:
        """Checks whether the host is already cordoned or draining.

        If so, it raises CONDITION_FAILED for an exclusive request, and otherwise returns a warning.
        """
        held = layout.cordoned | {node.id for node in layout.nodes if node.draining}
        if not any(
            node.id in held and node.id in self.stopping and not node.replaced for node in layout.nodes
        ):
            return []
        host = self._request.host
        text = (
            f"{host} is already cordoned or draining; `holdfast node uncordon {host}` ends that for everyone"
        )
        if self._request.exclusive:
            raise error(Reason.CONDITION_FAILED, text, field=UNSAFE_FIELD)
        return [text]

    def _obstacles(self, layout: Layout) -> Iterator[str]:
        addresses = {node.id: node.address for node in layout.nodes}
        for group in (*layout.groups, *layout.planned):
            remaining = self._remaining(group)
            if len(remaining) == len(group.replicas) or self._always_needs_host(group):
                continue
            must_serve = [] if group in layout.planned else [group]
            reasons = [
                f"node {node} ({addresses.get(node, 'removed')}) {why}"
                for node in remaining
                if (why := self._why_unreliable(node, must_serve))
            ]
            if not _is_majority(len(remaining) - len(reasons), group):
                yield f"{group_name(group)} would have no majority: {', '.join(reasons)}"

    def _why_unreliable(self, node: int, groups: Iterable[Shard]) -> str:
        if node in self._cordoned:
            return "is cordoned, so it may stop too"
        return self._readiness.why_unready(self._overview, node, groups) if self._overview else ""

    def _remaining(self, group: Shard) -> list[int]:
        return [replica.node for replica in group.replicas if replica.node not in self.stopping]

    def _always_needs_host(self, group: Shard) -> bool:
        """Returns whether the group can never have a majority without the host, as with a single replica."""
        return not _is_majority(len(self._remaining(group)), group)


def _is_majority(count: int, group: Shard) -> bool:
    return 2 * count > len(group.replicas)
