"""Two of three nodes lose their disks, and are started with --init and their old configuration."""

from __future__ import annotations

import shutil
import signal

import holdfast
import pytest
from holdfast import Level

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import eventually, running

pytestmark = pytest.mark.slow

REPORT = "two clusters are named 'test'"


def test_empty_nodes_end_beside_a_survivor_and_report_one_that_they_meet_later(tmp_path):
    """The survivor keeps its data and keeps running."""
    with running(tmp_path) as cluster:
        one, survivor, three = cluster.nodes.values()
        with holdfast.connect_blocking(survivor.address, timeout_s=30) as client:
            client.put("k", "old")
        eventually(cluster.digests_agree, "the survivor has the key")
        for node in (one, three):
            node.kill()
            shutil.rmtree(node.config.parent / "data")
        for node in (one, three):
            node.start(init=True)
        for node in (one, three):
            assert node.reap() == 1
            assert f"exists already: its node at {survivor.address}" in node.log()
            assert "holdfast recover plan" in node.log()
            assert [file.name for file in (node.config.parent / "data").iterdir()] == ["LOCK"]
        assert REPORT not in survivor.log()

        survivor.kill()
        for node in (one, three):
            node.start(init=True)
        eventually(lambda: one.is_ready() and three.is_ready(), "a second cluster")
        survivor.start()
        for node in cluster.nodes.values():
            eventually(lambda node=node: REPORT in node.log(), f"node {node.number} reports")
            assert REPORT in node.ask("/readyz")[1]
            assert "holdfast_other_cluster_nodes 0" not in node.ask("/metrics")[1]
        health = Holdfast(survivor.address)("cluster", "health")
        assert f"node 2 ({survivor.address}) reports: {REPORT}" in health.out
        assert f"reports: {REPORT}: the other one is at {survivor.address}." in health.out
        one.signal(signal.SIGKILL)
        three.signal(signal.SIGKILL)
        with holdfast.connect_blocking(survivor.address, timeout_s=30) as client:
            assert client.get("k", level=Level.ANY).value == b"old"
