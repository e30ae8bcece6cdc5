"""bench.pacing: operations start in the order of their due times, from which latency counts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from holdfast_cli.tools.bench.pacing import GRACE_S, TIMER_S, DueOperation, Pace, Schedule
from hypothesis import given
from hypothesis import strategies as st


class Clockwork:
    """An event loop whose time the test sets."""

    def __init__(self) -> None:
        self.now = 0.0
        self.timers: list[tuple[float, Callable[[], object]]] = []
        self._loop = asyncio.new_event_loop()

    def clock(self) -> float:
        return self.now

    def create_future(self) -> asyncio.Future[DueOperation | None]:
        return self._loop.create_future()

    def call_later(self, delay: float, callback: Callable[[], object], /) -> Any:
        self.timers.append((self.now + delay, callback))

    def ring(self, late: float = 0.0) -> None:
        """Advances the time to the only timer, and fires it."""
        ((at, callback),) = self.timers
        self.timers.clear()
        self.now = at + late
        callback()

    def close(self) -> None:
        self._loop.close()


@pytest.fixture
def world():
    made = Clockwork()
    yield made
    made.close()


def schedule_of(
    world: Clockwork, rate: float = 10.0, end: float = 100.0, last: int | None = None
) -> Schedule:
    return Schedule(Pace(0.0, rate), end, last, world, world.clock)


def test_an_early_caller_waits_for_the_due_time(world: Clockwork) -> None:
    """One timer serves all callers. Latency counts from the due time."""
    schedule = schedule_of(world)
    assert schedule.overdue() == DueOperation(0.0, 0.0)
    first, second = schedule.wait(), schedule.wait()

    world.ring()
    world.ring()

    assert {first.result(), second.result()} == {DueOperation(0.1, 0.1), DueOperation(0.2, 0.2)}
    assert world.timers == []


def test_latency_of_an_overdue_operation_counts_from_its_due_time(world: Clockwork) -> None:
    """No coordinated omission: a caller that was busy for a second starts ten overdue operations."""
    schedule = schedule_of(world)
    world.now = 0.95

    taken = [schedule.overdue() for _ in range(10)]

    assert [round(operation.counts_from, 6) for operation in taken if operation] == [
        n / 10 for n in range(10)
    ]
    assert schedule.overdue() is None


def test_only_the_delay_of_a_timer_is_subtracted(world: Clockwork) -> None:
    """If the timer is late, latency counts from at most one timer step after the due time."""
    schedule = schedule_of(world)
    world.now = 0.05
    schedule.overdue()
    early, late = schedule.wait(), schedule.wait()

    world.ring(late=TIMER_S / 2)
    world.ring(late=0.05)

    assert {round(done.result().counts_from, 6) for done in (early, late)} == {  # type: ignore[union-attr]
        round(0.1 + TIMER_S / 2, 6), round(0.2 + TIMER_S, 6),
    }  # fmt: skip


def test_the_end_releases_waiting_callers(world: Clockwork) -> None:
    """Operations that are due at the end or later do not start. `stop` can only move the end forward."""
    schedule = schedule_of(world, end=5.0)
    schedule.overdue()
    waiting = schedule.wait()
    schedule.stop(9.0)
    assert (waiting.done(), schedule.count_not_begun()) == (False, 49)

    schedule.stop(0.1)

    assert waiting.result() is None
    assert schedule.wait().result() is None
    assert schedule.count_not_begun() == 0


def test_operations_that_never_started_are_counted(world: Clockwork) -> None:
    """Ten were due and one started, so nine are counted, or fewer if there is a maximum."""
    for last, count_not_begun in ((None, 9), (4, 3), (100, 9)):
        world.now = 0.0
        schedule = schedule_of(world, end=1.0, last=last)
        schedule.overdue()
        world.now = 1.0 + GRACE_S

        assert schedule.overdue() is None
        assert schedule.wait().result() is None
        assert schedule.count_not_begun() == count_not_begun


def test_no_more_than_last_operations_start(world: Clockwork) -> None:
    """All callers are released after the last operation."""
    schedule = schedule_of(world, end=float("inf"), last=2)
    first, second, third = schedule.wait(), schedule.wait(), schedule.wait()

    world.ring()
    world.ring()

    assert [operation.result() for operation in (first, second, third)].count(None) == 1
    assert (schedule.wait().result(), schedule.count_not_begun()) == (None, 0)


def test_the_backlog_of_the_warm_up_is_dropped(world: Clockwork) -> None:
    """Operations that were due before neither start nor count as not started."""
    schedule = schedule_of(world, end=2.0)
    world.now = 1.0

    schedule.skip_before(1.0)

    assert schedule.overdue() == DueOperation(1.0, 1.0)
    assert schedule.overdue() is None
    assert schedule.count_not_begun() == 9


def test_a_cancelled_caller_takes_no_operation(world: Clockwork) -> None:
    """The next caller gets it."""
    schedule = schedule_of(world)
    schedule.overdue()
    waiting, gone = schedule.wait(), schedule.wait()
    gone.cancel()

    world.ring()

    assert waiting.result() == DueOperation(0.1, 0.1)


def test_due_times_are_even_over_all_processes() -> None:
    """Two processes that make 10/s together have due times every 100 ms."""
    paces = [Pace(100.0, 5.0, share / 2) for share in range(2)]
    due = sorted(pace.due(number) for pace in paces for number in range(3))

    assert [round(at, 6) for at in due] == [100.0, 100.1, 100.2, 100.3, 100.4, 100.5]


@given(st.floats(0.1, 1e5), st.integers(0, 10_000), st.sampled_from([0.0, 0.25, 0.5]))
def test_due_operations_are_counted_exactly(rate: float, number: int, phase: float) -> None:
    """Half an interval after the due time of operation n, n + 1 operations were due."""
    pace = Pace(0.0, rate, phase)

    assert pace.due_before(pace.due(number) + 0.5 / rate) == number + 1
    assert pace.due_before(-1.0) == 0
