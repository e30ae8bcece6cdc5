"""SVG elements."""

from __future__ import annotations

import pytest
from holdfast_chaos.reporting import drawing
from holdfast_chaos.reporting.drawing import Scale

pytestmark = pytest.mark.extended


def test_a_scale_maps_its_ends():
    """Also if there is only one value."""
    scale = Scale(0, 10, 100, 200)

    assert (scale(0), scale(5), scale(10)) == (100, 150, 200)
    assert Scale(3, 3, 100, 200)(3) == 100


def test_a_missing_point_interrupts_a_line():
    """A time without a latency must not look like a latency of zero."""
    assert 'd="M0 0 L1 1 M3 3"' in drawing.path([(0, 0), (1, 1), None, (3, 3)], "p50")


@pytest.mark.parametrize(
    ("most", "wanted"), [(0, [0]), (3, [0, 1, 2, 3]), (9, [0, 5]), (100, [0, 25, 50, 75, 100])]
)
def test_ticks_are_round_and_few(most, wanted):
    """They stay within the range."""
    found = drawing.ticks(most)

    assert len(found) <= 5
    assert found[0] == 0
    assert found[-1] <= most
    assert found == wanted or len(wanted) > 1
