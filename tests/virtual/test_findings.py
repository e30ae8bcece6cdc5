"""Findings reach the metrics without anybody asking for the status."""

from __future__ import annotations

import asyncio
import re

import pytest
from holdfast_node.status.events.recorder import CHECK_S_MIN

from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow


@with_cluster()
async def test_a_finding_is_a_metric_for_as_long_as_it_lasts(cluster):
    async def exported():
        await asyncio.sleep(CHECK_S_MIN + 2)
        return set(re.findall(r'holdfast_findings{kind="(.*)"} 1', await cluster.metrics(1)))

    node = cluster.nodes[3]
    await node.stop()
    (folder := node.spec.data / "reset-20270101T000000").mkdir()
    node.start()
    await node.ready()
    await cluster.ask("SetNode", node=2, draining=True)
    assert await exported() == {"leftover-data", "planner-paused", "node-draining", "drain-stuck"}

    folder.rmdir()
    await cluster.ask("SetNode", node=2, draining=False)
    assert await exported() == {"planner-paused"}
