"""How long a worker waits before it restarts the jobs whose leases it has lost."""

from __future__ import annotations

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
