"""During a rolling upgrade and downgrade, nodes of a release and today's nodes replicate the same state.

The release's code is extracted from git, so a checkout without history skips this test.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import grpc
import holdfast
import pytest
from holdfast.v1 import placement_pb2 as pb

from tests.integration.command_line import Holdfast
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import NodeProcess, eventually, verified
from tests.release.record import checkout
from tests.release.stored_cluster import NAMESPACES, STORED, StoredCluster, alone_on_the_ports, write
from tests.repo.sources import ROOT

RELEASE = "5b9dee7"


@pytest.fixture
def released(tmp_path: Path) -> dict[str, str]:
    """The environment in which Python imports the release."""
    found = subprocess.run(["git", "cat-file", "-e", RELEASE], cwd=ROOT, capture_output=True, check=False)
    if found.returncode:
        pytest.skip(f"this checkout does not have the commit {RELEASE}")
    folder = tmp_path / "released"
    folder.mkdir()
    return {**os.environ, "PYTHONPATH": checkout(RELEASE, folder)}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[StoredCluster]:
    """The release's data, without running nodes."""
    with alone_on_the_ports():
        found = StoredCluster(tmp_path)
        with tarfile.open(STORED / f"{RELEASE}.tar.xz") as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)  # from Python 3.11.4
            archive.extractall(tmp_path)
        try:
            yield found
        finally:
            found.close()


def lead_all(placement: Placement, node: NodeProcess) -> None:
    """Makes the node the leader of every shard of which it has a replica."""
    for shard in placement.shards():
        if node.number in [replica.node for replica in shard.replicas]:
            request = pb.TransferLeaderRequest(group=shard.group, to_node=node.number)
            eventually(lambda request=request: transferred(placement, request), f"node {node.number} leads")


def transferred(placement: Placement, request: pb.TransferLeaderRequest) -> bool:
    try:
        return bool(placement.ask("TransferLeader", request).leader == request.to_node)
    except grpc.RpcError:  # an election is running, or the node has just started
        return False


@pytest.mark.slow
@pytest.mark.timeout(280)
def test_nodes_of_two_versions_replicate_the_same_state(
    cluster: StoredCluster, released: dict[str, str]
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


@pytest.mark.slow
@pytest.mark.timeout(280)
def test_finalizing_needs_all_nodes_and_shuts_the_release_out(
    cluster: StoredCluster, released: dict[str, str]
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
    assert [node["program_level"] for node in command.json("cluster", "upgrade")["nodes"]][:2] == [3, 0]
    assert "does not know level 3" in refusal()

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
