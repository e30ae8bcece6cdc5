"""The load generators of the benches on a real cluster: no request is lost or counted twice."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator

import holdfast
import pytest
from holdfast_chaos.cluster import releases

from bench import earlier
from bench.bench import Bench
from bench.tally import Tally, tallied
from tests.integration.process_cluster import ProcessCluster, running

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("generators")) as found:
        yield found


def test_an_open_loop_accounts_for_every_request(cluster: ProcessCluster) -> None:
    """Each is answered, has failed, or was never sent."""

    async def asked() -> Tally:
        async with holdfast.connect(cluster.endpoints) as client:
            keys = itertools.cycle(["key", "k" * 2000])
            return await tallied(lambda _: client.get(next(keys)), itertools.count(), 0.999, rate=200)

    tally = asyncio.run(asked())

    assert len(tally.samples) + tally.reasons.total() + tally.dropped == 200
    assert len(tally.samples) - tally.reasons.total() in {0, 1}


@pytest.mark.skipif(not releases.exists(releases.LATEST), reason=releases.why_missing(releases.LATEST))
def test_the_earlier_side_of_a_comparison_uses_the_sdk_of_its_commit(tmp_path) -> None:
    """Otherwise this checkout would be compared with itself. No call fails after a thaw."""
    bench = Bench(tmp_path, rounds=1, turns=2, turn_seconds=0.2, warmup=0.0)

    (now,), (before,) = earlier.measured(bench, releases.LATEST, ["sget-256"])["sget-256"].values()

    assert [said["sdk"] for said in now.said] == [holdfast.__file__] * 2
    assert f"/.cache/releases/{releases.commit_of('latest')}" in before.said[0]["sdk"]
    assert (now.errors, before.errors) == (0, 0)
