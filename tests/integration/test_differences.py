"""Nodes compare their replicas by themselves."""

from __future__ import annotations

import re
import signal
import time

import holdfast
import pytest

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import eventually, running, verified

pytestmark = pytest.mark.slow

COMPARED = re.compile(r'^holdfast_replicas_compared_timestamp_seconds{shard="(\d+)"} (.+)$', re.MULTILINE)
DIFFERS = re.compile(r'^holdfast_replica_differs_at_index{node="(\d+)",shard="(\d+)"}', re.MULTILINE)


def metrics(cluster):
    return "".join(node.ask("/metrics")[1] for node in cluster.nodes.values() if node.is_running())


def test_a_replica_that_differs_is_reported_until_it_is_repaired(tmp_path):
    """Also after a split. Equal replicas are compared during writes, and never reported."""
    module = "tests.integration.altered_node"
    with running(tmp_path, module=module, extra="compare_interval_ms = 200") as cluster:
        command, odd = Holdfast(cluster.address(1)), cluster.nodes[3]
        with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as client:
            client.put("altered", "value")
            began = time.time()

            def all_compared():
                client.increment("n")
                times = COMPARED.findall(metrics(cluster))
                return {group for group, at in times if float(at) > began} == {"1", "2"}

            eventually(all_compared, "the shard and the placement group are compared")
        verified(cluster)
        assert not any("replica.differs" in node.log() for node in cluster.nodes.values())

        odd.signal(signal.SIGUSR1)
        eventually(lambda: DIFFERS.findall(metrics(cluster)) == [("3", "2")], "the metric names it")
        assert any("replica.differs group=2" in node.log() for node in cluster.nodes.values())
        command.json("shard", "split", "2", "--at", "m")
        health = "(default, keys from the first to 'm') differs on node 3 at index"
        eventually(lambda: health in command("cluster", "health").out, "the half with the key is named")

        odd.stop()  # the repair of the guide
        data = str(odd.config.parent / "data")
        command.json("node", "reset", "--data", data, "--yes")
        odd.flags = ("--join", cluster.address(1), "--address", odd.address, "--http-address", odd.http)
        odd.flags += ("--data-dir", data)
        odd.start()
        eventually(odd.is_ready, "it has joined")
        eventually(lambda: not DIFFERS.findall(metrics(cluster)), "the report ends")
        assert not any("node.other_cluster" in node.log() for node in cluster.nodes.values())
