"""Starts some nodes of a cluster, with today's program or with that of a release."""

from __future__ import annotations

from functools import partial
from itertools import product

import pytest

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.release import released
from tests.release.migration.plain_calls import serves_reads


def launch(cluster: ProcessCluster, *numbers: int, release: str = "") -> None:
    """Does not wait for the nodes."""
    today = cluster.environment
    if release:
        released.require(release)
        cluster.environment = today | released.environment(release)
    for number in numbers:
        cluster.nodes[number].start()
    cluster.environment = today


def start(cluster: ProcessCluster, *numbers: int, release: str = "") -> None:
    """Waits until the nodes serve. While one is down, another may be unready: a shard has two replicas."""
    launch(cluster, *numbers, release=release)
    if all(node.is_running() for node in cluster.nodes.values()):
        cluster.wait_ready()
        return
    for number in numbers:
        eventually(partial(serves_reads, cluster.nodes[number]), f"node {number} serves")


def matrix(*axes, slow: tuple) -> list:
    """Every combination of the axes as a test's parameters. All are extended but the one named `slow`."""
    combinations = list(product(*axes))
    assert slow in combinations
    return [
        pytest.param(*each, marks=pytest.mark.slow if each == slow else pytest.mark.extended)
        for each in combinations
    ]
