"""The choice of nodes for replicas, and the policy that improves it."""

from __future__ import annotations

from collections import Counter

import pytest
from holdfast.errors import Reason
from holdfast_node.placement import commands as c
from holdfast_node.placement.cluster import Namespace, PlannerRule, StoredShard
from holdfast_node.placement.content import Answer
from holdfast_node.placement.policies.node_choice import filled_up, new_namespace, replicas_wanted
from holdfast_node.placement.policies.projection import ProjectedCluster
from holdfast_node.placement.policies.reported_loads import Loads, NodeLoad
from holdfast_node.placement.policies.topology import Topology

from tests.placement_world import World, cluster, node, refusal

NODES = {i: node(i, zone) for i, zone in enumerate("aabbc", 1)}
TIES = Topology(NODES, Loads())
HELD = dict.fromkeys(NODES, 0)


def projected(nodes=NODES, replicas=(2,)):
    """A cluster of these nodes with one shard."""
    world = World(
        list(nodes.values()), [Namespace("default")], [StoredShard(2, "default", b"", b"", replicas, 1)]
    )
    return ProjectedCluster(world.state, world.loads, world.now_ms)


def test_crowding_counts_pairs_that_can_fail_together():
    """Pairs in one zone first, then on one machine and host. Nodes without a zone share none."""
    assert TIES.crowding((1, 3, 5)) == (0, 0, 0)
    assert TIES.crowding((1, 2, 3)) == (1, 0, 0)
    one_host = {1: node(1), 2: node(2)._replace(address="10.0.0.1:9")}
    assert Topology(one_host, Loads()).crowding((1, 2)) == (0, 1, 1)


def test_zones_matter_before_capacity():
    """A node in a new zone is chosen although others hold less."""
    assert filled_up(projected(), (1,), NODES.values(), 3, {**HELD, 3: 9, 4: 8, 5: 99}) == (1, 4, 5)


def test_capacity_is_relative_to_the_weight():
    """Among equal zones, the node that holds the least for its weight."""
    heavy = {**NODES, 3: node(3, "b", weight=400)}

    assert filled_up(projected(heavy), (1,), heavy.values(), 2, {**HELD, 3: 8, 4: 4, 5: 9}) == (1, 3)


def test_too_few_nodes_give_no_choice():
    assert filled_up(projected(), (1,), [NODES[1], NODES[2]], 3, HELD) is None


def test_small_clusters_have_an_odd_number_of_replicas():
    """Two replicas survive no more failures than one. Existing replicas stay."""
    three = Namespace("n")

    assert [replicas_wanted(three, 0, n) for n in range(6)] == [1, 1, 1, 3, 3, 3]
    assert replicas_wanted(three, 2, 2) == 2
    assert replicas_wanted(Namespace("n", replicas=2), 1, 2) == 2
    assert replicas_wanted(three, 5, 2) == 3


def test_a_new_namespace_is_distributed_over_the_nodes():
    """Its shards are on different nodes, which take turns as leaders."""
    world = cluster(6, shards=1)
    wanted = Namespace("jobs", hashed=True)
    command = new_namespace(world.state, world.loads, world.now_ms, wanted, shards=8)
    assert isinstance(world.state.apply(command), Answer)
    rows = world.state.shards_of("jobs")

    assert [row.start[:1] for row in rows] == [b"", b" ", b"@", b"`", b"\x80", b"\xa0", b"\xc0", b"\xe0"]
    assert {n for row in rows for n in row.replicas} == {1, 2, 3, 4, 5, 6}
    assert len({row.replicas[0] for row in rows}) >= 4


def test_an_invalid_namespace_is_refused_with_its_field():
    """For missing and invalid cuts, a used name, and a cluster without available nodes."""
    world = cluster(3)

    def made(namespace, shards=1, cuts=()):
        return refusal(new_namespace(world.state, world.loads, world.now_ms, namespace, shards, cuts))

    assert made(Namespace("jobs"), shards=3).field == "cuts"
    assert made(Namespace("jobs"), cuts=(b"b", b"a")).field == "cuts"
    assert made(Namespace("default")).field == "namespace.name"
    for number in (1, 2, 3):
        world.nodes[number] = NodeLoad(down_ms=5)
    assert made(Namespace("jobs")).reason is Reason.NO_QUORUM


def test_a_new_namespace_avoids_unavailable_nodes():
    """Draining nodes and nodes with a full disk."""
    world = cluster(5)
    world.state.apply(c.SetNode(1, draining=True))
    world.nodes[2] = NodeLoad(disk_full=True)
    command = new_namespace(world.state, world.loads, world.now_ms, Namespace("jobs"))

    assert set(command.shards[0].replicas) == {3, 4, 5}


ABSENCES = {
    "cordoned": c.SetNode(1, cordoned_until_ms=2**60),
    "down": NodeLoad(down_ms=3000),
    "lost": NodeLoad(down_ms=10**7),
    "unreported": NodeLoad(down_ms=None),
}
OBSTACLES = {
    "is being drained": c.SetNode(1, draining=True),
    "has weight 0": c.SetNode(1, weight=0),
    "has a full disk": NodeLoad(disk_full=True),
}


def troubled(size, *troubles):
    """A cluster whose first nodes have these troubles."""
    world = cluster(size)
    for number, trouble in enumerate(troubles, 1):
        if isinstance(trouble, NodeLoad):
            world.nodes[number] = trouble
        else:
            world.state.apply(trouble._replace(node=number))
    return world


def created(world, shards=4, **settings):
    namespace = Namespace(**{"name": "new", "hashed": True, **settings})
    return new_namespace(world.state, world.loads, world.now_ms, namespace, shards)


@pytest.mark.parametrize("absence", ABSENCES)
@pytest.mark.parametrize("shards", [1, 6, None])
@pytest.mark.parametrize("size", [3, 5])
def test_an_absent_node_gets_a_replica_that_no_other_can_take_but_does_not_lead(absence, shards, size):
    for part in created(troubled(size, ABSENCES[absence]), shards, replicas=size).shards:
        assert len(part.replicas) == size
        assert part.replicas[0] != 1


def test_absent_nodes_are_used_only_as_far_as_necessary():
    world = troubled(5, ABSENCES["lost"], ABSENCES["down"], ABSENCES["cordoned"])
    assert {frozenset(part.replicas) for part in created(world).shards} == {frozenset({3, 4, 5})}

    world = troubled(4, ABSENCES["lost"], ABSENCES["down"])
    assert {frozenset(part.replicas) for part in created(world).shards} == {frozenset({2, 3, 4})}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_a_creation_that_needs_a_node_which_takes_no_replicas_is_refused(obstacle):
    world = troubled(3, OBSTACLES[obstacle])

    assert "needs 3 replicas" in refusal(created(world)).message
    assert f"Node 1 {obstacle}" in refusal(created(world)).message
    assert refusal(created(world, name="default")).field == "namespace.name"
    assert {len(part.replicas) for part in created(world, replicas=1).shards} == {1}


def test_a_creation_without_a_running_majority_is_refused():
    message = refusal(created(troubled(3, ABSENCES["down"], ABSENCES["unreported"]))).message

    assert "Node 1 is down" in message
    assert "Node 2 has sent no report yet" in message


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_a_shortage_is_final_if_only_an_operator_can_end_it(obstacle):
    reason = refusal(created(troubled(3, OBSTACLES[obstacle]))).reason

    assert reason is (Reason.NO_QUORUM if obstacle == "has a full disk" else Reason.CONDITION_FAILED)


def test_a_draining_node_counts_only_towards_three_replicas():
    world = troubled(5, OBSTACLES["is being drained"])

    assert {len(part.replicas) for part in created(world, replicas=5).shards} == {3}


# ---- the spread policy ---------------------------------------------------------------------------------


def moves(world):
    """Moves of shards."""
    found = [
        proposal
        for proposal in world.propose().proposals
        if proposal.policy is PlannerRule.BALANCE and proposal.shape
    ]
    return [proposal for proposal in found if proposal.shape.sources[0] in world.state.shards]


def world_of(zones, replicas, hosts=()):
    nodes = [node(i + 1, zone) for i, zone in enumerate(zones)]
    nodes = (
        [n._replace(address=f"{host}:{n.id}") for n, host in zip(nodes, hosts, strict=True)]
        if hosts
        else nodes
    )
    return World(nodes, [Namespace("default")], [StoredShard(2, "default", b"", b"", replicas, 1)])


def test_replicas_go_to_distinct_zones():
    """Two replicas in one zone are separated when another zone can take one."""
    (proposal,) = moves(world_of(["a", "a", "b", "c"], (1, 2, 3)))

    assert set(proposal.shape.targets[0].replicas) in ({1, 3, 4}, {2, 3, 4})


def test_replicas_go_to_distinct_hosts():
    """Hosts matter after zones."""
    (proposal,) = moves(world_of(["", "", "", ""], (1, 2, 3), ["h1", "h1", "h2", "h3"]))

    assert {1, 2} - set(proposal.shape.targets[0].replicas), "one of the two replicas on one host has moved"


def test_nothing_moves_without_an_improvement():
    """With fewer zones than replicas, or one host for all."""
    assert moves(world_of(["a", "a", "b", "b"], (1, 2, 3))) == []
    assert moves(world_of(["", "", "", ""], (1, 2, 3), ["h1"] * 4)) == []


def test_a_shard_gets_more_replicas_when_nodes_join():
    """From one to three replicas with the third node, never to two."""
    world = world_of([""], (1,))
    for number in (2, 3):
        assert moves(world) == []
        world.state.apply(c.JoinNode(f"10.0.0.{number}:7400", 50 + number))
        world.nodes[number] = world.nodes[1]
    (proposal,) = moves(world)

    assert proposal.shape.targets[0].replicas == (1, 2, 3)
    assert proposal.why == "1 replicas; namespace default wants 3"


def test_surplus_replicas_are_removed_one_by_one():
    """The most crowded first, never the leader."""
    world = world_of(["a", "a", "b"], (1, 2, 3))
    world.state.apply(c.SetNamespace("default", replicas=2))
    (proposal,) = moves(world)

    assert proposal.shape.targets[0].replicas == (1, 3)


def test_spreading_reaches_every_shard_and_ends():
    """From two zones to three: every shard ends with a replica in each."""
    world = cluster(6, shards=12, zones=2)
    for number in (5, 6):
        world.state.apply(c.SetNode(number, zone="z9"))
    world.run()

    for row in world.state.shards.values():
        assert len({world.state.nodes[n].zone for n in row.replicas}) == 3


# ---- the placement group -------------------------------------------------------------------------------


def test_the_placement_group_grows_to_three_replicas():
    """With the third node, never to two: an even number survives no more failures."""
    world = world_of([""], (1,))
    sizes = []
    for number in (2, 3, 4):
        world.state.apply(c.JoinNode(f"10.0.0.{number}:7400", 50 + number))
        world.nodes[number] = world.nodes[1]
        first = next(iter(world.propose().proposals), None)
        if first is not None and first.shape.sources == (1,):
            assert first.why == "the placement group has 1 replicas; it should have 3"
        world.run()
        sizes.append(len(world.state.placement.replicas))

    assert sizes == [1, 3, 3]


def test_the_placement_group_prefers_distinct_zones():
    """It moves when another zone can take a replica, and then stays."""
    world = world_of(["a", "a", "b", "c"], (1, 3, 4))
    assert set(world.state.placement.replicas) == {1, 2, 3}

    world.run()

    assert {world.state.nodes[n].zone for n in world.state.placement.replicas} == {"a", "b", "c"}


def test_two_pods_of_one_machine_do_not_keep_two_replicas():
    """Their addresses differ, so only their reports tell."""
    world = world_of([""] * 4, (1, 2, 3))
    assert moves(world) == []
    world.nodes.update({n: NodeLoad(machine=name) for n, name in enumerate("aabc", 1)})

    (proposal,) = moves(world)

    assert set(proposal.shape.targets[0].replicas) in ({1, 3, 4}, {2, 3, 4})


def test_pods_of_a_single_machine_still_count_as_hosts():
    """As with the compose file: the end of one container must not take two replicas."""
    world = world_of([""] * 4, (1, 2, 3), ["h1", "h1", "h2", "h3"])
    world.nodes.update(dict.fromkeys(range(1, 5), NodeLoad(machine="a")))

    (proposal,) = moves(world)

    assert set(proposal.shape.targets[0].replicas) in ({1, 3, 4}, {2, 3, 4})


def test_a_partner_is_preferred_only_while_it_holds_about_as_much():
    """Node 4 shares a shard with node 1, and node 3 does not."""
    outlook, takers = projected(replicas=(1, 4, 5)), [NODES[3], NODES[4]]

    assert filled_up(outlook, (1,), takers, 2, {3: 100, 4: 104}) == (1, 4)
    assert filled_up(outlook, (1,), takers, 2, {3: 100, 4: 110}) == (1, 3)


@pytest.mark.parametrize("sizes", [(1, 1, 1), (4, 4, 4), (14, 14, 14), (3, 3, 3, 3), (1, 1, 1, 1), (16,) * 4])
def test_each_node_leads_one_shard_and_keeps_its_partners(sizes):
    """In two namespaces. Only nodes that are left over from the teams of three have more than two."""
    hosts = [f"h{host}" for host, size in enumerate(sizes) for _ in range(size)]
    world = world_of([""] * len(hosts), (1, 1 + sizes[0], len(hosts)), hosts)
    for name in ("a", "b"):
        wanted = Namespace(name, hashed=True)
        world.state.apply(new_namespace(world.state, world.loads, world.now_ms, wanted, None))
    shards = [row.replicas for name in ("a", "b") for row in world.state.shards_of(name)]

    assert Counter(replicas[0] for replicas in shards) == dict.fromkeys(world.state.nodes, 2)
    assert Counter(n for replicas in shards for n in replicas) == dict.fromkeys(world.state.nodes, 6)
    assert {len({hosts[n - 1] for n in replicas}) for replicas in shards} == {3}
    partners = [len({m for each in shards if n in each for m in each}) - 1 for n in world.state.nodes]
    assert sum(count > 2 for count in partners) == (4 if len(hosts) % 3 else 0)
