"""The times at which requests of a gateway are due."""

from __future__ import annotations

import asyncio

import pytest

from bench.arrivals import BURST_S, arrivals, due_at, due_until
from bench.mixed_row import bisected, with_failures
from bench.tally import Tally


@pytest.mark.parametrize("rate", [36_000.0, 12_000.0, 500.0, 7.0])
def test_time_and_number_of_a_request_agree(rate):
    """No request is early, and none is left out."""
    for burst in range(0, 3000, 7):
        elapsed = burst * BURST_S + BURST_S / 2
        until = due_until(elapsed, rate)

        assert all(due_at(number, rate) <= elapsed for number in range(max(0, until - 3), until))
        assert due_at(until, rate) > elapsed - BURST_S


def test_a_second_has_the_whole_rate():
    """36 000 requests, 36 per millisecond."""
    assert due_until(1.0005, 36_000.0) == 36_000
    assert due_until(0.0015, 36_000.0) == 36


def test_a_failed_request_counts_with_the_timeout():
    """Quick refusals must not improve a percentile."""
    from array import array

    assert list(with_failures(array("d", [0.001, 0.002]), 2)) == [0.001, 0.002, 5.0, 5.0]


def test_the_search_bisects_the_rate():
    """It begins at a quarter of the rate that was too high."""
    assert bisected(0.0, 36_000.0, 0) == 9_000.0
    assert bisected(0.0, 9_000.0, 1) == 4_500.0
    assert bisected(9_000.0, 36_000.0, 1) == 22_500.0


def test_every_request_is_due_once():
    """Whatever the pauses are. The lateness of the generator is recorded."""
    tally = Tally()

    async def came() -> list[int]:
        return [n async for numbers, _ in arrivals(5_000.0, 0.05, tally, lambda _: 0.003) for n in numbers]

    assert asyncio.run(came()) == list(range(250))
    assert tally.late
    assert min(tally.late) >= 0
