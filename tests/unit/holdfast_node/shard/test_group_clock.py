"""The group's clock shows the time of a majority, and never steps back."""

from __future__ import annotations

import pytest
from holdfast_node.shard.group_clock import GroupClock, majority_agrees, median
from hypothesis import given
from hypothesis import strategies as st

WALL = 1_700_000_000_000
HOUR = 3_600_000


def running() -> GroupClock:
    """A clock that showed the right time, WALL, at 0.0."""
    clock = GroupClock()
    clock.steer(0.0, [WALL] * 3, 3)
    return clock


def test_an_uninitialized_clock_reads_zero() -> None:
    """It does not count from 1970."""
    assert GroupClock().estimate(1000.0) == 0


def test_it_runs_by_the_elapsed_time() -> None:
    """Between two calls of `steer` it needs no wall clock."""
    assert running().estimate(2.5) == WALL + 2500


@pytest.mark.parametrize("behind_ms", [5, 700, HOUR])
def test_it_shows_the_voters_time_however_old_the_last_entry_is(behind_ms: int) -> None:
    """A lag that was corrected later would end the keys early that were written in between."""
    clock = running()
    clock.observe(WALL + 2000 - behind_ms, 2.0)
    started = GroupClock()
    started.observe(WALL + 2000 - behind_ms, 2.0)
    started.steer(2.0, [WALL, WALL], 3)

    assert clock.estimate(2.0) == started.estimate(2.0) == WALL + 2000


@pytest.mark.parametrize(
    ("errors", "voters"),
    [
        ([0, 0, HOUR], 3), ([0, 0, -HOUR], 3), ([0, 900], 3), ([0, -900], 3), ([0, HOUR], 3), ([0, -HOUR], 3),
        ([0, 800, 900], 5), ([0, HOUR, HOUR], 5), ([0, -800, -900], 5), ([HOUR], 3), ([0, HOUR, 2 * HOUR], 3),
    ],
)  # fmt: skip
def test_clocks_of_a_minority_or_clocks_that_disagree_do_not_move_it(errors: list[int], voters: int) -> None:
    """Voters whose clocks are not known count against a change."""
    clock = running()
    clock.steer(0.0, [WALL + error for error in errors], voters)

    assert clock.estimate(100.0) == WALL + 100_000


def test_it_steps_forward_to_the_time_that_a_majority_has_passed() -> None:
    """Of two known clocks, that is the slower one."""
    clock = running()
    clock.steer(0.0, [WALL + HOUR, WALL + HOUR + 100], 3)

    assert clock.estimate(0.0) == WALL + HOUR


def test_a_clock_that_is_ahead_runs_slower_until_the_voters_have_caught_up() -> None:
    """By 1 %, so 500 ms take 50 s."""
    clock = running()
    clock.steer(0.0, [WALL - 501] * 3, 3)

    assert [clock.estimate(now) - WALL for now in (0.0, 1.0, 50.0, 60.0)] == [0, 990, 49_500, 59_500]
    assert [clock.ahead_ms(now) for now in (0.0, 1.0, 60.0)] == [500, 490, 0]


def test_a_follower_continues_from_a_leader_that_is_ahead() -> None:
    """At the leader's rate, so that it does not step forward when it leads."""
    clock = running()
    clock.observe(WALL + HOUR, 0.0)

    assert clock.estimate(1000.0) == WALL + HOUR + 990_000


def test_a_follower_that_is_ahead_goes_back_to_a_restarted_leader() -> None:
    """That leader lacks the time since the last entry. Its keys must not lose it when the follower leads."""
    clock = running()
    clock.follow(WALL + HOUR, 0.0, term=1)
    clock.follow(WALL + HOUR + 5, 600.0, term=2)

    assert clock.estimate(601.0) == WALL + HOUR + 5 + 990


def test_a_late_entry_sets_it_back_neither_within_a_term_nor_behind_the_voters() -> None:
    """A paused follower applies its entries late."""
    ahead, right = running(), running()
    ahead.follow(WALL + HOUR, 0.0, term=1)
    ahead.follow(WALL + HOUR, 1.0, term=1)
    right.follow(WALL, 1.0, term=2)

    assert (ahead.estimate(1.0), right.estimate(1.0)) == (WALL + HOUR + 990, WALL + 1000)


def test_after_a_restart_it_reaches_the_time_that_all_known_clocks_have_passed() -> None:
    """One node is down and one is fast. The last entry is ten minutes old."""
    clock = GroupClock()
    clock.observe(WALL - 600_000, 0.0)
    clock.steer(0.0, [WALL, WALL + HOUR], 3)

    assert clock.estimate(0.0) == WALL


def test_less_than_a_majority_of_clocks_does_not_set_it() -> None:
    """This node's clock may be the wrong one."""
    clock = GroupClock()

    assert not clock.steer(0.0, [WALL], 3)
    assert not clock.is_set


def test_a_new_group_starts_at_the_median_of_clocks_that_disagree() -> None:
    """It has no stamp to continue from."""
    clock = GroupClock()

    assert clock.steer(0.0, [WALL - HOUR, WALL + HOUR, WALL], 3)
    assert clock.estimate(0.0) == WALL


MOMENTS = st.lists(
    st.tuples(
        st.floats(0, 20),
        st.sampled_from(["read", "seen", "steer"]),
        st.integers(-5_000, 500_000),
        st.lists(st.integers(-10_000, 10_000) | st.integers(-HOUR, HOUR), max_size=3),
    ),
    max_size=40,
)


@pytest.mark.slow
@given(MOMENTS)
def test_stamps_never_decrease(moments: list[tuple[float, str, int, list[int]]]) -> None:
    """With any sequence of `seen` and `steer`."""
    clock, now, last = GroupClock(), 0.0, 0
    for wait, act, later_ms, errors in moments:
        now += wait
        if act == "seen":
            clock.observe(WALL + later_ms, now)
            last = max(last, WALL + later_ms)
        elif act == "steer":
            clock.steer(now, [WALL + error for error in errors], 3)
        stamp = clock.estimate(now)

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
