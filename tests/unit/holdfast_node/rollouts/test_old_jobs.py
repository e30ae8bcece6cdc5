"""Which groups the standing rollouts of 0.7.0 become."""

from __future__ import annotations

import itertools
import json

import pytest
from holdfast._shared.documents.groups import GROUPS_MAX, State
from holdfast._shared.jobs.entries import entry_of
from holdfast_node.rollouts import old_jobs

_times = itertools.count(1)


def job(name, site="oslo", goal="run", paused=False, value=1, **saved):
    plan = {"desired": json.dumps({"tz": value}), "selection": {"labels": {"site": site}}, "standing": True}
    settings = {"plan": plan, "goal": goal, "total": 10, "canary": 1, "counts": {}, "cuts": []}
    definition = {
        "namespace": "fleet", "name": name, "kind": "rollout", "id": name, "generation": 1, "paused": paused,
        "created_ms": next(_times), "settings": settings,
    }  # fmt: skip
    entry = entry_of(f"fleet/{name}", 1, json.dumps(definition).encode(), None, None)
    return entry._replace(state=json.dumps(saved).encode())


@pytest.mark.parametrize(
    ("fields", "state"),
    [
        ({}, State.TRYING),
        ({"limit": 10}, State.STANDING),
        ({"limit": 10, "paused": True}, State.TRYING),
        ({"ended": "standing", "paused": True}, State.STANDING),
        ({"ended": "standing", "reason": "2 devices failed"}, State.ABORTED),
        ({"ended": "standing", "goal": "abort"}, State.ABORTED),
        ({"ended": "aborted", "goal": "undo"}, State.UNDONE),
    ],
)
def test_a_change_has_the_state_of_its_job(fields, state):
    (rule,) = old_jobs.groups_of(old_jobs.standing_in([job("oslo", **fields)])).rules

    assert [each.state for each in rule.changes] == [state]


def test_more_groups_than_the_limit_are_adopted():
    jobs = [job(f"site-{number}", str(number), ended="standing") for number in range(GROUPS_MAX + 1)]

    assert len(old_jobs.groups_of(old_jobs.standing_in(jobs)).live) == GROUPS_MAX + 1


def test_ended_rollouts_make_room_for_those_that_serve():
    large = {"value": "x" * 1000}
    jobs = [job("aborted", goal="abort", **large), job("stands", ended="standing", **large), job("small")]

    kept = old_jobs.fitting(old_jobs.standing_in(jobs), 2000)

    assert [each.job.name for each in kept] == ["stands", "small"]
    assert old_jobs.groups_of(kept).size <= 2000
