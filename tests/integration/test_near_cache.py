"""Hot keys, which nodes find by real rates. tests/virtual/test_near_cache.py has the near cache itself."""

from __future__ import annotations

import holdfast
import pytest
from holdfast import NearCache

from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("near")) as started:
        command(started, "namespace create hashed --hashed --shards 2")
        yield started


def test_a_hot_key_is_listed_and_then_served_from_memory(cluster):
    """Without a prefix, by the hints of the nodes. Other keys are not."""
    with holdfast.connect_blocking(
        cluster.endpoints, timeout_s=30, near_cache=NearCache(), namespace="hashed"
    ) as client:

        def is_listed():
            client.get_many(["hot"] * 5000)
            return [row["key"] for row in command(cluster, "shard top --keys -n hashed")] == ["hot"]

        eventually(is_listed, "it is listed")
        eventually(
            lambda: client.get_many(["hot"] * 2000, bound_ms=5000)[0].served.path == "memory", "a hint"
        )
        assert "memory" not in {client.get("cold", bound_ms=5000).served.path for _ in range(3)}
