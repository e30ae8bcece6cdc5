"""Throughput, latency, faults and leaders as numbers."""

from __future__ import annotations

import pytest
from holdfast_chaos.reporting.timeline import BINS_MAX, quantile, timeline_of

from tests.unit.holdfast_chaos.records import Script

pytestmark = pytest.mark.extended


def test_operations_count_when_they_end():
    """Intervals without a success have no latency."""
    script = Script().put("a", at=(0, 100), revision=1).put("b", at=(0, 150), revision=2)
    script.refused("put", "c", at=(300, 600))
    bins = timeline_of(script.operations, ()).bins

    assert (bins[0].answered, bins[0].p50, bins[0].p99) == (8.0, 150.0, 150.0)
    assert (bins[1].answered, bins[1].p50) == (0.0, None)
    assert bins[2].failed_or_unknown == 4.0


def test_a_long_run_has_a_limited_number_of_intervals():
    """The page stays small."""
    script = Script().put("a", at=(0, 3_600_000), revision=1)

    assert len(timeline_of(script.operations, ()).bins) <= BINS_MAX + 1


def test_a_node_leads_until_the_next_leader():
    """A late note about an earlier term is ignored."""
    script = Script()
    for at, node, term in ((100, 1, 1), (300, 2, 2), (350, 1, 1), (900, 3, 3)):
        script.note("leader", {"term": term}, at=at, node=node, group=2)
    leader_terms = timeline_of((), script.notes).leader_terms

    assert [(r.node, r.begin_s, r.end_s) for r in leader_terms] == [
        (1, 0.1, 0.3),
        (2, 0.3, 0.9),
        (3, 0.9, 0.9),
    ]


def test_quantiles_are_measured_values():
    """Without values there is no quantile."""
    assert quantile([1, 2, 3, 4], 0.5) == 3
    assert quantile([1.0], 0.99) == 1.0
    assert quantile([], 0.5) is None


def test_an_unmet_condition_is_not_drawn_as_a_failure():
    script = Script().refused("put", "a", at=(0, 100), error="CONDITION_FAILED")
    (only,) = timeline_of(script.operations, ()).bins

    assert (only.answered, only.failed_or_unknown) == (4.0, 0.0)


def test_the_checks_after_the_load_do_not_look_like_an_outage():
    script = Script().put("a", at=(0, 1000)).note("load-end", at=2000).note("end", at=60_000)

    assert timeline_of(script.operations, script.notes).seconds == 2
