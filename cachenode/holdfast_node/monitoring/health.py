"""The health of a node, for probes, load balancers and people.

- Alive: the process answers. Where a restart helps, it ends by itself (stopped_replicas.py, memory.py,
  disk_watch.py).
- Ready: the node serves all of its replicas. Each has a leader confirmed by a majority and has applied its
  log. Only the placement group may lack a majority, if the node has shards and knows the permissions.

A node without a quorum, or one that still loads its data, is alive but not ready; a restart would not help. A
node without replicas is ready once its cluster has contacted it.

The gRPC health service reports the node as a whole (''), and each shard as "shard/<group>". A shard that has
been split, merged or moved away is unknown.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from holdfast._shared.http.pages import Page

log = logging.getLogger(__name__)

# Above this offset, the group clock may have to jump when this node becomes leader
# (docs/internals/state-machine.md#time).
CLOCK_OFFSET_MS_MAX = 500
INTERVAL_S = 0.5


class ReplicaCondition(NamedTuple):
    """The status of one local replica.

    Attributes:
        stopped: Why the replica has stopped, or empty while it runs.
        catching_up: Whether it is still applying the entries that its log held at startup or when it became
            leader.
        is_placement: Whether it belongs to the placement group, which shards do not need in order to serve.
    """

    group: int
    has_quorum: bool
    stopped: str
    catching_up: bool = False
    is_placement: bool = False

    @property
    def serves(self) -> bool:
        """Whether the replica's shard serves reads at every level, and writes through its leader."""
        return self.has_quorum and not self.stopped and not self.catching_up


class NodeCondition(NamedTuple):
    """The status of a node at one moment, from which its health is derived.

    Attributes:
        clock_offset_ms: The offset of the node's wall clock from the median of all nodes.
        in_cluster: Whether the placement group has contacted this process, and a majority of its nodes is
            connected.
        disk_shortage: A message about missing disk space, or empty if there is enough.
        warnings: Problems that do not prevent serving.
        knows_permissions: Whether the node has a copy of the access table. Without one it serves no calls.
        doubts_permissions: Whether calls wait until the placement leader has confirmed that copy.
        is_migrating: Whether the cluster is still below the floor, so that the node serves no calls.
        disk_fault: Why the disk is unusable, or empty if it works.
    """

    replicas: tuple[ReplicaCondition, ...]
    clock_offset_ms: int
    disk_full: bool
    closing: bool
    in_cluster: bool = True
    disk_shortage: str = ""
    warnings: tuple[str, ...] = ()
    knows_permissions: bool = True
    doubts_permissions: bool = False
    disk_fault: str = ""
    is_migrating: bool = False


class Health(NamedTuple):
    """The health of a node. It can have problems and still be ready."""

    alive: bool
    ready: bool
    problems: tuple[str, ...]


def assess(condition: NodeCondition) -> Health:
    """Derives the health of a node from its state."""
    problems = [
        text
        for text in ("the node is shutting down" if condition.closing else "", condition.disk_fault)
        if text
    ]
    ready = not problems
    if condition.disk_full:  # listed first, because it may be why replicas lack a quorum
        ready = False
        problems.append(
            condition.disk_shortage or "the data disk is full: writes are refused until space is freed"
        )
    for replica in condition.replicas:
        if replica.stopped:
            ready = False
            problems.append(f"shard/{replica.group} has stopped: {replica.stopped}")
        elif replica.is_placement and not replica.has_quorum:
            ready &= condition.knows_permissions and any(
                not other.is_placement for other in condition.replicas
            )
            problems.append("the placement group has no leader confirmed by a majority")
        elif not replica.has_quorum:
            ready = False
            problems.append(f"shard/{replica.group} has no leader confirmed by a majority")
        elif replica.catching_up:
            ready = False
            problems.append(f"shard/{replica.group} is still applying its log")
    waits = list(_waits_for_cluster(condition))
    ready &= not waits
    problems += waits
    if abs(condition.clock_offset_ms) > CLOCK_OFFSET_MS_MAX:
        problems.append(f"the wall clock is {condition.clock_offset_ms} ms off the nodes' median")
    return Health(True, ready, (*problems, *condition.warnings))


def _waits_for_cluster(condition: NodeCondition) -> Iterator[str]:
    """Yields what the node still needs from the other nodes before it can serve."""
    if condition.doubts_permissions:
        yield "calls wait until the placement leader has confirmed this node's permissions"
    if condition.is_migrating:
        yield "the migration of the data needs a majority of the placement group on this version"
    if not condition.replicas and not condition.in_cluster:
        yield "the node has no shards, and its cluster has not contacted it yet"


def serving(condition: NodeCondition) -> dict[str, bool]:
    """Returns, for each name of the gRPC health service, whether it is SERVING."""
    names = {"": assess(condition).ready}
    for replica in condition.replicas:
        names[f"shard/{replica.group}"] = replica.serves and not (condition.closing or condition.disk_fault)
    return names


def page(result: Health, ok: bool) -> Page:
    """Renders the health as a JSON page with status 200 or 503."""
    document = {"ok": ok, "alive": result.alive, "ready": result.ready, "problems": result.problems}
    return Page(200 if ok else 503, "application/json", json.dumps(document).encode() + b"\n")


def starting_pages(
    why: Callable[[], str] = lambda: "the node is starting: it loads its data",
) -> Mapping[str, Callable[[], Page]]:
    """Returns the probe pages of a starting node, which is alive but not ready."""
    return {
        "/healthz": lambda: page(Health(True, False, (why(),)), True),
        "/readyz": lambda: page(Health(True, False, (why(),)), False),
    }


class HealthReporter:
    """Keeps the statuses of the gRPC health service up to date.

    Before the first report, the node as a whole is not serving.

    Attributes:
        statuses: For each name, whether it is SERVING.
        changed: An event that is set, and then replaced, when the statuses change.
    """

    def __init__(self, condition: Callable[[], NodeCondition], interval_s: float = INTERVAL_S) -> None:
        self.statuses = {"": False}
        self.changed = asyncio.Event()
        self._condition = condition
        self._interval_s = interval_s
        self._is_clock_off = False
        self._reported: NodeCondition | None = None

    async def run(self) -> None:
        """Updates the statuses periodically until cancelled."""
        while True:
            self.report()
            await asyncio.sleep(self._interval_s)

    def report(self) -> None:
        """Updates the gRPC health statuses. A shard that has left this node becomes unknown."""
        condition = self._condition()
        was_off, self._is_clock_off = self._is_clock_off, abs(condition.clock_offset_ms) > CLOCK_OFFSET_MS_MAX
        if self._is_clock_off and not was_off:
            log.warning("node.clock_off: %d ms from the nodes' median; check NTP", condition.clock_offset_ms)
        condition = condition._replace(clock_offset_ms=0)  # no status depends on it
        if condition == self._reported:
            return
        self._reported, statuses = condition, serving(condition)
        if statuses != self.statuses:
            self.changed.set()
            self.statuses, self.changed = statuses, asyncio.Event()
