"""Acknowledged writes survive a crash of the leader, a crash of all nodes, and a power loss.

HOLDFAST_TEST_CRASHES=N repeats each test N times. `bench/failover.py` does the same and prints figures.
"""

from __future__ import annotations

import os
import signal
from pathlib import Path

import holdfast
import pytest

from tests.integration.crash_runs import BEFORE, Run, end_all, kill_leader
from tests.integration.process_cluster import running, with_client

pytestmark = pytest.mark.slow

REPEATS = int(os.environ.get("HOLDFAST_TEST_CRASHES", "2"))
FORGETFUL = "tests.integration.forgetful_node"


def is_sound(run: Run) -> None:
    assert not run.problems, f"{len(run.problems)} broken promises: {run.problems[:5]}"
    assert run.acknowledged > BEFORE, f"nothing was at stake: {run}"


def test_a_killed_leader_loses_no_acknowledged_write(tmp_path: Path) -> None:
    """After kill -9 of the leader, every acknowledged write is readable.

    Only writes in flight at that moment may be unknown. Writes succeed again, and the node returns with the
    same state as the others.
    """
    with running(tmp_path) as cluster:

        async def act(client: holdfast.Client) -> None:
            for repeat in range(REPEATS):
                is_sound(await kill_leader(cluster, client, f"{repeat}/"))

        with_client(cluster, act)


def test_killing_all_nodes_loses_no_acknowledged_write(tmp_path: Path) -> None:
    with running(tmp_path) as cluster:

        async def act(client: holdfast.Client) -> None:
            for repeat in range(REPEATS):
                is_sound(await end_all(cluster, client, f"{repeat}/", signal.SIGKILL))

        with_client(cluster, act)


@pytest.mark.parametrize("torn", [False, True])
def test_a_power_loss_loses_no_acknowledged_write(tmp_path: Path, torn: bool) -> None:
    """A node syncs before it acknowledges.

    So without unsynced data, or with only some of its sectors, every acknowledged write is readable after the
    restart.
    """
    environment = {"HOLDFAST_TEST_TORN": "7"} if torn else {}
    with running(tmp_path, module=FORGETFUL, environment=environment) as cluster:

        async def act(client: holdfast.Client) -> None:
            for repeat in range(REPEATS):
                is_sound(await end_all(cluster, client, f"{repeat}/", signal.SIGUSR1))

        with_client(cluster, act)


@pytest.mark.extended
def test_the_power_loss_test_can_fail(tmp_path: Path) -> None:
    with running(tmp_path, module=FORGETFUL) as cluster:

        async def act(client: holdfast.Client) -> None:
            for node in cluster.nodes.values():
                node.signal(signal.SIGUSR2)
            run = await end_all(cluster, client, "lost/", signal.SIGUSR1)
            assert any("is missing" in problem for problem in run.problems), run

        with_client(cluster, act)
