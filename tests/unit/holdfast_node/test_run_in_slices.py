"""Work in slices, on a clock that only the work and the test move."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator

import pytest
from holdfast_node.run_in_slices import PAUSE_S, SLICE_S, Slices, run_in_slices

from tests import counted_time
from tests.unit.holdfast_node.scripted import Clock


class Work:
    """Ten equal steps. The first slice has run."""

    def __init__(self, step_s: float) -> None:
        self.clock = Clock()
        self.steps_taken = 0
        self.timers: list[Callable[[], None]] = []
        self.took: list[float] = []
        run_in_slices(
            self._steps(step_s),
            self.clock.monotonic,
            lambda _, act: self.timers.append(act),
            self.took.append,
        )

    def _steps(self, step_s: float) -> Iterator[None]:
        for _ in range(10):
            self.clock.now += step_s
            self.steps_taken += 1
            yield

    def continue_after(self, seconds: float) -> None:
        self.clock.now += seconds
        self.timers.pop()()


def test_work_that_takes_no_time_is_done_at_once() -> None:
    work = Work(0)

    assert (work.steps_taken, work.timers, work.took) == (10, [], [0])


def test_slow_work_takes_several_slices_and_its_pauses_do_not_count() -> None:
    work = Work(0.6 * SLICE_S)
    progress = [work.steps_taken]

    while work.timers:
        work.continue_after(PAUSE_S)
        progress.append(work.steps_taken)

    assert progress == [2, 4, 6, 8, 10, 10]
    assert work.took == [pytest.approx(6 * SLICE_S)]


def test_an_overloaded_loop_delays_the_work_only_once() -> None:
    """Otherwise the reports of a busy node would be so late that it counts as down."""
    work = Work(2 * SLICE_S)

    work.continue_after(0.2)

    assert (work.steps_taken, work.timers) == (10, [])


def steps_of(clock: Clock, count: int, step_s: float) -> Iterator[int]:
    for number in range(count):
        clock.now += step_s
        yield number


@pytest.mark.parametrize("turn_s", [0, 0.0005, 0.002, 0.02, 0.3])
def test_work_ends_within_a_turn_and_seven_times_its_duration(turn_s: float) -> None:
    """Otherwise the memory reports of a busy node with many shards would be late enough to look silent."""
    clock = Clock()
    began = clock.now
    slices = Slices(clock.monotonic)
    steps = steps_of(clock, 1000, 0.0001)

    while (pause_s := slices.work(steps)) is not None:
        clock.now += pause_s + turn_s
        slices.resume()

    assert clock.now - began <= 7 * slices.worked_s + turn_s


def test_consecutive_short_tasks_share_a_time_slice() -> None:
    """Otherwise the digests of many small shards would be computed without any pause."""
    clock = Clock()
    slices = Slices(clock.monotonic, rest_factor=10)

    pauses = [slices.work(steps_of(clock, 1, 0.4 * SLICE_S)) for _ in range(3)]

    assert pauses == [None, None, pytest.approx(12 * SLICE_S)]


def test_the_loop_runs_between_the_slices_of_a_coroutine() -> None:
    clock = Clock()
    seen: list[object] = []

    async def collect() -> list[None]:
        asyncio.get_running_loop().call_soon(seen.append, "a call")
        return await Slices(clock.monotonic).collect(map(seen.append, steps_of(clock, 4, 0.6 * SLICE_S)))

    assert len(counted_time.run(collect())) == 4
    assert seen == [0, 1, "a call", 2, 3]
