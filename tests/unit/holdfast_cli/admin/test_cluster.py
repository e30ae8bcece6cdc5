"""holdfast_cli.admin.cluster: `cluster status` and `cluster health`."""

from __future__ import annotations

import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast.errors import Reason
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.cluster_pb2 import GetStatusResponse
from holdfast.v1.cluster_pb2_grpc import ClusterServicer
from holdfast_node.feature_levels import LEVEL_MAX

from tests.unit.holdfast_cli.console import Console, ScriptedPlacement, serving, shard
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin, plan, refusal

UP = pb.Node.STATE_UP


def test_status_shows_running_plans():
    """A line on stderr, and the plans in the JSON."""
    service = ScriptedAdmin(
        [shard()], [pb.Node(id=1, state=UP)], ListPlans=pb.ListPlansResponse(plans=[plan()])
    )
    with serving(service) as address:
        result = Console().run("cluster", "status", "--endpoints", address)
        fields = Console().json("cluster", "status", "--endpoints", address)

    assert "1 plan running" in result.stderr
    assert [entry["id"] for entry in fields["plans"]] == [7]
    assert set(fields) == {"cluster_id", "epoch", "nodes", "shards", "placement", "plans", "unanswered"}


def test_health_of_a_cluster_that_does_not_answer_is_exit_code_1():
    """The command prints a sentence and exits with 1."""
    with serving(ScriptedPlacement([], [], [])) as address:
        pass

    result = Console().run("cluster", "health", "--endpoints", address)

    assert (result.exit_code, "no endpoint answers" in result.stderr) == (1, True)


def test_status_never_shows_a_wrong_figure_for_a_node_that_does_not_answer():
    """Sizes that only this node knows are null, the sum says "at least", and the node is named."""
    known = pb.ReplicaStatus(
        shard=shard(2, b"", b"m"), role=pb.ReplicaStatus.ROLE_LEADER, has_quorum=True, keys=7, bytes=700
    )
    only_on_2 = shard(3, b"m")
    del only_on_2.replicas[2], only_on_2.replicas[0]
    service = ScriptedAdmin([known.shard, only_on_2], [], [known], ListPlans=pb.ListPlansResponse())
    with serving(service) as address:
        service._nodes = [
            pb.Node(id=1, address=address, state=UP),
            pb.Node(id=2, address="127.0.0.1:1", state=UP),
        ]
        text = Console().run("cluster", "status", "--endpoints", address)
        fields = Console().json("cluster", "status", "--endpoints", address)

    assert "1 of 2 nodes up, 2 shards (1 without a known leader)," in text.stderr
    assert "at least 7 keys, 700 B (1 shard not known)" in text.stderr
    assert "node 2 (127.0.0.1:1) refuses connections" in text.stderr
    assert fields["unanswered"] == [2]
    assert [(row["keys"], row["leader"], row["unanswered"]) for row in fields["shards"]] == [
        (7, 1, [2]), (None, None, [2]),
    ]  # fmt: skip


def test_status_works_without_a_leader_of_the_placement_group():
    """Only it knows the running plans."""
    service = ScriptedAdmin([shard()], [pb.Node(id=1, state=UP)], ListPlans=refusal(Reason.NO_QUORUM))
    with serving(service) as address:
        result = Console().run("cluster", "status", "--endpoints", address)

    assert (result.exit_code, "running plans are not known" in result.stderr) == (0, True)


@pytest.mark.parametrize(
    ("active", "following", "told", "shown"),
    [
        (LEVEL_MIN - 1, LEVEL_MIN, ("told by the node",), "told by the node"),
        (LEVEL_MAX, LEVEL_MAX + 1, ("news",), "news"),
        (LEVEL_MAX, LEVEL_MAX + 1, (), "features that this version of the command does not know"),
    ],
)
def test_upgrade_tells_what_a_level_brings_whoever_answers(active, following, told, shown):
    """The command knows only the levels between the floor and its own highest one."""
    answer = pb.GetUpgradeResponse(upgrade={"active_level": active, "next_level": following, "brings": told})
    with serving(ScriptedAdmin(GetUpgrade=answer)) as address:
        assert f"  - {shown}" in Console().run("cluster", "upgrade", "--endpoints", address).stderr


class WithFullDisk(ScriptedAdmin, ClusterServicer):
    def GetStatus(self, request, context):  # noqa: N802
        finding = {"kind": "disk-full", "severity": "SEVERITY_CRITICAL", "text": "no space"}
        return GetStatusResponse(nodes=[{"id": 1, "disk": "full"}], findings=[finding])


def test_a_node_with_a_full_disk_is_not_plainly_up():
    """Scripts still get `up` as its state, and the disk in a field of its own."""
    service = WithFullDisk()
    with serving(service) as address:
        service._nodes = [pb.Node(id=1, address=address, state=UP)]
        for line in ("node list", "node show 1", "cluster status"):
            assert "up,disk-full" in Console().run(*line.split(), "--endpoints", address).output
        (node,) = Console().json("node", "list", "--endpoints", address)
        check = Console().run("cluster", "check", "--endpoints", address)

    assert (node["state"], node["disk"]) == ("up", "full")
    assert (check.exit_code, "no space" in check.stderr) == (1, True)


class WithWarning(ScriptedAdmin, ClusterServicer):
    def __init__(self, kind, calls_fail):
        super().__init__()
        self._status = GetStatusResponse(
            availability={"summary": "Clients can do little.", "calls_fail": calls_fail},
            findings=[{"kind": kind, "severity": "SEVERITY_WARNING", "text": "the cause"}],
        )

    def GetStatus(self, request, context):  # noqa: N802
        return self._status


@pytest.mark.parametrize(
    ("kind", "calls_fail", "exit_code", "lines"),
    [
        pytest.param("access", True, 1, ["Clients can do little.", "the cause"], id="restore"),
        pytest.param("access", False, 0, ["healthy"], id="audit log"),
        pytest.param("memory-full", True, 0, ["Clients can do little.", "otherwise healthy"], id="memory"),
    ],
)
def test_a_cluster_whose_calls_fail_is_not_plainly_healthy(kind, calls_fail, exit_code, lines):
    service = WithWarning(kind, calls_fail)
    with serving(service) as address:
        service._nodes = [pb.Node(id=1, address=address, state=UP)]
        result = Console().run("cluster", "health", "--endpoints", address)

    assert [line.partition(":")[0] for line in result.stdout.splitlines()] == lines
    assert result.exit_code == exit_code
