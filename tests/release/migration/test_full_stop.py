"""Today's nodes settle and migrate directories from below the floor, with no command."""

from __future__ import annotations

import shutil

import pytest
from holdfast._shared.floor import LEVEL_MIN, RELEASE_MIN

from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import command
from tests.release.migration.judging import Judge
from tests.release.migration.starting import launch, matrix, start
from tests.release.migration.unsettled import (
    CASES,
    OVERWRITTEN,
    TAIL,
    UNDECIDED,
    data_of,
    levels_of,
    on_directories,
)

NODES = (1, 2, 3)


@pytest.mark.parametrize("case", matrix(CASES, slow=("0.1.0",)))
def test_all_nodes_migrate_and_can_then_be_rolled_back(case, tmp_path):
    with on_directories(case, tmp_path) as cluster:
        judge = Judge(case, cluster)

        start(cluster, *NODES)

        judge.assert_migrated("migrated")
        judge.assert_replicas_agree()
        cluster.close()
        start(cluster, *NODES, release=RELEASE_MIN)
        judge.assert_migrated("rolled back")
        judge.assert_replicas_agree()


@pytest.mark.parametrize(("case", "late"), matrix(CASES, NODES, slow=("0.6.0", 3)))
def test_a_majority_migrates_and_a_late_node_follows(case, late, tmp_path):
    """The late node applies its old entries while the cluster is already at the floor."""
    with on_directories(case, tmp_path) as cluster:
        judge = Judge(case, cluster)
        # Without node 1 nobody has its last entry. Without node 2, only node 1 can be elected.
        judge.has_undecided = {1: False, 2: True}.get(late)

        start(cluster, *(number for number in NODES if number != late))

        judge.assert_migrated("without one")
        start(cluster, late)
        judge.assert_migrated("with all")
        judge.assert_replicas_agree()


@pytest.mark.slow
def test_a_late_node_that_starts_alone_joins_peers_that_were_rolled_back(tmp_path):
    """It admits them only once it has learned that they are at the floor, and they were silent at first."""
    with on_directories("0.6.0", tmp_path) as cluster:
        judge = Judge("0.6.0", cluster)
        start(cluster, 1, 2)
        judge.await_floor()
        cluster.close()
        launch(cluster, 3)
        eventually(lambda: levels_of(tmp_path, 3)[0] == LEVEL_MIN, "the node has begun to migrate")

        start(cluster, 1, 2, release=RELEASE_MIN)

        judge.assert_migrated("with all")


@pytest.mark.slow
def test_a_survivor_below_the_floor_is_backed_up_and_recovers_with_no_old_node(tmp_path):
    with on_directories("0.6.0", tmp_path) as cluster:
        asking = f"--endpoints {cluster.address(1)}"
        launch(cluster, 1)
        eventually(lambda: command(cluster, f"recover plan {asking}", None).get("plan"), "there is a plan")

        assert command(cluster, f"recover plan {asking}")["finalizes_upgrade"]
        assert command(cluster, f"backup create {tmp_path}/salvaged --salvage {asking}")["keys"]

        launch(cluster, 2, release="0.6.0")
        eventually(
            lambda: "node 2 runs an older version" in str(command(cluster, f"recover plan {asking}", None)),
            "the old node is refused as a survivor",
        )


@pytest.mark.extended
@pytest.mark.parametrize("case", ["0.1.0", "0.6.0"])
def test_an_empty_node_replaces_one_that_was_lost_before_the_migration(case, tmp_path):
    """The splits and the merge that waited for node 3 end. The move to it is cancelled."""
    with on_directories(case, tmp_path) as cluster:
        judge = Judge(case, cluster)
        start(cluster, 1, 2)
        judge.assert_migrated("without one")
        command(cluster, f"plan cancel {judge.record['plans'].pop('moving')}")
        command(cluster, "plan resume --all")
        node, data = cluster.nodes[3], data_of(tmp_path, 3)
        shutil.rmtree(data)
        node.flags = ("--join", cluster.address(1), "--data-dir", str(data))
        node.flags += ("--address", node.address, "--http-address", node.http)

        start(cluster, 3)
        command(cluster, "node replace 3")

        judge.assert_migrated("replaced")


@pytest.mark.parametrize(("case", "survivor"), matrix(CASES, NODES, slow=("0.1.0", 1)))
def test_a_single_survivor_is_recovered(case, survivor, tmp_path):
    """A recovery keeps every entry in the survivor's logs, acknowledged or not, under a new revision."""
    with on_directories(case, tmp_path) as cluster:
        judge = Judge(case, cluster)
        lost = ",".join(str(number) for number in NODES if number != survivor)
        asking = f"--endpoints {cluster.address(survivor)}"
        launch(cluster, survivor)

        eventually(lambda: command(cluster, f"recover plan {asking}", None).get("plan"), "there is a plan")
        plan = command(cluster, f"recover plan {asking}")["plan"]
        command(cluster, f"recover apply {plan} --confirm-off {lost} {asking}")

        eventually(cluster.nodes[survivor].is_ready, "the survivor is ready")
        expected = _values_on(judge.record, survivor)
        for namespace, values in expected.items():
            assert {key: value for key, (value, _) in judge.keys(namespace).items()} == values, namespace
            with judge.connect(namespace) as client:
                client.put("a/recovered", "")
                client.put("z/recovered", "")
        assert command(cluster, f"cluster upgrade {asking}")["active_level"] >= LEVEL_MIN
        eventually(lambda: min(levels_of(tmp_path, survivor)) >= LEVEL_MIN, "it has stored the level")


def _values_on(record, node):
    """Namespace -> key -> value, for all that is in the node's logs."""
    values = {
        namespace: {key: value for key, (value, _) in keys.items()}
        for namespace, keys in record["acknowledged"].items()
    }
    if node == 1:
        values[TAIL][UNDECIDED] = UNDECIDED
    if node == 3:
        values[TAIL][OVERWRITTEN] = OVERWRITTEN
        for namespace, keys in record["missing on node 3"].items():
            for key in keys:
                del values[namespace][key]
    del values["moving"]  # one of the nodes has only a copy
    return values
