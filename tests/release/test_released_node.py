"""Today's SDK and command line, when the cluster has only a node of a release."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

import holdfast
import holdfast.admin
import pytest
from holdfast.v1.placement_pb2 import ListNodesRequest
from holdfast.v1.placement_pb2_grpc import PlacementStub

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release import released
from tests.release.stored_cluster import WITHIN_S

RELEASE = "0.2.0"

pytestmark = pytest.mark.slow


def test_the_sdk_sends_no_option_that_the_release_would_ignore(tmp_path: Path) -> None:
    """No node of today is there to refuse it."""
    released.require(RELEASE)
    environment = released.environment(RELEASE)
    with closing(ProcessCluster(tmp_path, nodes=1, environment=environment)) as cluster:
        cluster.start(init=True)
        command(cluster, "namespace create fleet --noevict")
        with holdfast.connect_blocking(cluster.endpoints, namespace="fleet", timeout_s=WITHIN_S) as client:
            for option in ({"if_version": 7}, {"resend": True}, {"replace": ["desired/wifi"]}):
                with pytest.raises(holdfast.InvalidError, match="needs feature level 4"):
                    client.devices.update("lamp", {"wifi": {}}, **option)
            assert client.devices.update("lamp", {"wifi": {}}).changed is None
        assert command(cluster, "device set lamp mode=eco -n fleet")["changed"] is None
        assert command(cluster, "device list --count -n fleet") == {"count": 1}


def test_the_command_and_the_sdk_look_for_jobs_if_the_node_does_not(tmp_path: Path) -> None:
    """A node of 0.3.0 would delete both namespaces."""
    released.require("0.3.0")
    environment = released.environment("0.3.0")
    with closing(ProcessCluster(tmp_path, nodes=1, environment=environment)) as cluster:
        cluster.start(init=True)
        command(cluster, "namespace create fleet --noevict")
        with holdfast.connect_blocking(cluster.endpoints, namespace="fleet", timeout_s=WITHIN_S) as client:
            client.rollouts.start("wifi", {"password": "secret"}, prefix="lamp", standing=True)
        for name in ("fleet", "holdfast.jobs"):
            refused = command(cluster, f"namespace delete {name} --confirm {name}", 3)
            assert "`holdfast job delete fleet/wifi --confirm wifi`" in refused["error"]
            with (
                holdfast.admin.connect_blocking(cluster.endpoints, timeout_s=WITHIN_S) as admin,
                pytest.raises(holdfast.ConditionFailedError, match="fleet/wifi"),
            ):
                admin.delete_namespace(name)
        command(cluster, "job delete fleet/wifi --confirm wifi")
        command(cluster, "namespace delete fleet --confirm fleet")


def test_the_admin_client_changes_nothing_if_a_setting_would_be_ignored(tmp_path: Path) -> None:
    """A node of 0.1.0 knows neither limits nor policies of eviction."""
    released.require("0.1.0")
    environment = released.environment("0.1.0")
    with closing(ProcessCluster(tmp_path, nodes=1, environment=environment)) as cluster:
        cluster.start(init=True)
        with holdfast.admin.connect_blocking(cluster.endpoints, timeout_s=WITHIN_S) as admin:
            admin.create_namespace("old", eviction="noevict")
            for limits, eviction in ((holdfast.admin.Limits(keys=1000), None), (None, "lru")):
                with pytest.raises(holdfast.InvalidError, match="older release"):
                    admin.create_namespace("new", limits=limits, eviction=eviction)
                with pytest.raises(holdfast.InvalidError, match="older release"):
                    admin.change_namespace("old", limits=limits, eviction=eviction, strict_ttl=True)
            assert admin.get_namespace("new") is None
            old = admin.change_namespace("old", limits=holdfast.admin.Limits())
            assert (old.eviction, old.strict_ttl) == ("noevict", False)


def test_clusters_of_the_first_release_are_told_apart_although_they_share_a_name(tmp_path: Path) -> None:
    """Their nodes name no incarnation."""
    released.require("0.1.0")
    environment = released.environment("0.1.0")
    with (
        closing(ProcessCluster(tmp_path / "own", nodes=2, environment=environment)) as own,
        closing(ProcessCluster(tmp_path / "other", nodes=1, environment=environment)) as other,
    ):
        for cluster in (own, other):
            cluster.start(init=True)
            eventually(partial(_has_directory_ids, cluster), "the nodes have reported")

        refused = command(own, f"namespace create shop --endpoints {own.address(1)},{other.address(1)}", 3)

        assert "lead to two clusters" in refused["error"]
        command(own, "namespace create shop")


def _has_directory_ids(cluster: ProcessCluster) -> bool:
    with cluster.nodes[1].channel() as channel:
        return all(node.incarnation for node in PlacementStub(channel).ListNodes(ListNodesRequest()).nodes)
