"""A rolling upgrade under load, judged by the checkers of the chaos harness."""

from __future__ import annotations

import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast_chaos.cluster import releases
from holdfast_node.feature_levels import LEVEL_MAX

from tests.integration.chaos_runs import proofs_of_valid_run
from tests.release import released

pytestmark = pytest.mark.slow


@pytest.mark.timeout(600)
def test_callers_notice_no_upgrade_downgrade_or_finalization(tmp_path):
    """No call fails, every increment counts exactly once, and all replicas have equal digests.

    After the finalization, leases serve reads.
    """
    released.require(releases.LATEST)
    steps = "upgrade,downgrade,upgrade,finalize --leases"
    proofs = proofs_of_valid_run(
        tmp_path / "run", f"--release {releases.LATEST} --workload counter --no-errors --nemesis {steps}"
    )

    assert (proofs.count("runs this checkout"), proofs.count("runs the release")) == (6, 3)
    splits = [line.partition("levels ")[2] for line in proofs.splitlines() if "split by programs" in line]
    one_new, one_old = str([LEVEL_MIN, LEVEL_MIN, LEVEL_MAX]), str([LEVEL_MIN, LEVEL_MAX, LEVEL_MAX])
    assert splits == [one_new, one_old, one_new]
    assert proofs.count("snapshots: ") >= 3
    assert proofs.endswith("finalized in all groups")
