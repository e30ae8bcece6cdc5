"""Which steps `make bench SUITE=fleet` takes, and what it measures of them."""

from __future__ import annotations

import pytest

from bench.whole_fleet.__main__ import options_of, seconds_of

pytestmark = pytest.mark.extended


def test_a_step_runs_after_those_that_it_needs():
    assert options_of(["restore", "refind"]).steps == ["import", "index", "refind", "backup", "restore"]


@pytest.mark.parametrize("arguments", ["exprot", "--devices 10"])
def test_what_cannot_run_is_refused_before_a_cluster_starts(arguments):
    with pytest.raises(SystemExit):
        options_of(arguments.split())


def test_a_step_with_a_wrong_result_has_no_time():
    def step():
        yield
        raise ValueError("wrong")

    with pytest.raises(ValueError, match="wrong"):
        seconds_of(step())
