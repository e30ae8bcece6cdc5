"""Today's SDK and command line, at real clusters below the floor."""

from __future__ import annotations

import re
from contextlib import closing
from functools import partial
from pathlib import Path

import holdfast
import holdfast.admin
import pytest
from holdfast._shared.floor import CURE, LEVEL_MIN, RELEASE_MIN
from holdfast.v1.placement_pb2 import ListNodesRequest
from holdfast.v1.placement_pb2_grpc import PlacementStub

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release import released
from tests.release.stored_cluster import WITHIN_S

pytestmark = pytest.mark.slow


def test_a_release_that_is_not_finalized_is_refused_until_the_command_finalizes_it(tmp_path: Path) -> None:
    released.require(RELEASE_MIN)
    environment = released.environment(RELEASE_MIN)
    unfinalized = f"initial_level = {LEVEL_MIN - 1}"
    with closing(ProcessCluster(tmp_path, nodes=1, environment=environment, extra=unfinalized)) as cluster:
        cluster.start(init=True)
        _assert_refused(cluster, LEVEL_MIN - 1)

        assert command(cluster, "cluster upgrade")["brings"]
        assert "too old for a rolling upgrade" in Holdfast(cluster.endpoints)("cluster", "upgrade").err
        assert command(cluster, "cluster upgrade --finalize")["active_level"] == LEVEL_MIN

        eventually(partial(_is_accepted, cluster), "the node has learned of the finalization")
        command(cluster, "put k v")


def test_clusters_of_the_first_release_work_after_a_full_stop_and_are_told_apart(tmp_path: Path) -> None:
    """They share their name and their incarnation."""
    released.require("0.1.0")
    environment = released.environment("0.1.0")
    with (
        closing(ProcessCluster(tmp_path / "own", nodes=2, environment=environment)) as own,
        closing(ProcessCluster(tmp_path / "other", nodes=1, environment=environment)) as other,
    ):
        for cluster in (own, other):
            cluster.start(init=True)
            _assert_refused(cluster, 0)
            for node in cluster.nodes.values():
                node.stop()
            del cluster.environment["PYTHONPATH"]
            cluster.start()
            eventually(partial(_has_directory_ids, cluster), "the nodes have reported")

        refused = command(own, f"namespace create shop --endpoints {own.address(1)},{other.address(1)}", 3)

        assert "lead to two clusters" in refused["error"]
        command(own, "namespace create shop")


def _assert_refused(cluster: ProcessCluster, level: int) -> None:
    message = f"is too old for this client (feature level {level}): {CURE}"
    for connect in (holdfast.connect_blocking, holdfast.admin.connect_blocking):
        with pytest.raises(holdfast.MethodNotSupportedError, match=re.escape(message)):
            connect(cluster.endpoints, timeout_s=WITHIN_S)
    for line in ("put k v", "namespace create shop", "cluster status"):
        assert message in command(cluster, line, 3)["error"]


def _is_accepted(cluster: ProcessCluster) -> bool:
    try:
        holdfast.connect_blocking(cluster.endpoints, timeout_s=WITHIN_S).close()
    except holdfast.MethodNotSupportedError:
        return False
    return True


def _has_directory_ids(cluster: ProcessCluster) -> bool:
    with cluster.nodes[1].channel() as channel:
        return all(node.incarnation for node in PlacementStub(channel).ListNodes(ListNodesRequest()).nodes)
