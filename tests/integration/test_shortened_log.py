"""A node of a real cluster has lost the end of its WAL: the ways out that its message names."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import holdfast
import pytest

from tests.integration.command_line import Holdfast
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, running, verified
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow

VALUE = b"the acknowledged value"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with running(tmp_path, extra="[wal]\nsegment_bytes = 8388608") as found:
        yield found


def put(cluster: ProcessCluster, value: bytes, namespace: str = "default") -> None:
    with holdfast.connect_blocking(cluster.endpoints, namespace=namespace, timeout_s=30) as client:
        client.put("key", value)


def get(cluster: ProcessCluster, namespace: str = "default", timeout_s: float = 30) -> bytes | None:
    with holdfast.connect_blocking(cluster.endpoints, namespace=namespace, timeout_s=timeout_s) as client:
        return client.get("key").value


def refused_without_the_value(node: NodeProcess) -> list[list[str]]:
    """Cuts its WAL and starts it. Returns the commands in its message."""
    node.kill()
    for segment in (node.config.parent / "data/wal").iterdir():
        if (offset := segment.read_bytes().find(VALUE)) >= 0:
            os.truncate(segment, offset)
    node.start()
    assert node.reap() == 1
    return [shlex.split(line) for line in re.findall(r"`holdfast ([^`]*)`", node.log().splitlines()[-1])]


def only_nodes_1_and_3_have_the_value(cluster: ProcessCluster) -> None:
    put(cluster, b"old")
    verified(cluster)
    cluster.nodes[2].stop()
    put(cluster, VALUE)
    cluster.nodes[1].kill()


def recover(cluster: ProcessCluster) -> None:
    """By the command that the plan prints."""
    run = Holdfast(cluster.endpoints)
    shown = run("recover", "plan")
    assert shown.status == 0, shown
    applied = run(*shlex.split(shown.err.splitlines()[-1])[1:])
    assert applied.status == 0, applied


def test_a_node_with_healthy_peers_is_reset_and_no_write_is_lost(cluster):
    only_nodes_1_and_3_have_the_value(cluster)
    intact, lagging, damaged = cluster.nodes.values()
    _, reset, _ = refused_without_the_value(damaged)

    lagging.start()
    intact.start()

    assert get(cluster) == VALUE
    assert Holdfast(cluster.endpoints)(*reset, stdin="y\n").status == 0
    successor = cluster.join()
    with closing(Placement(cluster)) as placement:
        placement.hear_of(successor.number)  # a move to a node without a report is refused
    command(cluster, f"shard move 2 --from 3 --to {successor.number} --wait")
    intact.kill()
    assert get(cluster) == VALUE


def test_a_salvaged_replica_neither_votes_nor_wins_against_an_intact_one(cluster):
    """With the node that lags it would be a majority."""
    only_nodes_1_and_3_have_the_value(cluster)
    intact, lagging, damaged = cluster.nodes.values()
    *_, salvage = refused_without_the_value(damaged)
    assert Holdfast(cluster.endpoints)(*salvage, stdin="y\n").status == 0

    damaged.start()
    lagging.start()

    def plan_names_the_intact_node() -> bool:
        plan = command(cluster, f"recover plan --endpoints {damaged.address}", status=None)
        return [node["node"] for node in plan.get("lost", ())] == [1]

    eventually(plan_names_the_intact_node, "a plan")
    with pytest.raises(holdfast.HoldfastError):
        get(cluster, timeout_s=3)
    plan = command(cluster, "recover plan")["plan"]
    assert "nodes 1 are switched off" in str(command(cluster, f"recover apply {plan}", status=3))
    intact.start()
    eventually(intact.is_ready, "the intact node is back")
    recover(cluster)
    assert get(cluster) == VALUE


def test_the_only_replica_of_a_shard_is_salvaged_and_so_is_the_survivor_of_that_recovery(cluster):
    """The shards that have other replicas lose nothing."""
    command(cluster, "namespace create single --replicas 1")
    for _ in range(2):
        put(cluster, b"kept", "single")
        put(cluster, VALUE, "single")
        put(cluster, b"later")
        (holder,) = (
            node
            for node in cluster.nodes.values()
            if any(replica.shard.namespace == "single" for replica in node.replicas())
        )
        *_, salvage = refused_without_the_value(holder)
        assert Holdfast(cluster.endpoints)(*salvage, stdin="y\n").status == 0
        holder.start()
        eventually(
            lambda: command(cluster, "recover plan", status=None).get("lost") == [], "all nodes answer"
        )
        health = Holdfast(cluster.endpoints)("cluster", "health")
        assert (health.status, "a recovery is unfinished" in health.out + health.err) == (1, True), health

        recover(cluster)

        assert (get(cluster, "single"), get(cluster)) == (b"kept", b"later")
        cluster.wait_ready()
        eventually(lambda: Holdfast(cluster.endpoints)("cluster", "health").status == 0, "three replicas")
