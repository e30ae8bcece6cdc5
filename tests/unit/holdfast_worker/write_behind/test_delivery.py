"""How often a job searches for marks that it can forget, in virtual time."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from holdfast_worker.write_behind import delivery
from holdfast_worker.write_behind.marks import Mark

from tests.virtual.world import run


@pytest.mark.parametrize(
    ("marks", "scan_s", "starts_s"),
    [(1, 0, [0, 30, 60]), (100, 0, [0, 1, 2]), (100, 2, [0, 22, 44]), (100, 60, [0, 90, 180])],
    ids=["few marks", "many marks", "long scans", "outage"],
)
def test_the_refused_changes_are_scanned_seldom_but_the_pause_is_bounded(
    monkeypatch, marks, scan_s, starts_s
):
    async def scenario(_world):
        clock, scans = asyncio.get_running_loop().time, asyncio.Queue()
        monkeypatch.setattr(delivery, "time", SimpleNamespace(monotonic=clock))

        async def take(*_, **__):
            scans.put_nowait(clock())
            await asyncio.sleep(scan_s)
            return SimpleNamespace(changes=[], next=b"", complete_ms=1)

        client = SimpleNamespace(changes=SimpleNamespace(take=take))
        table = SimpleNamespace(marks={Mark(b"k", 1 + at) for at in range(marks)}, neighbours=None)
        job = SimpleNamespace(client=client, job=SimpleNamespace(destination=""))
        began = clock()
        task = asyncio.create_task(
            delivery.Delivery(job, None, SimpleNamespace(table=table), None).sweep_marks()
        )
        found = [await scans.get() - began for _ in starts_s]
        task.cancel()
        return found

    assert run(scenario) == pytest.approx(starts_s, rel=0.1, abs=0.1)
