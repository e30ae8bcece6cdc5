"""All policies together."""

from __future__ import annotations

from holdfast_node.placement import commands as c
from holdfast_node.placement.cluster import PlannerRule, Planning
from holdfast_node.placement.policies.reported_loads import NodeLoad

from tests.placement_world import cluster


def test_a_paused_policy_does_nothing_and_reports_it():
    """Each policy can be paused separately."""
    for policy in PlannerRule:
        world = cluster(4, shards=1)
        world.nodes[3] = NodeLoad(down_ms=61_000)
        world.state.apply(c.SetPlanning(pause=(policy,)))
        found = world.propose()
        assert f"{policy.name.lower()}: paused" in found.idle
        assert {w.policy for w in found.proposals} == (
            set() if policy is PlannerRule.REPLACE else {PlannerRule.REPLACE}
        )


def test_lost_replicas_are_replaced_first():
    """If only one plan is allowed, it restores the missing replica."""
    world = cluster(4, shards=8)
    world.state.apply(c.SetPlanning(limits=Planning(frozenset(), 0, 0, 1, 0, 0, 0, 0, 0)))
    for group, load in world.shards.items():
        row = world.state.shards[group]
        world.shards[group] = load._replace(bytes=300 << 20, middle=row.start + b"\1")
    world.nodes[3] = NodeLoad(down_ms=61_000)
    plans = [proposal for proposal in world.propose().proposals if proposal.shape]

    assert [proposal.policy for proposal in plans] == [PlannerRule.REPLACE]


def test_an_idle_planner_explains_every_policy():
    found = cluster(3).propose()

    assert found.proposals == found.cancels == ()
    assert {line.partition(":")[0] for line in found.idle} >= {
        "split_by_size",
        "split_by_load",
        "merge",
        "balance",
    }


def test_planning_is_deterministic():
    """It depends only on the state, the loads and the given time."""
    world = cluster(6, shards=20, zones=3)
    world.state.apply(c.SetNode(2, draining=True))
    first = world.propose()
    world.nodes = dict(reversed(world.nodes.items()))
    world.shards = dict(reversed(world.shards.items()))

    assert world.propose() == first
