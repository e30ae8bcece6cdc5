"""A node of release 0.4.0 and today's node share a shard that uses the features of level 5."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest
from holdfast.types import ServedByLease, ServedDirectlyByLease

from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import ProcessCluster, eventually, verified
from tests.integration.secured_cluster import all_connected, command
from tests.release import released, stored_level_5
from tests.release.stored_cluster import lead_all
from tests.release.stored_features import connect

pytestmark = pytest.mark.slow

RELEASE = "0.4.0"
OLD, NEW = 1, 2


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """A cluster that the release has created, with one of its two nodes replaced."""
    released.require(RELEASE)
    home = tmp_path_factory.mktemp("mixed")
    with closing(ProcessCluster(home, nodes=2)) as mixed:
        today = mixed.environment
        mixed.environment = today | released.environment(RELEASE)
        mixed.start(init=True)
        mixed.nodes[NEW].stop()
        mixed.environment = today
        mixed.start()
        all_connected(mixed)
        with closing(Placement(mixed)) as placement:
            for node in mixed.nodes:
                placement.hear_of(node)  # a new namespace gets replicas only on nodes that have reported
        command(mixed, "plan pause --all")
        yield mixed


@pytest.mark.parametrize(("name", "leader"), [("old", OLD), ("new", NEW)])
def test_either_version_leads_and_both_apply_the_entries_alike(
    cluster: ProcessCluster, name: str, leader: int
) -> None:
    """The follower grants read leases, and forwards a repeat under an idempotency key."""
    namespace = stored_level_5.leased(name)
    command(cluster, f"namespace create {namespace} --noevict --leases --replicas 2")
    with closing(Placement(cluster)) as placement:
        lead_all(placement, cluster.nodes[leader])

    stored_level_5.write_queue(cluster, name)
    stored_level_5.write_connections(cluster, name)
    first, repeat = (stored_level_5.increment_once(node, name) for node in cluster.nodes.values())

    assert repeat == first
    with connect(cluster, namespace) as client:
        by_lease = (ServedByLease, ServedDirectlyByLease)
        eventually(lambda: isinstance(client.get("once").served, by_lease), "a lease serves a read")
    verified(cluster)
