"""A migration continues after its nodes were killed at any of its steps."""

from __future__ import annotations

import signal

import pytest

from tests.integration.process_cluster import eventually
from tests.release.migration import killed_node
from tests.release.migration.judging import Judge
from tests.release.migration.killed_node import KILL_AT, STEPS, killed_at
from tests.release.migration.starting import launch, matrix
from tests.release.migration.unsettled import on_directories


@pytest.mark.parametrize(
    ("case", "step"),
    [
        each
        for each in matrix(["0.1.0", "0.6.0"], STEPS, slow=("0.6.0", "level-applied"))
        if each.values != ("0.6.0", "access-saved")  # it has a table already
    ],
)
def test_the_migration_continues_after_a_kill(case, step, tmp_path):
    """Every node is killed once, or the first leader if the step is a leader's."""
    with on_directories(case, tmp_path) as cluster:
        judge = Judge(case, cluster)
        cluster.module = killed_node.__name__
        cluster.environment[KILL_AT] = step
        victims = len(cluster.nodes) if STEPS[step].is_everywhere else 1
        killed = []

        def are_all_restarted() -> bool:
            for node in cluster.nodes.values():
                if not node.is_running():
                    assert node.reap() == -signal.SIGKILL, node.log()
                    assert killed_at(STEPS[step], node.config.parent).exists()
                    killed.append(node.number)
                    node.start()
            return len(killed) == victims

        launch(cluster, *cluster.nodes)
        eventually(are_all_restarted, f"{victims} nodes are killed at {step}")

        cluster.wait_ready()
        judge.assert_migrated("migrated")
        judge.assert_replicas_agree()
