"""How a worker that loses its leases delays the starts of jobs, and how many it starts at a time."""

from __future__ import annotations

import asyncio
import time

import pytest
from holdfast_worker import backoff


def test_only_repeated_losses_delay_the_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backoff.random, "uniform", max)
    starts, delays = backoff.Backoff(), []
    for now in (10, 20, 30, 40, 50, 60, 200):
        for _ in range(3):  # jobs
            starts.record_loss(now - 5, now)
        delays.append(starts.delay_s(now))
        assert starts.delay_s(now + backoff.CALM_S) == 0
    assert delays == [0, 2, 4, 8, 16, 30, 0]


def test_losses_that_never_pause_keep_raising_the_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backoff.random, "uniform", max)
    starts = backoff.Backoff()
    for now in range(10, 50):
        starts.record_loss(now - 5, now)
    assert starts.delay_s(50) == backoff.LAST_S


@pytest.mark.parametrize(("losses", "at_a_time"), [(0, 16), (1, 16), (2, 8), (3, 4), (9, 1)])
def test_repeated_losses_lower_how_many_of_the_waiting_jobs_start(losses: int, at_a_time: int) -> None:
    async def count_starts() -> int:
        starts = backoff.Backoff()
        waiting = [asyncio.create_task(starts.acquire()) for _ in range(100)]
        await asyncio.sleep(0)
        for at in range(-losses, 0):
            starts.record_loss(time.monotonic() + at - 0.5, time.monotonic() + at)
        for _ in range(backoff.STARTING_MAX):
            starts.release()
        for _ in waiting:
            await asyncio.sleep(0)
        return sum(each.done() for each in waiting) - backoff.STARTING_MAX

    assert asyncio.run(count_starts()) == at_a_time
