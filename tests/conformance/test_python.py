"""The quick part of `make conformance`: grpcio against one node, directly."""

from __future__ import annotations

import asyncio

import pytest

from tests.conformance import cases, programs
from tests.conformance.clients import Driver, Route
from tests.integration.process_cluster import running

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    home = tmp_path_factory.mktemp("conformance")
    with running(home, nodes=1) as cluster, asyncio.Runner() as runner:
        cluster.leader()
        client = runner.run(Driver(programs.python(home), Route([cluster.endpoints])).__aenter__())
        yield lambda case: runner.run(case(client, cluster))
        runner.run(client.__aexit__())


@pytest.mark.parametrize("case", cases.ALONE)
def test_grpcio_passes(run, case):
    """The docstring of each case states its rule."""
    run(case)
