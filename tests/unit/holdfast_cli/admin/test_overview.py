"""holdfast_cli.admin.overview: the placement group is shown like a shard."""

from __future__ import annotations

from holdfast.v1 import placement_pb2 as pb

from tests.unit.holdfast_cli.console import Console, ScriptedPlacement, serving, shard
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin

UP = pb.Node.STATE_UP


def group(number=9, leader=0):
    entry = shard(number, leader=leader)
    entry.namespace = ""
    return entry


def replica(number=9, role=pb.ReplicaStatus.ROLE_LEADER, **more):
    return pb.ReplicaStatus(shard=group(number), role=role, has_quorum=True, **more)


def report_group(service, address, *replicas, known=None):
    """Sets what the node reports about the placement group."""
    service._nodes = [pb.Node(id=1, address=address, state=UP)]
    service.placement = known or group()
    service.placement_replicas = list(replicas)
    return address


def test_status_shows_the_nodes_and_the_leader_of_the_group():
    """The replicas name the leader. Replicas that a move has not removed yet do not count."""
    service = ScriptedAdmin([shard()], ListPlans=pb.ListPlansResponse())
    with serving(service) as address:
        report_group(service, address, replica(1, term=9), replica(9))
        text = Console().run("cluster", "status", "--endpoints", address)
        fields = Console().json("cluster", "status", "--endpoints", address)["placement"]

    assert "placement group 9 on nodes 1,2,3, leader 1" in text.stderr
    assert (fields["group"], fields["namespace"], fields["leader"]) == (9, "(placement)", 1)
    assert [entry["term"] for entry in fields["replica_status"]] == [0]


def test_status_of_an_old_server_has_no_group():
    """The JSON has null; it is not an error."""
    service = ScriptedPlacement([shard()], [pb.Node(id=1, state=UP)], [])
    with serving(service) as address:
        assert Console().json("cluster", "status", "--endpoints", address)["placement"] is None


def test_shard_show_accepts_the_id_of_the_group():
    """It prints the replicas with their log positions. An unknown id is refused."""
    service = ScriptedPlacement([shard()], [], [])
    with serving(service) as address:
        report_group(service, address, replica(term=4, applied_index=70))
        result = Console().run("shard", "show", "9", "--endpoints", address)
        wrong = Console().run("shard", "show", "8", "--endpoints", address)

    assert "placement group 9" in result.stderr
    assert "70" in result.stdout
    assert "node 2 does not answer" in result.stderr
    assert (wrong.exit_code, "no shard 8" in wrong.stderr) == (1, True)


def test_a_group_without_a_leader_is_a_problem():
    """The shards serve, but nothing repairs them."""
    service = ScriptedPlacement([], [], [])
    with serving(service) as address:
        report_group(service, address, replica(role=pb.ReplicaStatus.ROLE_FOLLOWER))
        ill = Console().run("cluster", "health", "--endpoints", address)
        report_group(service, address, replica())
        well = Console().run("cluster", "health", "--endpoints", address)

    assert (ill.exit_code, "placement group 9 has no leader" in ill.stdout) == (1, True)
    assert well.exit_code == 0


def test_a_dry_run_of_a_transfer_works_for_the_group():
    """As for a shard."""
    service = ScriptedPlacement([shard()], [], [])
    with serving(service) as address:
        report_group(service, address, replica())
        tried = Console().run(
            "shard", "transfer-leader", "9", "--to", "2", "--dry-run", "--endpoints", address
        )

    assert "from node 1 to node 2" in tried.stderr
