"""The load generators of the benches on a real cluster: no request is lost or counted twice."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from bench.churn_curve import churn
from bench.closed_loop import Tally
from bench.gateway import Gateway
from bench.load import Load
from tests.integration.process_cluster import ProcessCluster, running


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("generators")) as found:
        yield found


def test_a_gateway_gets_an_answer_to_every_request(cluster: ProcessCluster) -> None:
    """Puts, linearizable gets and session gets over all replicas.

    A second round starts without open requests.
    """
    load = Load("gateway", cluster.endpoints, keys=50, reads=0.5)

    async def asked() -> list[Tally]:
        gateway = Gateway(load)
        async with asyncio.TaskGroup() as tasks:
            working = await gateway.begin(tasks)
            tallies = [await gateway.ask(1_000.0, 0.5) for _ in range(2)]
            for task in working:
                task.cancel()
        await gateway.close()
        return tallies

    for tally in asyncio.run(asked()):
        assert (len(tally.samples), dict(tally.reasons), tally.dropped) == (500, {}, 0)
        assert min(tally.samples) > 0


def test_the_churn_generator_counts_its_connections_and_ends(cluster: ProcessCluster) -> None:
    """Even if some are refused."""
    assert asyncio.run(churn(cluster.endpoints, 1.0, 1)) > 0
