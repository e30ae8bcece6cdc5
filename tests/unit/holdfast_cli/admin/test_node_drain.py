"""holdfast_cli.admin.node_drain: a drain ends when no map, count or plan has a replica on the node."""

from __future__ import annotations

import pytest
from holdfast._admin import polling
from holdfast.v1 import cache_pb2, types_pb2
from holdfast.v1 import placement_pb2 as pb

from tests.unit.holdfast_cli.console import Console, serving, shard
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin, plan


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    """Polls without a pause."""
    monkeypatch.setattr(polling, "POLL_S", 0.001)


def without_node_3():
    entry = shard()
    del entry.replicas[:]
    entry.replicas.extend(types_pb2.Replica(node=n, address=f"h:{n}") for n in (1, 2, 4))
    return entry


class Draining(ScriptedAdmin):
    """Node 3 at each poll: whether the map names it, its number of replicas, and whether it is draining.

    The number is None while the leader of the placement group does not answer.
    """

    def __init__(self, *looks):
        super().__init__(SetNode=pb.SetNodeResponse(node=pb.Node(id=3), explanation="3 is draining"))
        self.scripts["ListPlans"] = pb.ListPlansResponse()
        self.looks = list(looks)
        self.incarnation = 5

    def GetMap(self, request, context):  # noqa: N802 gRPC's names
        entry = shard() if self.looks[0][0] else without_node_3()
        return pb.GetMapResponse(cluster_id="test", map=cache_pb2.ShardMap(epoch=1, shards=[entry]))

    def ListNodes(self, request, context):  # noqa: N802 gRPC's names
        _, count, draining = self.looks[0]
        self.looks = self.looks[1:] or self.looks
        if count is None:
            return pb.ListNodesResponse(nodes=[pb.Node(id=1), pb.Node(id=3)])
        node = pb.Node(id=3, incarnation=self.incarnation, replicas=count, draining=draining)
        return pb.ListNodesResponse(nodes=[pb.Node(id=1, incarnation=4), node])


def drain(service):
    with serving(service) as address:
        return Console().run("node", "drain", "3", "--wait", "--endpoints", address)


def test_a_drain_ends_when_neither_the_map_nor_the_count_has_a_replica():
    """Either may be out of date, so the larger number counts."""
    result = drain(Draining((True, 2, True), (False, 1, True), (True, 0, True), (False, 0, True)))

    assert result.exit_code == 0
    progress_lines = [line for line in result.stderr.splitlines() if line.startswith("draining node 3")]
    assert progress_lines == [
        "draining node 3: 2 of 2 replicas left",
        "draining node 3: 1 of 2 replicas left",
        "draining node 3: 0 of 2 replicas left",
    ]
    assert "holdfast node remove 3" in result.stderr


def test_the_total_includes_the_replicas_that_moved_before_the_first_poll():
    service = Draining((False, 2, True), (False, 0, True))
    service.scripts["SetNode"] = pb.SetNodeResponse(node=pb.Node(id=3, incarnation=5, replicas=4))

    assert "draining node 3: 2 of 4 replicas left" in drain(service).stderr


def test_a_drain_waits_for_the_plan_that_has_moved_the_last_replica():
    """The map changes before the plan ends. Until then the old replica is kept, and `node remove` refuses."""
    retiring = plan(pb.Plan.PHASE_RETIRE, sources=[shard()], targets=[without_node_3()])
    unrelated = plan(id=8, sources=[without_node_3()], targets=[without_node_3()])
    service = Draining((True, 1, True), (False, 0, True))
    service.scripts["ListPlans"] = [
        pb.ListPlansResponse(plans=[retiring, unrelated]),
        pb.ListPlansResponse(plans=[retiring, unrelated]),
        pb.ListPlansResponse(plans=[unrelated]),
    ]
    result = drain(service)

    progress_lines = [line for line in result.stderr.splitlines() if line.startswith("draining node 3")]
    assert progress_lines == [
        "draining node 3: 1 of 1 replicas left",
        "draining node 3: waiting for plan 7 to end",
        "draining node 3: 0 of 1 replicas left",
    ]
    assert result.exit_code == 0


def test_a_wait_ends_when_another_command_cancels_the_drain():
    """Exit code 3: the node still has replicas."""
    result = drain(Draining((True, 1, True), (True, 1, False)))

    assert (result.exit_code, "another command cancelled the drain" in result.stderr) == (3, True)


def test_a_drain_that_is_cancelled_before_its_last_plan_has_ended_is_no_success():
    """The node could not be removed."""
    service = Draining((False, 0, False))
    service.scripts["ListPlans"] = pb.ListPlansResponse(plans=[plan(sources=[shard()])])
    result = drain(service)

    assert (result.exit_code, "plan 7 still uses it" in result.stderr) == (3, True)


def test_a_wait_concludes_nothing_while_the_placement_group_does_not_answer():
    """The list of nodes then lacks `draining` and the number of replicas."""
    service = Draining(
        (True, 2, True), (True, None, False), (False, None, False), (False, 1, True), (False, 0, True)
    )
    result = drain(service)

    assert result.exit_code == 0, result.stderr
    progress_lines = [line for line in result.stderr.splitlines() if line.startswith("draining node 3")]
    assert progress_lines == [
        "draining node 3: 2 of 2 replicas left",
        "draining node 3: the placement group does not answer; still trying",
        "draining node 3: 1 of 2 replicas left",
        "draining node 3: 0 of 2 replicas left",
    ]


def test_a_wait_for_a_node_that_has_never_started_ends():
    """The placement group has no incarnation of it yet, but knows whether it is draining."""
    service = Draining((True, 1, True), (False, 0, True))
    service.incarnation = 0

    assert drain(service).exit_code == 0


def test_without_wait_the_command_returns_immediately():
    """The output names the command that waits."""
    service = Draining((True, 1, True))
    service.scripts["SetNode"] = pb.SetNodeResponse(node=pb.Node(id=3))
    with serving(service) as address:
        result = Console().run("node", "drain", "3", "--endpoints", address)

    assert (result.exit_code, "holdfast node drain 3 --wait" in result.stderr) == (0, True)


def test_a_drain_waits_for_the_placement_groups_replica():
    """The replica is neither in the map nor in the count of shards."""
    service = Draining((False, 0, True), (False, 0, True), (False, 0, False))
    get_map = service.GetMap

    def with_placement(request, context):
        answer = get_map(request, context)
        answer.placement.CopyFrom(shard(1) if len(service.looks) == 3 else without_node_3())
        return answer

    service.GetMap = with_placement
    result = drain(service)

    progress_lines = [line for line in result.stderr.splitlines() if line.startswith("draining node 3")]
    assert progress_lines == [
        "draining node 3: 1 of 1 replicas left",
        "draining node 3: 0 of 1 replicas left",
    ]
    assert result.exit_code == 0


def test_a_wait_prints_the_warnings_about_nodes_once():
    """It asks for the nodes at each poll."""

    class Warns(Draining):
        def ListNodes(self, request, context):  # noqa: N802 gRPC's names
            return pb.ListNodesResponse(nodes=super().ListNodes(request, context).nodes, warnings=["stale"])

    assert drain(Warns((True, 1, True), (False, 0, True))).stderr.count("warning: stale") == 1
