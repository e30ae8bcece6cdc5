"""Today's SDK follows a consumer at nodes of release 0.3.0, and gets its leases with the upgrade."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import holdfast
import pytest

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release import released

RELEASE = "0.3.0"
GRANT = "role grant indexer consume -n default"

pytestmark = pytest.mark.slow


def test_a_reader_works_before_during_and_after_the_upgrade(tmp_path: Path) -> None:
    """Replicas of both programs stay equal. The right `consume` waits for feature level 5."""
    released.require(RELEASE)

    def is_leased() -> bool:
        """Removes, counts and follows."""
        with holdfast.connect_blocking(cluster.endpoints, timeout_s=60) as client:
            client.changes.create("db", stores=True)
            client.remove("k")
            client.increment("k")
            assert client.changes.take("db", peek=True).changes
            assert "error" not in command(cluster, "cluster check")
            pages = []
            client.changes.follow("db", pages.append, once=True, lease_s=1)
            client.changes.wait("k")
        assert [change.value for page in pages for change in page.changes] == [b"1"]
        return bool(pages[0].message.lease_ms)

    with closing(ProcessCluster(tmp_path)) as cluster:
        today = cluster.environment
        cluster.environment = today | released.environment(RELEASE)
        cluster.start(init=True)
        cluster.environment = today
        for node in cluster.nodes.values():
            assert not is_leased()
            node.stop()
            cluster.start()
        command(cluster, "role create indexer")
        assert "level 5" in command(cluster, GRANT, None)["error"]
        eventually(lambda: "error" not in command(cluster, "cluster upgrade --finalize", None), "the upgrade")
        command(cluster, GRANT)
        eventually(is_leased, "a lease")
