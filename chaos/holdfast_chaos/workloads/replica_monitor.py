"""Records the state of all replicas, during a run and at its end.

The notes: `leader` when a node is first seen as leader of a term; `digest` of every replica at intervals, and
with `final` when all replicas of each group have reached the same index; `entry` and `durable` for the
entries and terms in each node's WAL, and `disks` for the copies made by the nemesis `freeze`, all read with
`holdfast wal dump`; `unwell` for complaints of `holdfast cluster check`, plans that have not ended, and
replicas that belong to no group in the map.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict
from itertools import chain
from pathlib import Path
from typing import Any, Final

from holdfast_chaos.cluster import wal_dump
from holdfast_chaos.cluster.admin import CALL_ERRORS, Replica, at_same_index
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.holdfast_cli import run_cli
from holdfast_chaos.cluster.layout import FROZEN
from holdfast_chaos.cluster.wal_dump import Entry
from holdfast_chaos.workloads.recorder import Recorder

POLL_S: Final = 0.2
DIGEST_EVERY: Final = 10
"""The number of polls between two recordings of the digests."""
SETTLE_S: Final = 20.0
WELL_WITHIN_S: Final = 90.0
"""The time that the cluster gets to become healthy again.

It includes the planner's own plans, such as replacing a node that lost its disk.
"""
AGAIN_S: Final = 1.0
ENTRIES_MAX: Final = 300
"""The limit on recorded log entries per node and group, which keeps the record readable."""


class ReplicaMonitor:
    """Watches the replicas of a cluster."""

    def __init__(self, cluster: Cluster, recorder: Recorder, poll_s: float = POLL_S) -> None:
        self._poll_s = poll_s
        self._cluster = cluster
        self._recorder = recorder
        self._terms: set[tuple[int, int, int]] = set()

    async def run(self) -> None:
        """Records new leaders and periodic digests until the task is cancelled."""
        polls = 0
        while True:
            polls += 1
            with_digests = polls % DIGEST_EVERY == 0
            replicas = await self._cluster.admin.all_replicas(timeout_s=0.5, digests=with_digests)
            self._record_leaders(replicas)
            if with_digests:
                self._record_digests(replicas, final=False)
            await asyncio.sleep(self._poll_s)

    def _record_leaders(self, replicas: tuple[Replica, ...]) -> None:
        for replica in replicas:
            name = (replica.group, replica.term, replica.node)
            if replica.leads and name not in self._terms:
                self._terms.add(name)
                value = {"term": replica.term, **_of_placement(replica)}
                self._recorder.note("leader", value, node=replica.node, group=replica.group)

    def _record_digests(self, replicas: tuple[Replica, ...], *, final: bool) -> None:
        for replica in replicas:
            if replica.digest:
                value = {"digest": replica.digest, **_of_placement(replica)}
                self._recorder.note(
                    "digest",
                    {**value, "final": True} if final else value,
                    node=replica.node,
                    group=replica.group,
                    applied_index=replica.applied_index,
                )

    async def settle(self) -> None:
        """Waits up to `SETTLE_S` for each group's replicas to converge, then records their digests."""
        loop = asyncio.get_running_loop()
        end = loop.time() + SETTLE_S
        while True:
            replicas = await self._cluster.admin.all_replicas(digests=True)
            self._record_leaders(replicas)
            if at_same_index(replicas) or loop.time() > end:
                break
            await asyncio.sleep(POLL_S)
        self._record_digests(replicas, final=True)

    async def record_health(self) -> None:
        """Waits for the cluster to become healthy, and records any problems that remain."""
        loop = asyncio.get_running_loop()
        end = loop.time() + WELL_WITHIN_S
        while True:
            ills = await self._health_problems()
            if not ills or loop.time() > end:
                break
            await asyncio.sleep(AGAIN_S)
        for text in ills:
            self._recorder.note("unwell", {"text": text})

    async def _health_problems(self) -> list[str]:
        admin, complaints = self._cluster.admin, []
        try:
            complaints = await self.complaints()
            return [*complaints, *await admin.open_plans(), *await admin.orphaned_replicas()]
        except CALL_ERRORS as error:
            return [*complaints, f"its plans or its map are not available: {error}"]

    async def complaints(self) -> list[str]:
        """Returns the problems that `holdfast cluster check` reports."""
        endpoints = ("--endpoints", self._cluster.endpoints)
        status, out = await run_cli("cluster", "check", *endpoints, "-o", "json")
        answer = out.decode(errors="replace").strip()
        if status and not answer.startswith("["):
            return [answer]
        items, _ = json.JSONDecoder().raw_decode(answer)  # text for people follows the JSON
        return [text for item in items for text in item["complaints"]]

    async def record_logs(self) -> None:
        """Records the terms and committed entries in every node's WAL, even if the node is down.

        Only the last entries are recorded, along with the first ones that differ between nodes.
        """
        committed = {(r.node, r.group): r.commit_index for r in await self._cluster.admin.all_replicas()}
        logs: dict[int, dict[int, list[Entry]]] = {}  # group -> node -> committed entries
        for node in self._cluster.nodes.values():
            dump = await wal_dump.dumped(node.spec.stored)
            for group, log in (await asyncio.to_thread(wal_dump.logs, dump)).items():
                if log.is_retired:
                    continue
                self._recorder.note("durable", {"term": log.term}, node=node.id, group=group)
                until = committed.get((node.id, group), 0)
                logs.setdefault(group, {})[node.id] = [e for e in log.entries if e.index <= until]
        await self._record_frozen()
        for group, by_node in logs.items():
            differing = _differing(by_node.values())[:ENTRIES_MAX]
            for node_id, entries in by_node.items():
                noted = {entry.index for entry in entries[-ENTRIES_MAX:]}.union(differing)
                for entry in entries:
                    if entry.index in noted:
                        self._recorder.note("entry", asdict(entry), node=node_id, group=group)

    async def _record_frozen(self) -> None:
        """Records what the disks held each time that the `freeze` nemesis stopped all nodes."""
        for number in self._cluster.frozen:
            folder = self._cluster.home / FROZEN / str(number)
            disks = {disk.name: await _stats(disk) for disk in folder.iterdir()}
            self._recorder.note("disks", {"number": number, "disks": disks})


async def _stats(disk: Path) -> dict[str, dict[str, Any]]:
    """Summarises each group's log in a copied WAL.

    Raises RuntimeError if the WAL is unreadable, because that must not be mistaken for an empty one.
    """
    dump = await wal_dump.dumped(disk)
    if not dump:
        raise RuntimeError(f"`holdfast wal dump` cannot read the WAL in {disk}")
    return {
        str(group): {
            "term": log.term,
            "last": log.last,
            "terms": log.terms,
            "born": log.born,
            "base": log.base,
            "retired": log.is_retired,
        }
        for group, log in (await asyncio.to_thread(wal_dump.logs, dump)).items()
    }


def _of_placement(replica: Replica) -> dict[str, bool]:
    return {"placement": True} if replica.is_placement else {}


def _differing(logs: Iterable[Sequence[Entry]]) -> list[int]:
    """Returns the indexes at which the logs have different entries."""
    entries_at: dict[int, set[Entry]] = {}
    for entry in chain.from_iterable(logs):
        entries_at.setdefault(entry.index, set()).add(entry)
    return sorted(index for index, entries in entries_at.items() if len(entries) > 1)
