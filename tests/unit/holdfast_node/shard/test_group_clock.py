"""The group clock runs evenly, never steps back, and steps forward only with a majority."""

from __future__ import annotations

import pytest
from holdfast_node.shard.group_clock import GroupClock, majority_agrees, median
from hypothesis import given
from hypothesis import strategies as st

WALL = 1_700_000_000_000


def test_the_clock_is_the_last_stamp_plus_the_time_since() -> None:
    """The time since then is measured on this replica's monotonic clock."""
    clock = GroupClock(10.0, WALL)

    assert clock.next(12.5) == WALL + 2500


def test_a_clock_that_was_never_set_is_zero() -> None:
    """Until there is a stamp or a wall clock."""
    clock = GroupClock(10.0)

    assert clock.estimate(1000.0) == 0


def test_the_first_stamp_is_the_median_of_the_walls() -> None:
    """A new group has no earlier stamp that would limit the step."""
    clock = GroupClock(10.0)

    assert clock.steer(10.0, [WALL, WALL + 40_000, WALL + 100], 3)
    assert clock.next(10.0) == WALL + 100


def test_steering_changes_the_rate_by_at_most_one_percent() -> None:
    """A difference below a second is corrected at 1 % at most, and only for the slew time."""
    clock = GroupClock(0.0, WALL)
    clock.next(0.0)
    clock.steer(0.0, [WALL + 900, WALL + 900], 3)

    assert clock.estimate(1.0) == WALL + 1010
    assert clock.estimate(1000.0) == WALL + 1_000_000 + 100


def test_the_clock_steps_forward_when_a_majority_agrees() -> None:
    """It must be more than a second behind, and the clocks of a majority of all voters within a second."""
    clock = GroupClock(0.0, WALL)
    clock.steer(0.0, [WALL + 3_600_000, WALL + 3_600_100], 3)

    assert clock.next(0.0) == WALL + 3_600_000


def test_a_process_that_has_stamped_nothing_catches_up_in_one_step() -> None:
    """The time while it was down has really passed. Corrected later, it would expire keys early."""
    clock = GroupClock(0.0, WALL)
    clock.steer(0.0, [WALL + 700, WALL + 690, WALL + 710], 3)
    first = clock.next(0.0)
    clock.steer(0.0, [WALL + 1400] * 3, 3)

    assert first == WALL + 700
    assert clock.next(0.0) == first


@pytest.mark.parametrize(
    "walls", [[WALL, WALL + 900], [WALL, WALL + 800, WALL + 900], [WALL, WALL + 3_600_000, WALL + 3_600_000]]
)
def test_a_step_ends_at_the_time_that_a_majority_has_passed(walls: list[int]) -> None:
    """Two of three voters, three of five: a minority of fast clocks has no effect."""
    clock = GroupClock(0.0, WALL)
    clock.steer(0.0, walls, 5 if len(walls) == 3 else 3)

    assert clock.estimate(0.0) == WALL


@pytest.mark.parametrize("walls", [[WALL + 9000], [WALL + 9000, WALL + 90_000], []])
def test_the_clock_does_not_step_without_a_majority(walls: list[int]) -> None:
    """Neither for a minority's clocks, nor if the clocks differ by more than a second."""
    clock = GroupClock(0.0, WALL)
    clock.steer(0.0, walls, 3)

    assert clock.estimate(1.0) <= WALL + 1010


def test_a_clock_that_is_ahead_runs_slower() -> None:
    """It never steps back, however far the wall clocks are behind."""
    clock = GroupClock(0.0, WALL)
    before = clock.next(0.0)
    clock.steer(0.0, [WALL - 3_600_000] * 3, 3)

    assert before <= clock.next(0.0)
    assert clock.next(1.0) == WALL + 990


def test_too_few_wall_clocks_do_not_steer() -> None:
    """With less than a majority `steer` returns False and the clock runs on."""
    clock = GroupClock(0.0, WALL)

    assert not clock.steer(0.0, [WALL + 500], 3)
    assert clock.estimate(1.0) == WALL + 1000


def test_a_follower_takes_its_clock_from_the_entries() -> None:
    """From the first entry of a new leader on, that leader's stamps count."""
    clock = GroupClock(0.0)
    clock.seen(WALL, 0.0, 1)
    clock.seen(WALL + 400, 1.0, 2)

    assert clock.estimate(1.0) == WALL + 400


def test_an_entry_applied_late_does_not_set_a_follower_back() -> None:
    """A process that was stopped for 2 s applies old entries.

    If it then becomes leader, its clock is right.
    """
    clock = GroupClock(0.0)
    clock.seen(WALL, 0.0, 1)
    clock.seen(WALL + 10, 2.0, 1)

    assert WALL + 1980 <= clock.estimate(2.0) <= WALL + 2000


def test_a_follower_is_not_ahead_of_a_leader_that_runs_slow() -> None:
    """Otherwise its first stamp as the next leader would expire keys early."""
    leader, follower = GroupClock(0.0, WALL + 900), GroupClock(0.0)
    leader.steer(0.0, [WALL, WALL, WALL], 3)
    follower.seen(leader.next(0.0), 0.0, 1)
    for tenth in range(1, 50):
        now = tenth / 10
        follower.seen(leader.next(now), now + 0.05, 1)

        assert follower.estimate(now + 0.05) <= leader.estimate(now + 0.05)


MOMENTS = st.lists(
    st.tuples(
        st.floats(0, 20),
        st.sampled_from(["next", "seen", "steer"]),
        st.integers(-5_000, 5_000),
        st.lists(st.integers(-10_000, 10_000_000), max_size=3),
    ),
    max_size=40,
)


@given(MOMENTS)
def test_stamps_never_decrease(moments: list[tuple[float, str, int, list[int]]]) -> None:
    """With any sequence of `seen` and `steer`."""
    clock, now, last = GroupClock(0.0, WALL), 0.0, 0
    for wait, act, offset, walls in moments:
        now += wait
        if act == "seen":
            clock.seen(max(WALL + offset, 1), now, 1 + (offset > 0))
        elif act == "steer":
            clock.steer(now, [WALL + wall for wall in walls], 3)
        stamp = clock.next(now)

        assert stamp >= last
        last = stamp


def test_the_median_of_an_even_number_is_the_lower_one() -> None:
    """Of two clocks a fast one has no influence."""
    assert median([5, 900]) == 5
    assert median([900, 5, 7]) == 7


def test_agreement_counts_all_voters() -> None:
    """A majority of the connected voters is not enough."""
    assert majority_agrees([WALL, WALL + 999], 3)
    assert not majority_agrees([WALL, WALL + 1], 5)
    assert not majority_agrees([], 1)
