"""What works on the one node that is left of three, after its restart, with TLS and rights.

The placement group and the namespaces `pay` and `default` have no majority. The namespace `app` has its only
replica on this node, and stands for the shards of a larger cluster that still have theirs.
"""

from __future__ import annotations

import holdfast
import pytest
from holdfast.errors import NoQuorumError
from holdfast.patterns import BlockingLock, BlockingRateLimit, BlockingSemaphore
from holdfast.types import Level
from holdfast_cli.backup.store import Folder

from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured

pytestmark = pytest.mark.slow


def use_patterns(client):
    with BlockingLock(client, "ann/lock").hold(), BlockingSemaphore(client, "ann/exports", permits=2).hold():
        assert BlockingRateLimit(client, prefix="ann/login/", limit=5, per=60).take("bob")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("lost")) as cluster:
        cluster.run("plan pause balance")
        cluster.run("namespace create app --noevict --replicas 1 --unit 2")
        cluster.run("namespace create pay --noevict")
        (home,) = cluster.run("shard list -n app")[0]["replicas"]
        cluster.run("namespace create elsewhere --replicas 1")
        assert cluster.run("shard list -n elsewhere")[0]["replicas"] != [home]
        cluster.run("auth namespace pay --refuse-after 2s")
        cluster.ann = cluster.user("ann", "read write -n app --prefix {user}/")
        cluster.run("put card 1234 -n pay")
        cluster.run("put order 7 -n app")
        with cluster.connect(cluster.ann, namespace="app") as client:
            use_patterns(client)
        cluster.listed_for_ann = cluster.run("namespace list", environment={"HOLDFAST_TOKEN": cluster.ann})
        survivor = cluster.survivor = cluster.nodes[home]
        eventually(
            lambda: any(r.shard.namespace == "pay" and r.keys for r in survivor.replicas()), "it has it"
        )
        survivor.stop()
        cluster.close()
        (survivor.config.parent / "log").unlink()
        survivor.start()
        eventually(lambda: "node.ready" in survivor.log(), "its port is open")
        eventually(lambda: "access.unconfirmed" in survivor.log(), "it serves by the rights that it has")
        cluster.socket = f"unix:{survivor.config.parent}/data/admin.sock"
        yield cluster


def test_a_user_with_one_prefix_sees_its_namespace_but_not_the_size(cluster):
    """That was with the placement leader. Without it the list is the same."""
    (app,) = cluster.listed_for_ann

    assert (app["name"], app["keys"], app["replicas"], app["unit_parts"]) == ("app", None, 1, 2)
    assert cluster.run("namespace list", environment={"HOLDFAST_TOKEN": cluster.ann}) == [app]


def test_locks_and_rate_limits_need_neither_the_placement_group_nor_more_than_their_prefix(cluster):
    """A new client asks whether the namespace evicts."""
    with cluster.connect(cluster.ann, namespace="app") as client:
        use_patterns(client)


@pytest.mark.parametrize("line", ["node remove 2", "user list"])
def test_commands_name_the_lost_majority(cluster, line):
    """Changes and queries alike, with advice that can work."""
    failure = cluster.run(line, status=None)

    assert failure["reason"] == "NO_QUORUM"
    assert "the placement group has no majority" in failure["error"]
    assert "holdfast recover plan" in failure["error"]


def test_the_metrics_show_the_lost_majority(cluster):
    """One of three replicas is left."""
    lines = cluster.survivor.ask("/metrics", cluster.token)[1].splitlines()

    assert {line for line in lines if line.startswith("holdfast_placement")} == {
        "holdfast_placement_leading 0.0",
        "holdfast_placement_quorum 0.0",
        "holdfast_placement_replicas 3.0",
        "holdfast_placement_replicas_connected 1.0",
    }


def test_a_backup_takes_namespaces_and_users_from_the_nodes(cluster, tmp_path):
    """With all their settings, and it says so."""
    made = cluster.run(f"backup create {tmp_path} -n app")
    catalog = Folder(made["backup"]).manifest().catalog

    assert made["keys"] >= 1
    assert "no majority" in made["warnings"][0]
    assert [(space.replicas, space.unit_parts) for space in catalog.namespaces] == [(1, 2)]
    assert catalog.access_enabled
    assert any(key.endswith("ann") for key in catalog.access)


def test_only_the_local_administrator_reads_a_namespace_that_refuses(cluster):
    """Its rights do not depend on the placement group."""
    with holdfast.connect_blocking(cluster.socket, namespace="pay", level=Level.ANY) as client:
        assert client.get("card").value == b"1234"
    with (
        cluster.connect(cluster.token, namespace="pay", level=Level.ANY) as client,
        pytest.raises(NoQuorumError, match="cannot confirm the permissions"),
    ):
        client.get("card")


def test_the_local_administrator_salvages_all_that_the_node_has(cluster, tmp_path):
    """What is stale or missing is named, and a restore does not choose this backup by itself."""
    made = cluster.run(f"backup create {tmp_path} --salvage --endpoints {cluster.socket}")
    keys = {image.namespace: image.keys for image in Folder(made["backup"]).manifest().images}
    flaws = {name: [text for text in made["warnings"] if f"({name}," in text] for name in keys}

    assert (keys["pay"], keys["elsewhere"], flaws["app"], made["partial"]) == (1, 0, [], True)
    assert "STALE" in flaws["pay"][0]
    assert "MISSING" in flaws["elsewhere"][0]
    assert cluster.run(f"backup verify {made['backup']}")["warnings"] == made["warnings"]
    failure = cluster.run(f"backup create {tmp_path} -n elsewhere --salvage", status=None)
    assert "nothing can be salvaged" in failure["error"]
