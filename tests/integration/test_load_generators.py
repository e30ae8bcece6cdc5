"""The load generators of the benches, on a real cluster."""

from __future__ import annotations

import holdfast
import pytest
from holdfast_chaos.cluster import releases

from bench import earlier
from bench.bench import Bench

pytestmark = pytest.mark.extended


@pytest.mark.skipif(not releases.exists(releases.LATEST), reason=releases.why_missing(releases.LATEST))
def test_the_earlier_side_of_a_comparison_uses_the_sdk_of_its_commit(tmp_path) -> None:
    """Otherwise this checkout would be compared with itself. No call fails after a thaw."""
    bench = Bench(tmp_path, rounds=1, turns=2, turn_seconds=0.2, warmup=0.0)

    (now,), (before,) = earlier.measured(bench, releases.LATEST, ["sget-256"])["sget-256"].values()

    assert [said["sdk"] for said in now.said] == [holdfast.__file__] * 2
    assert f"/.cache/releases/{releases.commit_of('latest')}" in before.said[0]["sdk"]
    assert (now.errors, before.errors) == (0, 0)
