"""Today's nodes never work together with nodes that serve below the floor."""

from __future__ import annotations

import hashlib
from contextlib import closing
from pathlib import Path

import holdfast
import pytest
from holdfast._shared.floor import CURE, LEVEL_MIN, RELEASE_MIN
from holdfast.v1 import placement_pb2 as pb
from holdfast_chaos.cluster.layout import free_ports

from tests.integration.command_line import Holdfast
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, verified
from tests.integration.secured_cluster import command
from tests.release import released
from tests.release.migration.judging import Judge
from tests.release.migration.plain_calls import put_patiently
from tests.release.migration.starting import launch, matrix, start
from tests.release.migration.unsettled import TAIL, data_of, levels_of, on_directories
from tests.release.stored_cluster import WITHIN_S, on_stored_data

SLOW, EXTENDED = pytest.mark.slow, pytest.mark.extended
STALLED = "its migration needs a majority"


def contents(folder: Path) -> dict[str, object]:
    """Every entry below a folder, with its mode and a file's digest."""
    return {
        str(path): (path.stat().st_mode, path.is_file() and hashlib.sha256(path.read_bytes()).hexdigest())
        for path in (folder, *folder.rglob("*"))
    }


def assert_refused(cluster: ProcessCluster, number: int) -> None:
    """Today's program ends, names the cure, and changes nothing."""
    node, before = cluster.nodes[number], contents(data_of(cluster.home, number))
    node.start()
    assert node.reap() == 1
    assert CURE in node.log().splitlines()[-1]
    assert contents(data_of(cluster.home, number)) == before


def write_at_old_node(judge: Judge, node: NodeProcess, key: str) -> None:
    judge.expected[TAIL][key] = [key, put_patiently(node, TAIL, key, key)]


def members(placement: Placement) -> list[int]:
    return [node.id for node in placement.patiently("ListNodes", pb.ListNodesRequest()).nodes]


@pytest.mark.parametrize(
    ("case", "release", "new"),
    [
        pytest.param("0.6.0", "0.6.0", 3, marks=SLOW),
        pytest.param("0.1.0", "0.1.0", 1, marks=EXTENDED),
        pytest.param("0.1.0", "0.1.0", 3, marks=EXTENDED),
        pytest.param("0.1.0", "0.2.0", 2, marks=EXTENDED),
        pytest.param("0.3.0", "0.3.0", 2, marks=EXTENDED),
        pytest.param("0.3.0", "0.4.0", 1, marks=EXTENDED),
        pytest.param("0.3.0", "0.5.0", 3, marks=EXTENDED),
        pytest.param("0.6.0", "0.7.0", 3, marks=EXTENDED),
        pytest.param("0.6.0-half-stored", "0.7.0", 1, marks=EXTENDED),  # it has the format of the floor
    ],
)
def test_a_node_refuses_to_start_beside_a_cluster_that_serves_below_the_floor(case, release, new, tmp_path):
    """The release goes on with the refused directory, and the full stop that the cure names works."""
    with on_directories(case, tmp_path) as cluster:
        judge = Judge(case, cluster)
        old = [number for number in cluster.nodes if number != new]
        start(cluster, *old, release=release)

        assert_refused(cluster, new)

        write_at_old_node(judge, cluster.nodes[old[0]], "without it")
        start(cluster, new, release=release)
        write_at_old_node(judge, cluster.nodes[new], "with it")
        cluster.close()
        start(cluster, *cluster.nodes)
        judge.assert_migrated("cured")


@EXTENDED
def test_a_node_with_tls_and_rights_refuses_too(tmp_path):
    with on_stored_data("0.6.0", tmp_path) as cluster:
        start(cluster, *cluster.nodes, release="0.6.0")
        verified(cluster)
        assert cluster.nodes[2].stop() == 0

        assert_refused(cluster, 2)

        start(cluster, 2, release="0.6.0")
        verified(cluster)


@EXTENDED
def test_nodes_with_seeds_refuse_too_and_migrate_after_a_full_stop(tmp_path):
    """They know their peers only from their directories."""
    with closing(ProcessCluster(tmp_path, environment={"HOLDFAST_CLUSTER_ID": "test"})) as cluster:
        for node in cluster.nodes.values():
            node.flags = (
                "--seeds",
                cluster.endpoints,
                "--address",
                node.address,
                "--http-address",
                node.http,
            )
            node.flags += ("--data-dir", str(data_of(tmp_path, node.number)))
        launch(cluster, *cluster.nodes, release="0.6.0")
        released.run("0.6.0", "holdfast_cli", "cluster", "init", "--endpoints", cluster.endpoints)
        revision = put_patiently(cluster.nodes[1], "default", "key", "value")
        assert cluster.nodes[3].stop() == 0

        assert_refused(cluster, 3)

        cluster.close()
        start(cluster, *cluster.nodes)
        with holdfast.connect_blocking(cluster.endpoints, timeout_s=WITHIN_S) as client:
            assert client.put("key", "new", if_revision=revision).revision > revision
        assert command(cluster, "cluster upgrade")["active_level"] == LEVEL_MIN


@pytest.mark.parametrize(
    ("case", "release"),
    [
        pytest.param("0.6.0", "0.6.0", marks=SLOW),
        pytest.param("0.1.0", "0.1.0", marks=EXTENDED),
        pytest.param("0.3.0", "0.3.0", marks=EXTENDED),
        pytest.param("0.6.0", "0.7.0", marks=EXTENDED),
    ],
)
def test_an_empty_node_does_not_become_a_member_of_a_cluster_below_the_floor(case, release, tmp_path):
    with on_directories(case, tmp_path) as cluster, closing(Placement(cluster)) as placement:
        start(cluster, 1, 2, release=release)
        address, http = (f"127.0.0.1:{port}" for port in free_ports(2))
        data = tmp_path / "empty"
        flags = ("--join", cluster.address(1), "--address", address, "--http-address", http)
        joiner = cluster.nodes[3]  # which is not running, and only lends its process
        joiner.flags = (*flags, "--data-dir", str(data))

        joiner.start()

        assert joiner.reap() == 1
        assert CURE in joiner.log().splitlines()[-1]
        assert list(data.glob("*")) == []
        assert members(placement) == [1, 2, 3]


OLD_PROGRAMS = [("0.1.0", "0.1.0"), ("0.6.0", "0.6.0"), ("0.6.0", RELEASE_MIN)]


def await_refusal(cluster: ProcessCluster, new: int, old: int) -> None:
    """Whichever of them dials, one of the two logs why the new node refuses."""

    def is_logged() -> bool:
        reason = f"node {old} runs version"
        return any(cluster.nodes[number].log_lines(reason) for number in (new, old))

    eventually(is_logged, f"node {new} refuses node {old}")


@pytest.mark.parametrize(("old", "new"), matrix(OLD_PROGRAMS, [1, 3], slow=(OLD_PROGRAMS[-1], 1)), ids=str)
def test_a_node_that_has_begun_to_migrate_admits_no_old_node(old, new, tmp_path):
    """Once the old nodes are a majority they serve by themselves, and their writes are kept."""
    case, release = old
    with on_directories(case, tmp_path) as cluster:
        judge = Judge(case, cluster)
        first, second = (number for number in cluster.nodes if number != new)
        launch(cluster, new)
        eventually(lambda: levels_of(tmp_path, new)[0] == LEVEL_MIN, "the node has begun to migrate")
        alone = Holdfast(cluster.address(new))
        eventually(lambda: STALLED in alone("cluster", "status").err, "the status names the migration")
        assert STALLED in alone("cluster", "health").err

        for number in (first, second):
            launch(cluster, number, release=release)
            await_refusal(cluster, new, number)

        write_at_old_node(judge, cluster.nodes[first], "among the old")
        assert not cluster.nodes[new].is_ready()
        assert max(levels_of(tmp_path, number)[1] for number in cluster.nodes) < LEVEL_MIN
        for number in (first, second):
            cluster.nodes[number].kill()
        start(cluster, first, second)
        cluster.wait_ready()
        judge.assert_migrated("migrated")
        judge.assert_replicas_agree()


@EXTENDED
@pytest.mark.parametrize(("release", "old"), [("0.1.0", 1), ("0.1.0", 3), ("0.6.0", 1), ("0.6.0", 3)])
def test_a_migrated_majority_admits_no_old_node(release, old, tmp_path):
    with on_directories(release, tmp_path) as cluster:
        judge = Judge(release, cluster)
        new = [number for number in cluster.nodes if number != old]
        start(cluster, *new)
        judge.assert_migrated("without one")
        before = levels_of(tmp_path, old)

        launch(cluster, old, release=release)

        await_refusal(cluster, new[0], old)
        cluster.nodes[old].kill()
        assert levels_of(tmp_path, old) == before
        start(cluster, old)
        judge.assert_migrated("with all")
        judge.assert_replicas_agree()
