"""A rolling upgrade under load, judged by the checkers of the chaos harness."""

from __future__ import annotations

import pytest
from holdfast_chaos.cluster import releases

from tests.integration.chaos_runs import proofs_of_valid_run

RELEASE = "5b9dee7"


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_callers_notice_no_upgrade_downgrade_or_finalization(tmp_path):
    """No call fails, every increment counts exactly once, and all replicas have equal digests."""
    if not releases.exists(RELEASE):
        pytest.skip(f"this checkout does not have the commit {RELEASE}")
    steps = "upgrade,downgrade,upgrade,finalize"
    proofs = proofs_of_valid_run(
        tmp_path / "run", f"--release {RELEASE} --workload counter --no-errors --nemesis {steps}"
    )

    assert (proofs.count("runs this checkout"), proofs.count("runs the release")) == (6, 3)
    assert proofs.count("split by programs of the levels [0, 0, 3]") == 2
    assert proofs.count("split by programs of the levels [0, 3, 3]") == 1
    assert proofs.count("snapshots: ") >= 3
    assert proofs.endswith("finalized in all groups")
