"""All workloads through the SDK's fake client: the checkers accept the records."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast_chaos.history.operation import Ending, pair
from holdfast_chaos.history.record import Type
from holdfast_chaos.plan.workload_generators import GENERATORS
from holdfast_chaos.record_check import check_record
from holdfast_chaos.verdict import Verdict, overall

from tests.unit.holdfast_chaos.runs import Desk

pytestmark = pytest.mark.extended

# test_watchers.py covers watchers. The fake's clock stands still, so no key expires.
WORKLOADS = sorted(set(GENERATORS) - {"cache", "fleet", "watch", "ttl"})


def run(desk: Desk, checks: int = 150) -> None:
    async def act() -> None:
        client_pool = desk.client_pool()
        await client_pool.open()
        left = itertools.count(checks, -1)
        await client_pool.run(lambda: next(left) <= 0)
        await client_pool.read_finally()

    asyncio.run(act())


@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_faultless_cluster_is_valid(tmp_path: Path, workload: str) -> None:
    """For every workload and all its operations."""
    desk = Desk(tmp_path, workload)
    run(desk, 400)
    told = check_record(desk.record())

    assert overall(told) is Verdict.VALID, told


@pytest.mark.parametrize("happened", [False, True])
def test_a_write_of_unknown_outcome_does_not_break_a_run(tmp_path: Path, happened: bool) -> None:
    """Whether or not it took effect."""
    desk = Desk(tmp_path)
    for _ in range(5):
        desk.client.fail_next("put", Outcome.UNKNOWN, happened=happened)
    run(desk, 400)
    record = desk.record()
    told = check_record(record)

    assert sum(operation.outcome.value == "info" for operation in pair(record.events)) == 5
    assert overall(told) is Verdict.VALID, told


def test_final_reads_are_retried(tmp_path: Path) -> None:
    """A cluster that has just healed may refuse at first."""
    desk = Desk(tmp_path)
    run(desk, 50)
    for _ in range(3):
        desk.client.fail_next("get", Reason.NO_QUORUM)

    async def act() -> None:
        client_pool = desk.client_pool()
        await client_pool.open()
        await client_pool.read_finally()

    before = desk.recorder.counts.copy()
    asyncio.run(act())

    assert desk.recorder.counts - before
    final = pair(desk.record().events)[-1]
    assert final.is_ok


def test_a_blocked_part_blocks_only_its_own_workers(tmp_path: Path) -> None:
    """The client continues in the other parts."""
    desk = Desk(tmp_path, "set")
    stuck = asyncio.Event()
    answer = desk.client.get

    async def get(key: str, **how: Any) -> Any:
        if key.startswith("set/0"):
            await stuck.wait()
        return await answer(key, **how)

    def is_over() -> bool:
        if desk.recorder.counts[Ending.OK] >= 200:
            stuck.set()
        return stuck.is_set()

    async def act() -> None:
        desk.client.get = get  # type: ignore[method-assign, assignment]
        client_pool = desk.client_pool()
        await client_pool.open()
        await client_pool.run(is_over)

    asyncio.run(act())
    parts = Counter((e.key or "")[:5] for e in desk.events() if e.type is Type.INVOKE)

    assert 0 < parts["set/0"] < 10
    assert min(parts["set/1"], parts["set/2"]) > 50
