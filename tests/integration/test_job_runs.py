"""The shortest forms of the harness's runs with workers: write-behind under faults, and a lost region."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest
from holdfast_chaos.cluster.host_network import obstacle

from examples.settings_service import postgres
from tests.repo.sources import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


def checked(folder, options):
    """The result of the run's checker, which must not have found a broken rule."""
    words = [sys.executable, "-m", "holdfast_chaos", *options.split(), "--out", str(folder)]
    ended = subprocess.run(words, check=False, capture_output=True, text=True, cwd=ROOT)
    assert ended.returncode in (0, 3), ended.stdout + ended.stderr
    return json.loads((folder / "verdict.json").read_text())["checkers"][0]


def test_no_row_is_lost_when_a_worker_a_node_and_the_database_fail(tmp_path):
    """So short a run may be void, for example because no key was evicted during a fault."""
    if not postgres.IS_INSTALLED:
        pytest.skip("PostgreSQL is not installed: apt-get install postgresql")

    figures = checked(tmp_path / "run", "write-behind --faults 3 --rate 200 --seed 1")["figures"]

    assert sum(count for name, count in figures.items() if name.endswith(("_kills", "_pauses"))) == 3
    assert min(figures[name] for name in ("rows_written", "waits", "splits", "merges")) > 0


def test_the_runbook_loses_nothing_before_the_time_that_it_names(tmp_path):
    """Both regions end equal, and no device misses a change."""
    if why := obstacle(with_tunnels=True):
        pytest.skip(f"NOT TESTED ON HOSTS: {why}")

    assert checked(tmp_path / "run", "regions --nodes 1 --time 1 --rate 50 --patient")["verdict"] == "valid"
