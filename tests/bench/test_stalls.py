"""Finding the stalls during a snapshot."""

from __future__ import annotations

import pytest

from bench import stalls
from bench.stalls import Span, Stall

pytestmark = pytest.mark.extended


def test_an_incomplete_line_is_ignored():
    """A killed node may leave one."""
    assert stalls.parsed("10.5 0.25 0.05 0.2 0.01\n11.0 0.0 0.0") == [Stall(10.5, 0.25, 0.05, 0.2, 0.01)]


def test_a_stall_counts_if_it_overlaps():
    """It may begin before the snapshot, or end after it."""
    early, into, inside, out_of, late = (
        Stall(0.9, 0.5),
        Stall(1.1, 0.5),
        Stall(1.5, 0.1),
        Stall(2.2, 0.5),
        Stall(3.0, 0.5),
    )

    overlapping = stalls.within([early, into, inside, out_of, late], [Span(1.0, 2.0)])

    assert overlapping == [into, inside, out_of]


def test_polls_are_joined_to_spans():
    """A snapshot that is not finished at the last poll ends there."""
    looks = [(1.0, False), (2.0, True), (3.0, True), (4.0, False), (5.0, True), (6.0, True)]

    assert stalls.joined(looks, 0.5) == [Span(1.5, 4.5), Span(4.5, 6.5)]


def test_the_longest_stall_is_in_milliseconds():
    """0 if there is none."""
    assert stalls.longest_ms([Stall(1.0, 0.02), Stall(2.0, 0.01)]) == 20.0
    assert stalls.longest_ms([]) == 0.0


def test_waiting_for_a_core_is_subtracted():
    """The load shares the cores, so this is no stall of the product."""
    assert stalls.longest_own_ms([Stall(1.0, 0.05, 0.01, 0.04), Stall(2.0, 0.02, 0.02, 0.0)]) == 20.0
    assert stalls.longest_own_ms([]) == 0.0


def test_the_worst_stalls_have_their_parts():
    """The longest comes first."""
    noted = [Stall(1.0, 0.004), Stall(2.0, 0.05, 0.01, 0.02, 0.008), Stall(3.0, 0.02)]

    assert [each["ms"] for each in stalls.worst(noted, 2)] == [50.0, 20.0]
    assert stalls.worst(noted, 1) == [
        {"ms": 50.0, "ran_ms": 10.0, "without_core_ms": 20.0, "collected_ms": 8.0}
    ]
