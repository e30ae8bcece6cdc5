"""Which steps `make bench SUITE=fleet` takes, and what it measures of them."""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from bench.whole_fleet.__main__ import options_of, take
from bench.whole_fleet.steps import STEPS

pytestmark = pytest.mark.extended


def test_a_step_runs_after_those_that_it_needs():
    assert options_of(["join", "restore"]).steps == ["import", "backup", "restore", "groups", "join"]


def test_only_warm_needs_postgres():
    assert set(STEPS) - set(options_of(["--alone"]).steps) == {"warm"}


@pytest.mark.parametrize("arguments", ["exprot", "--alone warm", "--devices 10"])
def test_what_cannot_run_is_refused_before_a_cluster_starts(arguments):
    with pytest.raises(SystemExit):
        options_of(arguments.split())


def test_the_check_of_a_step_is_not_measured_and_its_failure_keeps_the_figures():
    figures, done = {}, []

    def step():
        done.append("work")
        yield
        done.append("check")
        raise ValueError("wrong")

    @contextmanager
    def meter():
        yield
        figures["measured"] = [*done]

    take(step(), [meter()], figures)

    assert figures == {"measured": ["work"], "error": "ValueError('wrong')"}
