"""Scenarios: they cover every nemesis, and each part has enough time."""

from __future__ import annotations

import pytest
from holdfast_chaos.nemesis.registry import MAINTENANCE, NEEDS_A_SPARE, NEMESES
from holdfast_chaos.plan.schedule import WRONG_CLOCKS
from holdfast_chaos.runner import RunOptions, plan_of
from holdfast_chaos.scenarios import SCENARIOS, scenario_runs

pytestmark = pytest.mark.extended

TEN_MINUTES = RunOptions(seconds=600.0, seed=9)


def test_all_has_every_nemesis():
    """Except for maintenance. On three nodes, those that need a spare node are left out."""
    assert {name for part in SCENARIOS["all"] for name in part.nemeses} == set(NEMESES) - MAINTENANCE
    for nodes, left_out in ((3, NEEDS_A_SPARE), (5, set())):
        run = [options.nemeses for _, options in scenario_runs("all", TEN_MINUTES._replace(nodes=nodes))]
        assert {name for names in run for name in names} == set(NEMESES) - MAINTENANCE - left_out


def test_time_has_every_nemesis_that_leaves_clocks_right():
    """Also those that need a spare node, and an hour has room for each."""
    runs = scenario_runs("time", RunOptions(seconds=3600.0))
    planned = {fault.name for _, options in runs for fault in plan_of(options)}

    assert planned == set(NEMESES) - MAINTENANCE - WRONG_CLOCKS


@pytest.mark.parametrize("scenario", sorted(SCENARIOS))
def test_shares_add_up_to_one(scenario):
    """So a scenario takes the requested time."""
    assert sum(part.share for part in SCENARIOS[scenario]) == pytest.approx(1.0)


def test_ten_minutes_are_enough_for_every_part():
    """No part of `make chaos` is void because its faults lack time."""
    for name, options in scenario_runs("all", TEN_MINUTES):
        assert {fault.name for fault in plan_of(options)} == set(options.nemeses), name


def test_parts_are_distinct():
    """Each has its own folder and seed."""
    parts = list(scenario_runs("all", TEN_MINUTES))

    assert len({name for name, _ in parts}) == len({options.seed for _, options in parts}) == len(parts)
