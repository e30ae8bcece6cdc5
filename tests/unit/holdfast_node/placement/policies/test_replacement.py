"""Replicas move away from lost and draining nodes."""

from __future__ import annotations

from holdfast_node.cache.seal import Seal
from holdfast_node.placement import commands as c
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import START_OR_RECOVER, PlannerRule, Planning
from holdfast_node.placement.content import Answer
from holdfast_node.placement.plan import Phase
from holdfast_node.placement.policies.reported_loads import NodeLoad

from tests.placement_world import cluster, move

DOWN = NodeLoad(down_ms=61_000)


def shard_proposals(world, policy):
    """Proposals for shards."""
    return [
        proposal
        for proposal in policy_proposals(world, policy)
        if proposal.shape.sources[0] in world.state.shards
    ]


def placement_proposals(world, policy):
    return [w for w in policy_proposals(world, policy) if w.shape.sources == (world.state.placement.group,)]


def policy_proposals(world, policy):
    return [proposal for proposal in world.propose().proposals if proposal.policy is policy]


def idle(world, policy):
    return [line for line in world.propose().idle if line.startswith(policy.name.lower())]


def test_a_node_that_is_down_long_enough_is_replaced():
    """After a minute. The other replicas stay, the leader first."""
    world = cluster(4, shards=1)
    world.nodes[3] = DOWN
    (proposal,) = shard_proposals(world, PlannerRule.REPLACE)

    assert proposal.shape.targets[0].replicas == (1, 2, 4)
    assert proposal.why == "node 3 has been down for 61 s"


def test_a_node_that_is_down_briefly_is_not_replaced():
    """Below replace_after_ms nothing moves, and the planner explains it."""
    world = cluster(4, shards=1)
    world.nodes[3] = NodeLoad(down_ms=59_999)

    assert shard_proposals(world, PlannerRule.REPLACE) == []
    why = "replace: node 3 has been down for 59 s, and is replaced after 60 s"
    assert idle(world, PlannerRule.REPLACE) == [why]


def test_a_cordoned_node_is_not_replaced():
    """It is down for maintenance."""
    world = cluster(4, shards=1)
    world.nodes[3] = DOWN
    world.state.apply(c.SetNode(3, cordoned_until_ms=world.now_ms + 1))
    assert shard_proposals(world, PlannerRule.REPLACE) == []
    world.now_ms += 1

    assert len(shard_proposals(world, PlannerRule.REPLACE)) == 1


def test_a_node_in_unknown_state_is_neither_replaced_nor_used():
    """A new placement leader waits for its first report."""
    world = cluster(4, shards=1)
    world.nodes[3] = DOWN
    world.nodes[4] = NodeLoad(down_ms=None)

    assert shard_proposals(world, PlannerRule.REPLACE) == []
    assert "replace: waiting for the first reports of nodes 4" in idle(world, PlannerRule.REPLACE)


def test_a_gone_node_is_replaced_immediately():
    """It never returns."""
    world = cluster(3, shards=1)
    world.state.apply(c.JoinNode("10.0.0.3:7400", 77))
    world.nodes[4] = NodeLoad()
    (proposal,) = shard_proposals(world, PlannerRule.REPLACE)

    assert set(proposal.shape.targets[0].replicas) == {1, 2, 4}


def test_a_shard_without_a_majority_cannot_be_moved():
    """The planner reports it instead."""
    world = cluster(4, shards=1)
    world.nodes[2] = world.nodes[3] = DOWN
    world.shards[2] = world.shards[2]._replace(has_quorum=False)

    assert shard_proposals(world, PlannerRule.REPLACE) == []
    why = f"shard 2: a move needs a majority, and nodes 2, 3 are down. {START_OR_RECOVER}"
    assert why in idle(world, PlannerRule.REPLACE)[0]


def test_the_last_report_of_a_dead_leader_starts_no_move():
    """It had a majority then. The plan could never end, and would take the place of one that can."""
    world = cluster(5, shards=1)
    world.nodes[1] = world.nodes[2] = DOWN

    assert shard_proposals(world, PlannerRule.REPLACE) == []
    assert "recover plan" in AdminPlanner(world.state, world.loads, world.now_ms).move_one(2, 1, 4).message


def test_nothing_is_replaced_without_another_node():
    """The shard keeps its replicas, and the planner explains what it waits for."""
    world = cluster(3, shards=1)
    world.nodes[3] = DOWN

    assert shard_proposals(world, PlannerRule.REPLACE) == []
    assert "too few nodes are left for 3 replicas" in idle(world, PlannerRule.REPLACE)[0]


def test_a_target_in_retire_is_moved_away_from_a_lost_node():
    """Otherwise its plan would never finish."""
    world = cluster(5, shards=1)
    plan = world.state.apply(move(world, 2, 1, 2, 4)).plan
    world.state.apply(c.Advance(plan.id, Phase.PREPARE, Phase.SEAL, 1))
    world.state.apply(c.Advance(plan.id, Phase.SEAL, Phase.RETIRE, 1))
    world.shards[3] = world.shards.pop(2)
    world.nodes[4] = DOWN
    (proposal,) = shard_proposals(world, PlannerRule.REPLACE)

    assert (proposal.shape.sources, set(proposal.shape.targets[0].replicas)) == ((3,), {1, 2, 3})


def test_a_draining_node_loses_all_replicas():
    """Also those that lead. Then it can be removed."""
    world = cluster(4, shards=6)
    world.state.apply(c.SetNode(4, draining=True))
    world.run()

    assert world.state.groups_on(4) == []
    assert all(load.leader != 4 for load in world.shards.values())
    assert world.state.apply(c.RemoveNode(4)).node.id == 4


def test_a_plan_that_waits_for_a_lost_node_is_cancelled():
    """So that the shard can be changed again. Other plans continue."""
    world = cluster(5, shards=2)
    world.state.apply(move(world, 2, 1, 2, 4))
    world.state.apply(move(world, 3, 2, 3, 5))
    world.nodes[4] = DOWN

    assert world.propose().cancels == ((1, "node 4 has been down for 61 s"),)


def test_a_merge_that_waits_for_a_lost_replica_is_cancelled():
    """A merge needs every replica, a split only a majority."""
    world = cluster(3, shards=4, kept=False)
    (merge, *_) = shard_proposals(world, PlannerRule.MERGE)
    world.carry_out(merge)
    world.nodes[3] = DOWN

    assert [plan for plan, _ in world.propose().cancels] == [1]


# ---- the placement group -------------------------------------------------------------------------------


def test_a_lost_replica_of_the_placement_group_is_replaced_first():
    """All other plans depend on it, so it does not count against plans_max."""
    world = cluster(5, shards=4)
    limits = Planning(frozenset(), 0, 0, 1, 0, 0, 0, 0, 0)
    world.state.apply(c.SetPlanning(limits=limits))
    assert isinstance(world.state.apply(move(world, 3, 2, 3, 5)), Answer)
    world.nodes[1] = DOWN

    first, *_ = world.propose().proposals

    assert (first.shape.sources, first.why) == ((1,), "node 1 has been down for 61 s")
    assert set(first.shape.targets[0].replicas) == {2, 3, 4}
    assert isinstance(world.state.apply(c.StartPlan(first.shape, "", 1)), Answer)
    assert placement_proposals(world, PlannerRule.REPLACE) == [], "one plan for it at a time"


def test_the_placement_group_does_not_wait_for_other_copies():
    """Its own copy is small."""
    world = cluster(4, shards=1)
    world.shards[2] = world.shards[2]._replace(bytes=1 << 40)
    assert isinstance(world.state.apply(move(world, 2, 1, 2, 4)), Answer)
    world.nodes[3] = DOWN

    (proposal,) = placement_proposals(world, PlannerRule.REPLACE)

    assert set(proposal.shape.targets[0].replicas) == {1, 2, 4}


def test_the_placement_group_leaves_a_draining_node():
    """Then the node can be removed."""
    world = cluster(4, shards=2)
    world.state.apply(c.SetNode(1, draining=True))
    assert "placement group" in world.state.apply(c.RemoveNode(1)).message or world.state.groups_on(1)

    world.run()

    assert set(world.state.placement.replicas) == {2, 3, 4}
    assert world.state.apply(c.RemoveNode(1)).node.id == 1


def test_a_gone_node_of_the_placement_group_is_replaced():
    """As for a shard."""
    world = cluster(3, shards=1)
    world.state.apply(c.JoinNode("10.0.0.3:7400", 77))
    world.nodes[4] = NodeLoad()

    (proposal,) = placement_proposals(world, PlannerRule.REPLACE)

    assert set(proposal.shape.targets[0].replicas) == {1, 2, 4}
    assert proposal.why == "node 3 has lost its data directory"


def test_a_placement_group_in_retire_is_moved_away_from_a_lost_node():
    """Otherwise its plan would never finish."""
    world = cluster(5, shards=1)
    plan = world.state.apply(move(world, 1, 1, 2, 4)).plan
    world.state.apply(c.Advance(plan.id, Phase.PREPARE, Phase.SEAL, 1))
    world.state.apply(Seal(plan.id, True, plan.targets), (9, 1))
    world.state = world.state.cut(b"", b"", 1)
    assert world.state.plans[plan.id].phase is Phase.RETIRE
    world.nodes[4] = DOWN

    (proposal,) = placement_proposals(world, PlannerRule.REPLACE)

    assert (proposal.shape.sources, set(proposal.shape.targets[0].replicas)) == (
        (plan.targets[0].group,),
        {1, 2, 5},
    )
    world.finish(world.carry_out(proposal))
    assert world.state.superseded() == {plan.targets[0].group}


def test_a_move_of_the_placement_group_to_a_lost_node_is_cancelled():
    """As for a shard."""
    world = cluster(5, shards=1)
    world.state.apply(move(world, 1, 1, 2, 4))
    world.nodes[4] = DOWN

    assert world.propose().cancels == ((1, "node 4 has been down for 61 s"),)
