"""Estimates of group clocks, from which a write's not_after is computed."""

from holdfast._shared.link.group_clocks import GroupClocks


def test_a_group_clock_advances_with_the_local_clock():
    """One answer is enough to estimate later times."""
    clocks = GroupClocks()
    clocks.learn(2, 5_000, now_ms=100.0)

    assert clocks.stamp_at(2, 350.0) == 5_250


def test_an_unknown_group_gets_the_latest_known_clock():
    """All groups follow the same wall clocks. Before any has answered, the local wall clock is used."""
    clocks = GroupClocks(guess=4_000)
    assert clocks.stamp_at(2, 100.0) == 4_100

    clocks.learn(2, 5_000, 0.0)
    clocks.learn(3, 6_000, 0.0)
    assert clocks.stamp_at(4, 0.0) == 6_000


def test_new_groups_continue_the_clock_of_the_old_ones():
    """The clocks of ended groups are dropped."""
    clocks = GroupClocks()
    clocks.learn(2, 5_000, 0.0)
    clocks.replace_groups([10, 11], living={10, 11})

    assert clocks.stamp_at(10, 0.0) == 5_000
    assert repr(clocks) == "<GroupClocks of [10, 11]>"
