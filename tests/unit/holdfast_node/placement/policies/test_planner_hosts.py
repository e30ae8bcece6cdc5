"""No host gets the majority of a shard, and the operator learns what waits because of that."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast_node.placement import commands as c
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import Namespace, PlannerRule
from holdfast_node.placement.node_messages import MemoryReport
from holdfast_node.placement.obstacles import drain_warnings
from holdfast_node.placement.plan import Phase, Shape
from holdfast_node.placement.policies.node_choice import new_namespace, shortage_warnings
from holdfast_node.placement.policies.reported_loads import NodeLoad

from tests.placement_world import move, on_hosts, refusal

MIB = 1 << 20
LOST = NodeLoad(down_ms=600_000)


def hosts_of(world, replicas):
    return "".join(sorted(world.state.nodes[node].host for node in replicas))


def layout(world):
    """The hosts of each shard, after the planner has done all it can."""
    world.run()
    return [hosts_of(world, row.replicas) for row in world.state.shards_of("default")]


def idle(world, policy):
    return " ".join(line for line in world.propose().idle if line.startswith(policy))


def without_host_c(*shards):
    """Three hosts with two nodes each."""
    world = on_hosts("abcabc", *(shards or [(1, 2, 3)]))
    world.nodes[3] = world.nodes[6] = LOST
    return world


def join(world, address):
    joined = world.state.apply(c.JoinNode(address, 99))
    world.nodes[joined.node.id] = NodeLoad()


def test_a_replica_waits_for_its_host_or_for_a_fourth():
    world = without_host_c()
    assert layout(world) == ["abc"]
    assert "node 6 is down: start it. With the other nodes, one host would get" in idle(world, "replace")

    join(world, "d:7400")
    assert layout(world) == ["abd"]


def test_a_host_counts_until_all_its_nodes_are_drained():
    """The operator is told both times."""
    world = without_host_c()
    (note,) = drain_warnings(world.state, world.loads, world.now_ms, 3)
    assert "shard 2: no node can take a replica" in note
    assert "one host would get the majority" in note
    world.state.apply(c.SetNode(3, draining=True))
    assert layout(world) == ["abc"]

    (note,) = drain_warnings(world.state, world.loads, world.now_ms, 6)
    assert "only two hosts remain" in note
    world.state.apply(c.SetNode(6, draining=True))
    assert layout(world) in (["aab"], ["abb"])


def test_a_replica_moves_within_its_host():
    world = on_hosts("abcabc", (1, 2, 3))
    assert drain_warnings(world.state, world.loads, world.now_ms, 3) == []
    world.state.apply(c.SetNode(3, draining=True))

    assert layout(world) == ["abc"]
    assert world.state.groups_on(3) == []


def test_a_replica_waits_for_a_node_that_is_busy_with_copies():
    """Although nodes of the other hosts are idle."""
    world = on_hosts("abcabc", (1, 2, 3), (1, 2, 3))
    world.shards = {group: load._replace(bytes=100 * MIB) for group, load in world.shards.items()}
    world.nodes[3] = LOST

    assert "shard 3: no node can take a replica, because node 6 is busy" in idle(world, "replace")
    assert layout(world) == ["abc", "abc"]


@pytest.mark.parametrize(
    ("hosts", "shard", "down"),
    [("abab", (1, 2, 4), ()), ("abcabc", (1, 2), (3, 5, 6)), ("aaaa", (1, 2, 3), ())],
)
def test_few_hosts_or_few_replicas_use_any_node(hosts, shard, down):
    world = on_hosts(hosts, shard, replicas=len(shard))
    world.nodes.update(dict.fromkeys(down, LOST))
    world.state.apply(c.SetNode(2, draining=True))
    world.run()

    assert world.state.groups_on(2) == []


def test_a_new_namespace_has_a_replica_on_the_host_that_is_down():
    world, space = without_host_c(), Namespace("new")
    (part,) = new_namespace(world.state, world.loads, world.now_ms, space).shards
    assert hosts_of(world, part.replicas) == "abc"
    assert shortage_warnings(world.state, world.loads, world.now_ms, space, [part]) == []


def test_a_new_namespace_is_refused_if_the_third_host_has_no_disk_space():
    world = on_hosts("abcab", (1, 2, 3))
    world.nodes[3] = NodeLoad(disk_full=True)
    refused = new_namespace(world.state, world.loads, world.now_ms, Namespace("new", hashed=True), None)

    assert "Node 3 has a full disk" in refused.message


def test_a_shard_keeps_one_replica_until_the_third_host_is_back():
    world = without_host_c((1,))
    assert layout(world) == ["a"]
    assert "shard 2: 1 replica, because 3 would give one host the majority" in idle(world, "balance")
    world.nodes[6] = NodeLoad()
    assert layout(world) == ["abc"]


def test_the_note_on_more_replicas_counts_those_that_exist():
    world = without_host_c()
    assert shortage_warnings(world.state, world.loads, world.now_ms, Namespace("default")) == []

    world = on_hosts("abcaaa", (1, 2, 3))
    (note,) = shortage_warnings(world.state, world.loads, world.now_ms, Namespace("default", replicas=5))
    assert "only 3 of 5 replicas" in note


@pytest.mark.parametrize(
    ("hosts", "replicas", "result"),
    [
        ("abcabc", 5, "aabbc"),
        ("abcaaa", 5, "abc"),
        ("abcdaa", 5, "aabcd"),
        ("abcaaa", 4, "aabc"),
        ("abcaaab", 7, "aabbc"),
    ],
)
def test_a_shard_gets_as_many_replicas_as_the_hosts_permit(hosts, replicas, result):
    world = on_hosts(hosts, (1, 2, 3), replicas=replicas)
    (part,) = new_namespace(world.state, world.loads, world.now_ms, Namespace("n", replicas=replicas)).shards

    assert hosts_of(world, part.replicas) == result
    (grown,) = layout(world)  # where the placement group is breaks the tie between hosts
    assert sorted(map(grown.count, grown)) == sorted(map(result.count, result))


def test_five_replicas_become_three_only_if_the_other_hosts_lack_nodes():
    """As in a cluster that has grown from one large host."""
    assert layout(on_hosts("abcaa", (1, 2, 3, 4, 5), replicas=5)) == ["abc"]

    world = on_hosts("abcaab", (1, 2, 3, 4, 5), replicas=5)
    world.nodes[6] = LOST
    assert layout(world) == ["aaabc"]
    assert "shard 2: no node can spread the replicas better, because node 6 is down" in idle(world, "balance")


def test_the_placement_group_does_not_shrink_onto_two_hosts():
    world = on_hosts("abcab", (1, 2, 3))
    world.run()
    world.nodes[3] = LOST
    world.run()

    assert hosts_of(world, world.state.placement.replicas) == "aabbc"


def test_a_majority_ends_although_zones_or_full_caches_would_keep_it():
    """Nodes 1 and 4 are on one host but in two zones, and node 3 shares a zone with node 2."""
    world = on_hosts("abca", (1, 2, 4))
    for node, zone in enumerate("xyyz", 1):
        world.state.apply(c.SetNode(node, zone=zone))
    full = MemoryReport(limit_bytes=200 * MIB, keys_bytes=80 * MIB, keys_bytes_max=100 * MIB)
    world.nodes[3] = NodeLoad(memory=full)

    assert layout(world) == ["abc"]


def test_a_shard_does_not_move_to_a_crowded_neighbour_to_merge():
    world = on_hosts("abca", (1, 2, 3), (1, 2, 4))
    world.state.apply(c.SetPlanning(pause=(PlannerRule.BALANCE,)))
    world.shards[3] = world.shards[3]._replace(bytes=MIB)

    assert layout(world) == ["abc"]


def test_an_open_plan_is_cancelled_when_a_third_host_joins():
    world = on_hosts("aba", (1,))
    plan = world.state.apply(move(world, 2, 1, 2, 3)).plan
    assert world.propose().cancels == ()
    join(world, "c:7400")

    assert world.propose().cancels == ((plan.id, "it would put 2 of 3 replicas on host a"),)


def test_plans_that_wait_for_a_host_leave_room_for_its_replacement():
    """A split ends only when all its replicas have a snapshot."""
    world = without_host_c(*[(1, 2, 3)] * 5)
    for group, row in world.state.shards.items():
        world.shards[group] = world.shards[group]._replace(bytes=300 * MIB, middle=row.start + b"\0\1")
    for proposal in world.propose().proposals:
        if plan := world.carry_out(proposal):
            world.state.apply(c.Advance(plan.id, Phase.PREPARE, Phase.SEAL, world.now_ms))
    assert len(world.state.plans) == 3
    assert "the last free plan is kept for replacements" in idle(world, "split_by_size")

    join(world, "d:7400")
    world.state.placement = world.state.placement._replace(replicas=(1, 2, 7))
    assert world.propose().proposals[0].policy is PlannerRule.REPLACE


def test_the_operator_learns_the_way_out_if_all_plans_wait_for_a_host():
    """They were open when it failed."""
    world = without_host_c(*[(1, 2, 3)] * 5)
    for group in (2, 3, 4, 5):
        world.state.apply(move(world, group, 4, 2, 3))
    join(world, "d:7400")
    world.state.placement = world.state.placement._replace(replicas=(1, 2, 7))
    assert "run `holdfast plan limits --plans-max 5`" in idle(world, "replace")

    world.state.planning = world.state.planning._replace(plans_max=5)
    assert world.propose().proposals[0].policy is PlannerRule.REPLACE


def test_bytes_are_not_balanced_by_plans_that_would_wait_for_a_host():
    assert [each for each in without_host_c(*[(1, 2, 3)] * 8).propose().proposals if each.shape] == []


def test_an_operator_cannot_give_a_host_the_majority():
    """But may end one, reduce it, or move a replica of it within the host."""
    world = on_hosts("abcaba", (1, 2, 3), (1, 4, 6), (1, 4, 2))
    desk = AdminPlanner(world.state, world.loads, world.now_ms)

    for refused in (desk.move(2, (1, 4, 2)), desk.move_one(2, 3, 4), desk.move(1, (1, 4, 2))):
        assert refusal(refused).reason is Reason.CONDITION_FAILED
        assert "2 of 3 replicas on host a" in refused.message
    assert "on host b" in refusal(desk.move(4, (1, 2, 5))).message
    for allowed in (desk.move(3, (1, 2, 5)), desk.move_one(4, 4, 6), desk.move(2, (1, 4))):
        assert isinstance(allowed, Shape)


def test_different_spellings_of_a_name_count_as_one_host():
    world = on_hosts("abcA", (1, 2, 3))

    assert refusal(AdminPlanner(world.state, world.loads, world.now_ms).move_one(2, 3, 4))
