"""The steps of an upgrade, for clusters of processes."""

from __future__ import annotations

from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually
from tests.integration.secured_cluster import command


def restart(cluster: ProcessCluster, node: NodeProcess, environment: dict[str, str]) -> None:
    assert node.stop() == 0, node.log()
    cluster.environment = environment
    cluster.start()


def finalize(cluster: ProcessCluster) -> None:
    eventually(lambda: not command(cluster, "cluster upgrade")["waits_for"], "all nodes report")
    assert command(cluster, "cluster upgrade --finalize")["changed"]
    eventually(lambda: not command(cluster, "cluster upgrade")["groups_behind"], "all shards have the level")
