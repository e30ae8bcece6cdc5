"""Stops all nodes at one moment and copies their WALs, to compare what they had reported with their disks.

An answer must wait for a sync. If it does not, it comes only milliseconds too early, and a loss of power
reveals that only if it hits the right nodes in that time. This fault looks at all nodes at once, right after
an election, when most answers depend on recent data. The nodes run on disks that hold only synced data.

In the record: a note `frozen`, `{"number": n, "groups": {group: {"members", "term", "commit"}}}`, with what
the nodes had reported before. The copies are in `frozen/n/NODE` of the cluster's folder. They are read at the
end of the run (`workloads/replica_monitor.py`), because that takes seconds.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final

from holdfast_chaos.cluster.admin import Admin, Replica, poll_replicas
from holdfast_chaos.cluster.layout import FROZEN, WAL
from holdfast_chaos.cluster.node_process import NodeProcess
from holdfast_chaos.nemesis.fault_context import FaultContext

FREEZES_MAX: Final = 2
AGAIN_S: Final = 0.03
LAST_S: Final = 0.05
LATER_S: Final = 0.15
"""The maximum delay after an election.

Half of the freezes are delayed, so that new entries have been committed by then.
"""


async def freeze(fault: FaultContext) -> None:
    """Pauses all nodes just after an election, and copies their write-ahead logs to check what is on disk."""
    cluster = fault.cluster
    latest: dict[int, tuple[Replica, ...]] = {}
    elected = asyncio.Event()
    pollers = [
        asyncio.ensure_future(_poll_node(cluster.admin, number, latest, elected))
        for number in cluster.numbers
    ]
    frozen = 0
    try:
        while frozen < FREEZES_MAX and fault.should_continue:
            with suppress(TimeoutError):
                async with asyncio.timeout(fault.remaining_s):
                    await elected.wait()
            if elected.is_set() and fault.rng.random() < 0.5:
                await asyncio.sleep(fault.rng.uniform(0, LATER_S))
            elected.clear()
            # The latest reports depend on the most recent data.
            last = await asyncio.gather(*(cluster.admin.replicas(n, LAST_S) for n in cluster.numbers))
            latest.update((n, own) for n, own in zip(cluster.numbers, last, strict=True) if own)
            claims = _claims(chain.from_iterable(latest.values()))
            if not claims:
                await asyncio.sleep(AGAIN_S)
                continue
            number = len(cluster.frozen)
            folder = cluster.home / FROZEN / str(number)
            try:
                await asyncio.to_thread(_copy_wals, list(cluster.nodes.values()), folder)
            except shutil.Error, FileNotFoundError:  # a node is starting and removes old files
                shutil.rmtree(folder, ignore_errors=True)
                await asyncio.sleep(AGAIN_S)
                continue
            frozen += 1
            cluster.frozen.append(number)
            fault.note("frozen", {"number": number, "groups": claims})
            fault.prove(f"{len(cluster.nodes)} nodes were stopped")
    finally:
        for task in pollers:
            task.cancel()
        await asyncio.gather(*pollers, return_exceptions=True)
    await fault.wait_until_end()


async def _poll_node(
    admin: Admin, number: int, latest: dict[int, tuple[Replica, ...]], elected: asyncio.Event
) -> None:
    """Stores a node's newest report in `latest`, and sets `elected` when it wins an election."""
    terms: dict[int, int] = {}
    async for replicas in poll_replicas(admin, number):
        latest[number] = replicas or latest.get(number, ())
        for replica in replicas:
            known = terms.setdefault(replica.group, replica.term)
            if replica.is_leader and replica.term > known:
                terms[replica.group] = replica.term
                elected.set()


def _claims(replicas: Iterable[Replica]) -> dict[str, dict[str, Any]]:
    """Returns the members, term and highest commit index of each group that has a leader."""
    by_group: dict[int, list[Replica]] = {}
    for replica in replicas:
        by_group.setdefault(replica.group, []).append(replica)
    claims = {}
    for group, own in by_group.items():
        leaders = [replica for replica in own if replica.is_leader]
        if leaders:
            claims[str(group)] = {
                "members": list(leaders[0].members),
                "term": max(leader.term for leader in leaders),
                "commit": max(replica.commit_index for replica in own),
            }
    return claims


def _copy_wals(nodes: Iterable[NodeProcess], folder: Path) -> None:
    """Pauses all running nodes, copies their WALs into one folder per node id, and resumes them.

    Nodes that another fault has paused stay paused. Raises shutil.Error or FileNotFoundError if a WAL changed
    during the copy.
    """
    stopped = [node for node in nodes if node.is_running and not node.is_paused]
    try:
        for node in stopped:
            node.pause()
        for node in nodes:
            shutil.copytree(node.spec.stored / WAL, folder / str(node.id) / WAL)
    finally:
        for node in stopped:
            node.resume()
