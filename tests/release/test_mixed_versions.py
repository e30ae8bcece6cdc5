"""During a rolling upgrade and downgrade, nodes of a release and today's nodes replicate the same state.

The release's code is extracted from git, so a checkout without history skips this test.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import holdfast
import pytest
from holdfast_node.feature_levels import LEVEL_MAX

from tests.integration.command_line import Holdfast
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, verified
from tests.release.released import environment as environment_of
from tests.release.released import require
from tests.release.stored_cluster import NAMESPACES, lead_all, on_stored_data, write

pytestmark = pytest.mark.slow

RELEASE = "0.1.0"


@pytest.fixture
def released() -> dict[str, str]:
    """The environment in which Python imports the release."""
    require(RELEASE)
    return {**os.environ, **environment_of(RELEASE)}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    """The release's data, without running nodes."""
    with on_stored_data(RELEASE, tmp_path) as found:
        yield found


def test_nodes_of_two_versions_replicate_the_same_state(
    cluster: ProcessCluster, released: dict[str, str]
) -> None:
    """After each step of an upgrade and a downgrade, the replaced node leads and all replicas are equal."""
    today = cluster.environment
    cluster.environment = released
    cluster.start()
    placement = Placement(cluster)
    try:
        for version, environment in (("today's", today), ("released", released)):
            for node in cluster.nodes.values():
                assert node.stop() == 0, node.log()
                cluster.environment = environment
                cluster.start()
                lead_all(placement, node)
                for name in NAMESPACES:
                    asyncio.run(write(cluster.endpoints, name, f"{version} {node.number}"))
                verified(cluster)
    finally:
        placement.close()


def test_finalizing_needs_all_nodes_and_shuts_the_release_out(
    cluster: ProcessCluster, released: dict[str, str]
) -> None:
    """A refused finalization leaves the way back open. Tokens of the release stay valid afterwards."""
    today, one, last = cluster.environment, cluster.nodes[1], cluster.nodes[max(cluster.nodes)]
    command = Holdfast(one.address)

    def restart(node: NodeProcess, environment: dict[str, str]) -> None:
        node.stop()
        cluster.environment = environment
        cluster.start()

    def refusal() -> str:
        done = command("cluster", "upgrade", "--finalize")
        assert done.status == 3, done
        return done.err

    cluster.environment = released
    cluster.start()
    with holdfast.connect_blocking(cluster.endpoints) as client:
        client.put("before", "the upgrade")
        token = client.token
    restart(one, today)  # the placement leader still runs the release
    assert [node["program_level"] for node in command.json("cluster", "upgrade")["nodes"]][:2] == [
        LEVEL_MAX,
        0,
    ]
    assert f"does not know level {LEVEL_MAX}" in refusal()

    for node in list(cluster.nodes.values())[1:]:
        restart(node, today)
    last.stop()
    assert f"node {last.number} ({last.address}) is down" in refusal()
    restart(one, released)
    for node in (one, last):
        restart(node, today)

    eventually(lambda: not command.json("cluster", "upgrade")["waits_for"], "all nodes report")
    assert command.json("cluster", "upgrade", "--finalize")["changed"]
    assert not command.json("cluster", "upgrade", "--finalize")["changed"]
    eventually(lambda: not command.json("cluster", "upgrade")["groups_behind"], "all shards have the level")

    last.stop()
    cluster.environment = released
    last.start()
    assert last.reap() == 1
    assert "format" in last.log().splitlines()[-1]
    restart(one, today)
    with holdfast.connect_blocking(cluster.endpoints, session=token, level=holdfast.Level.SESSION) as client:
        assert client.get("before").value == b"the upgrade"
    verified(cluster)
