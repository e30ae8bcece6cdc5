"""The nemesis `compaction`: only a new snapshot proves its effect."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast_chaos.cluster.admin import Replica
from holdfast_chaos.nemesis import compaction
from holdfast_chaos.nemesis.fault_context import FaultContext

pytestmark = pytest.mark.extended


def compacted(monkeypatch: Any, *, every: int) -> tuple[FaultContext, int]:
    """The fault on one replica that takes a snapshot after some writes, and the number of writes."""
    writes = 0

    async def write(_: Any) -> None:
        nonlocal writes
        writes += 1

    async def replicas() -> tuple[Any, ...]:
        return (Replica(1, 2, True, 1, 0, 0, 100 + 7 * (writes // every), ""),)

    async def act() -> FaultContext:
        cluster: Any = SimpleNamespace(admin=SimpleNamespace(all_replicas=replicas))
        fault = FaultContext(cluster, random.Random(1), [], 0.0, lambda _: None)
        await compaction.compaction(fault)
        return fault

    monkeypatch.setattr(compaction, "write", write)
    return asyncio.run(act()), writes


def test_it_writes_until_a_replica_takes_a_snapshot(monkeypatch):
    """An older snapshot proves nothing."""
    fault, writes = compacted(monkeypatch, every=5)

    assert fault.proofs == ["snapshots: group 2 of node 1 at 107"]
    assert writes == 5


def test_it_gives_up_without_a_snapshot(monkeypatch):
    """After a limited number of writes, and without a proof."""
    fault, writes = compacted(monkeypatch, every=10_000)

    assert fault.proofs == []
    assert writes == compaction.WRITES_MAX
