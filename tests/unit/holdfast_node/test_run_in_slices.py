"""Work in slices, on a clock that only the work and the test move."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
from holdfast_node.run_in_slices import PAUSE_S, SLICE_S, run_in_slices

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
