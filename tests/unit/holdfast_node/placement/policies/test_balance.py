"""Balance: bytes and leaderships follow the weights of the nodes."""

from __future__ import annotations

import re
from collections import Counter
from itertools import product

import pytest
from holdfast_node.placement import commands as c
from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.placement.policies.balance import byte_shares, shares
from holdfast_node.placement.policies.projection import ProjectedCluster
from holdfast_node.placement.policies.reported_loads import NodeLoad, ShardLoad

from tests.placement_world import cluster, on_hosts

MIB = 1 << 20


def grown(nodes, shards, more, zones=0, size=100 * MIB):
    """A cluster that `more` nodes have joined."""
    world = cluster(nodes, shards, zones)
    for group in world.shards:
        world.shards[group] = world.shards[group]._replace(bytes=size)
    for i in range(nodes + 1, nodes + more + 1):
        zone = f"z{(i - 1) % zones}" if zones else ""
        world.state.apply(c.JoinNode(f"10.0.0.{i}:7400", 5000 + i, zone=zone))
        world.nodes[i] = NodeLoad()
    return world


def worst(world):
    return max(abs(s.skew) for s in byte_shares(ProjectedCluster(world.state, world.loads, world.now_ms)))


@pytest.mark.slow
@pytest.mark.parametrize("zones", [0, 3])
def test_new_nodes_get_their_share(zones):
    """When three nodes become six, the bytes end within 10 % everywhere, without unnecessary copies."""
    world = grown(3, 40, 3, zones)
    copied = 0
    while proposals := [w for w in world.propose().proposals if w.shape is not None]:
        for plan in [world.carry_out(proposal) for proposal in proposals]:
            copied += len(plan.newcomers())
            world.finish(plan)

    assert worst(world) <= 0.1
    assert 54 <= copied <= 60, "half of 120 replicas, minus the tolerated difference"


def shard_moves(world):
    """The proposed plans, apart from the growth of the placement group."""
    shapes = [each.shape for each in world.propose().proposals if each.shape]
    return [shape for shape in shapes if shape.sources != (world.state.placement.group,)]


def test_a_balanced_cluster_does_not_change():
    """Within half of the allowed difference no replica moves, and the planner explains it."""
    world = cluster(6, 12)

    assert shard_moves(world) == []
    assert any(line.startswith("balance: bytes are balanced") for line in world.propose().idle)


def test_bytes_follow_the_weights():
    """A node with half the weight gets half the bytes."""
    world = grown(6, 60, 0)
    world.state.apply(c.SetNode(6, weight=50))
    world.run()
    held = ProjectedCluster(world.state, world.loads, world.now_ms).held()

    assert 0.42 <= held[6] / held[1] <= 0.58


def test_shares_are_limited_to_what_is_possible():
    """A node holds a shard at most once, so the share of a heavy node is limited and the rest is divided."""
    assert shares(90, [(100, 0, 90), (100, 0, 90), (100, 0, 90)]) == pytest.approx([30, 30, 30])
    assert shares(90, [(1000, 0, 40), (100, 0, 90), (100, 0, 90)]) == pytest.approx([40, 25, 25])
    assert shares(90, [(100, 60, 90), (100, 0, 90), (100, 0, 90)]) == pytest.approx([60, 15, 15])


def test_zones_of_different_size_count_as_balanced():
    """A node that is the only one in its zone must hold a copy of everything."""
    world = cluster(3, 40, zones=3)
    for i in (4, 5, 6):
        world.state.apply(c.JoinNode(f"10.0.0.{i}:7400", 5000 + i, zone="z2"))
        world.nodes[i] = NodeLoad()
    world.run()

    assert worst(world) <= 0.1
    assert len(world.state.groups_on(1)) == 40


def test_nothing_moves_while_reports_are_missing():
    """A shard or node without a report would look empty."""
    world = grown(3, 40, 3)
    world.shards.pop(7)

    assert shard_moves(world) == []
    assert "balance: waiting for the reports of shards 7, nodes " in world.propose().idle


def test_a_node_with_a_full_disk_gets_no_replicas():
    world = grown(3, 40, 3)
    world.nodes[4] = NodeLoad(disk_full=True)
    world.run()

    assert world.state.groups_on(4) == []
    assert world.state.groups_on(5)


def test_the_copies_of_a_node_are_limited_by_its_rate():
    """Large copies run one by one, small ones together."""
    for size, most in ((100 * MIB, 1), (10 * MIB, 4)):
        world = grown(3, 40, 1, size=size)
        proposals = [w for w in world.propose().proposals if w.shape]
        assert len(proposals) == most
        assert all(4 in w.shape.targets[0].replicas for w in proposals)


# ---- leaders -------------------------------------------------------------------------------------------


def leads(world):
    return Counter(load.leader for load in world.shards.values())


def transfers(world):
    return [proposal for proposal in world.propose().proposals if proposal.transfer_group]


def test_leaderships_are_transferred_until_they_are_balanced():
    """No data is copied for that."""
    world = cluster(3, shards=30)
    world.shards = {group: load._replace(leader=1) for group, load in world.shards.items()}
    assert len(transfers(world)) == 8, "the limit for one round"
    world.run()

    assert leads(world) == {1: 10, 2: 10, 3: 10}
    assert world.state.next_plan == 1


def test_a_node_whose_disk_is_full_or_hangs_gets_no_leaderships():
    """It would decline them, and each attempt holds up the shard's writes."""
    world = cluster(3, shards=30)
    world.shards = {group: load._replace(leader=1) for group, load in world.shards.items()}
    world.nodes[3] = NodeLoad(disk_full=True)
    world.run()

    assert set(leads(world)) == {1, 2}


def test_leaders_that_cannot_be_balanced_better_stay():
    """With ten shards on three nodes, one node leads four."""
    world = cluster(3, shards=10)

    assert transfers(world) == []
    assert "balance: leaders are balanced" in world.propose().idle


def test_leaderships_follow_the_weights():
    """A node with half the weight leads half as many shards."""
    world = cluster(3, shards=50)
    world.state.apply(c.SetNode(3, weight=50))
    world.run()

    assert leads(world) == {1: 20, 2: 20, 3: 10}


def test_a_chain_of_transfers_can_involve_a_third_node():
    """For two nodes that share no shard."""
    world = cluster(4, shards=8, replicas=2)
    led = {g: r.replicas for g, r in world.state.shards.items()}
    leader = {(1, 2): 1, (2, 3): 2, (3, 4): 3, (4, 1): 1}
    for group, replicas in led.items():
        world.shards[group] = world.shards[group]._replace(leader=leader[replicas])
    assert leads(world) == {1: 4, 2: 2, 3: 2}
    world.run()

    assert leads(world) == {1: 2, 2: 2, 3: 2, 4: 2}


def test_the_leadership_of_a_shard_with_an_open_plan_stays():
    """Its leader must carry out the plan."""
    world = cluster(3, shards=4)
    world.shards = {group: load._replace(leader=1) for group, load in world.shards.items()}
    first = world.propose().proposals[0].transfer_group
    row = world.state.shards[first]
    from holdfast_node.placement.admin_plans import AdminPlanner

    shape = AdminPlanner(world.state, world.loads, world.now_ms).split_at(first, row.start + b"\1")
    world.state.apply(c.StartPlan(shape, "", world.now_ms))

    assert first not in {proposal.transfer_group for proposal in transfers(world)}


def test_a_paused_balance_transfers_no_leadership():
    world = cluster(3, shards=30)
    world.shards = {group: load._replace(leader=1) for group, load in world.shards.items()}
    world.state.apply(c.SetPlanning(pause=(PlannerRule.BALANCE,)))

    assert world.propose().proposals == ()


@pytest.mark.slow
@pytest.mark.parametrize("hosts", [3, 4])
def test_hosts_of_sixteen_cores_share_the_work_and_no_shard(hosts):
    """With 14 nodes on each and two shards for each node."""
    world = grown(hosts, 28 * hosts, 0)
    for number, (port, host) in enumerate(product(range(7401, 7414), range(1, hosts + 1)), hosts + 1):
        world.state.apply(c.JoinNode(f"10.0.0.{host}:{port}", 5000 + number))
        world.nodes[number] = NodeLoad()
    world.run()

    rows = [world.state.placement, *world.state.shards.values()]
    spread = [len({world.state.nodes[node].host for node in row.replicas}) for row in rows]
    assert (spread[0], set(spread[1:])) == (hosts, {3})
    replicas = Counter(node for row in rows[1:] for node in row.replicas)
    leaders = Counter(load.leader for load in world.shards.values())
    assert (len(replicas), max(replicas.values()), max(leaders.values())) == (14 * hosts, 6, 2)


@pytest.mark.parametrize(("other_percent", "transferred"), [(55, 3), (10, 2)])
def test_a_hot_shard_is_not_transferred_to_a_node_that_it_would_overload(other_percent, transferred):
    """Another shard goes instead."""
    world = cluster(2, shards=2, replicas=2)
    world.nodes = {1: NodeLoad(busy_percent=55), 2: NodeLoad(busy_percent=other_percent)}
    world.shards = {2: ShardLoad(leader=1, ops_per_s=5000), 3: ShardLoad(leader=1)}

    assert [proposal.transfer_group for proposal in world.propose().proposals] == [transferred]


def test_the_reason_of_a_move_names_only_nodes_that_it_touches():
    """Node 1 is furthest from its share, but its only shard is too large to move."""
    world = on_hosts("abcd", (1,), (2,), (2,), (2,), (2,), (3,), (3,), replicas=1)
    sizes_mib = {2: 220, 3: 30, 4: 30, 5: 30, 6: 30, 7: 30, 8: 30}
    world.shards = {
        group: load._replace(bytes=sizes_mib[group] << 20) for group, load in world.shards.items()
    }
    moves = [each for each in world.propose().proposals if "share of bytes" in each.why]

    assert moves
    for proposal in moves:
        before = world.state.shards[proposal.shape.sources[0]].replicas
        touched = set(before) ^ set(proposal.shape.targets[0].replicas)
        assert set(map(int, re.findall(r"node (\d+)", proposal.why))) == touched
