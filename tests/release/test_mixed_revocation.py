"""A revocation holds at today's leader, also if a node of release 0.3.0 has missed it."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_node.placement.cluster import PLACEMENT_GROUP

from tests.integration.partitioned_cluster import PartitionedCluster
from tests.integration.placement_calls import Placement
from tests.integration.secured_cluster import all_connected
from tests.release import released
from tests.release.stored_cluster import lead, lead_all

RELEASE = "0.3.0"
COUNT = pb.IncrementRequest(key=pb.Key(key_text="count"), increment=pb.Increment(by=1))

pytestmark = pytest.mark.slow


def test_the_release_forwards_no_write_of_a_revoked_certificate(tmp_path: Path) -> None:
    """It names no certificate, so the leader goes by its polls."""
    released.require(RELEASE)
    with closing(PartitionedCluster(tmp_path)) as cluster:
        today, (first, second, old) = cluster.environment, cluster.nodes.values()
        cluster.environment = today | released.environment(RELEASE)
        cluster.start(init=True)
        cluster.environment = today
        for node in (first, second):
            node.stop()
            cluster.start()
        all_connected(cluster)
        cluster.run("plan pause --all")
        with closing(Placement(cluster)) as placement:
            lead_all(placement, first)
        tls = cluster.certificates.client("ann")
        with old.channel(tls) as bad, old.channel() as good:
            CacheStub(bad).Increment(COUNT, timeout=30)
            with cluster.cut_off(3):
                cluster.by_others(f"certs revoke {tls.cert}")
                with pytest.raises(grpc.RpcError):
                    CacheStub(bad).Increment(COUNT, timeout=5)

            assert CacheStub(good).Increment(COUNT, timeout=30).number == 2
        for node in (first, old):  # the release would not obey such a revocation
            with closing(Placement(cluster)) as placement:
                lead(placement, node, PLACEMENT_GROUP)
            assert "level 5" in cluster.run(f"certs revoke --earlier {tls.cert}", None)["error"]
