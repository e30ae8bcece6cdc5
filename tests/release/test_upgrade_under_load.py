"""A rolling upgrade under load, judged by the checkers of the chaos harness."""

from __future__ import annotations

import pytest
from holdfast_node.feature_levels import LEVEL_MAX

from tests.integration.chaos_runs import proofs_of_valid_run
from tests.release import released

pytestmark = pytest.mark.slow


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("release", "level"),
    [
        ("0.1.0", 0),
        pytest.param("0.2.0", 3, marks=pytest.mark.extended),
        pytest.param("0.3.0", 4, marks=pytest.mark.extended),
        pytest.param("0.4.0", 5, marks=pytest.mark.extended),
        pytest.param("0.5.0", 6, marks=pytest.mark.extended),
        ("0.6.0", 7),
    ],
)
def test_callers_notice_no_upgrade_downgrade_or_finalization(tmp_path, release, level):
    """No call fails, every increment counts exactly once, and all replicas have equal digests.

    After the finalization, leases serve reads. A release with today's level has nothing to finalize, so its
    run ends after the downgrade.
    """
    released.require(release)
    has_new_level = level < LEVEL_MAX
    steps = "upgrade,downgrade" + ",upgrade,finalize --leases" * has_new_level
    proofs = proofs_of_valid_run(
        tmp_path / "run", f"--release {release} --workload counter --no-errors --nemesis {steps}"
    )

    upgrades = 1 + has_new_level
    assert (proofs.count("runs this checkout"), proofs.count("runs the release")) == (3 * upgrades, 3)
    splits = [line.partition("levels ")[2] for line in proofs.splitlines() if "split by programs" in line]
    one_new, one_old = str([level, level, LEVEL_MAX]), str([level, LEVEL_MAX, LEVEL_MAX])
    assert splits == [one_new, one_old, one_new][: upgrades + 1]
    assert proofs.count("snapshots: ") >= upgrades + 1
    assert proofs.endswith("finalized in all groups") == has_new_level
