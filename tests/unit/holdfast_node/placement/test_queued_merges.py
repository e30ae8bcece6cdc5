"""An operator's merge that cannot start at once is queued, and the planner carries it out."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast_node.placement import commands as c
from holdfast_node.placement.admin_merges import merge_command, split_warnings
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.placement.image import Builder, chunks_of
from holdfast_node.placement.obstacles import Obstacles
from holdfast_node.placement.plan import Phase
from holdfast_node.placement.policies.reported_loads import NodeLoad
from holdfast_node.placement.policies.requested_merges import QUEUED_MS_MAX
from holdfast_node.placement.queued_merges import QUEUED_MAX

from tests.placement_world import cluster, move, refusal

FOREVER_MS = 1 << 50


def world_of(nodes=4, shards=2):
    """Shard 2 is on nodes 1 to 3, shard 3 on nodes 2 to 4, and so on."""
    world = cluster(nodes, shards=shards)
    world.state.level = 9
    return world


def command_for(world, group=2, other=3):
    return merge_command(world.state, world.loads, world.now_ms, group, other)


def queue(world, group=2, other=3):
    command = command_for(world, group, other)
    assert isinstance(command, c.QueueMerge), command
    return world.state.apply(command).plan


def start_next(world):
    return world.carry_out(world.propose().proposals[0])


def ranges(world):
    return [(shard.start, shard.end) for shard in world.state.shards_of("default")]


def test_shards_on_different_nodes_are_merged_even_while_all_policies_are_paused():
    world = world_of()
    world.state.apply(c.SetPlanning(pause=tuple(PlannerRule)))
    queued = queue(world)
    world.run()

    done = world.state.plan(queued.id)
    assert (ranges(world), done.phase) == ([(b"", b"")], Phase.DONE)
    assert [target.group for target in done.targets] == list(world.state.shards)
    assert command_for(world).phase is Phase.DONE, "a retry finds the merge"


def test_a_merge_follows_a_move_that_has_begun_before_it():
    world = world_of(5)
    moving = world.state.apply(move(world, 3, 3, 4, 5)).plan
    queued = queue(world)
    obstacle = Obstacles(world.state, world.loads, world.propose(), {}).of_plan(queued)
    assert obstacle.text == f"waiting for plan {moving.id} to move shard 3"
    assert command_for(world, 3, 2) == queued, "a retry finds the merge"

    world.finish(moving)
    world.run()

    assert ranges(world) == [(b"", b"")]


def test_merges_that_share_a_shard_take_turns():
    world = world_of(5, shards=3)
    queued = queue(world, 2, 3), queue(world, 3, 4)
    world.run()

    assert ranges(world) == [(b"", b"")]
    assert [world.state.plan(plan.id).phase for plan in queued] == [Phase.DONE] * 2


def test_a_merge_that_cannot_happen_is_refused_with_the_reason_of_the_planner():
    world = world_of(shards=3)
    assert "not neighbours" in refusal(command_for(world, 2, 4)).message
    assert "placement group" in refusal(command_for(world, 1, 2)).message
    world.state.apply(c.SetNode(1, cordoned_until_ms=FOREVER_MS))
    assert isinstance(command_for(world), c.QueueMerge), "shard 2 can still move"
    world.state.apply(c.SetNode(4, weight=0))
    message = refusal(command_for(world)).message
    assert ("node 1 is cordoned" in message, "node 4 has weight 0" in message) == (True, True)
    world.nodes[4] = NodeLoad(down_ms=3000)
    assert "node 4 is down" in refusal(command_for(world)).message


def test_nothing_is_queued_before_the_upgrade_is_finalized():
    world = world_of()
    world.state.level = 8

    assert "Move one first" in refusal(command_for(world)).message


def test_a_blocked_merge_holds_its_shards_for_an_hour_and_no_longer():
    """The new node 5 would get one of them."""
    world = world_of(5, shards=2)
    world.shards = {group: load._replace(bytes=1 << 20) for group, load in world.shards.items()}
    queued = queue(world)
    for node in (1, 4):
        world.state.apply(c.SetNode(node, cordoned_until_ms=FOREVER_MS))
    assert (world.propose().proposals, world.propose().cancels) == ((), ())

    world.now_ms += QUEUED_MS_MAX + 1
    ((plan, why),) = world.propose().cancels
    world.state.apply(c.CancelPlan(plan, why, world.now_ms))

    assert "node 4 is cordoned" in world.state.plan(queued.id).why_cancelled
    assert world.propose().proposals


def test_a_cancelled_merge_is_not_started_by_a_proposal_that_was_under_way():
    world = world_of()
    queued = queue(world)
    world.finish(start_next(world))
    proposal = world.propose().proposals[0]
    world.state.apply(c.CancelPlan(queued.id, "no", world.now_ms))

    assert refusal(world.state.apply(c.StartPlan(proposal.shape, proposal.why, world.now_ms)))


def test_cancelling_a_queued_merge_cancels_the_plan_that_carries_it_out():
    world = world_of()
    queued = queue(world)
    world.finish(start_next(world))
    merging = start_next(world)
    world.state.apply(c.CancelPlan(queued.id, "no", world.now_ms))
    assert world.state.plan(queued.id).is_open, "the Seal may still win"

    world.state.apply(c.Advance(merging.id, Phase.CANCELLING, Phase.CANCELLED, world.now_ms))

    assert (world.state.plan(queued.id).why_cancelled, world.state.queued_merges) == ("no", {})


@pytest.mark.parametrize("named", ["merge", "move"])
def test_a_queued_merge_and_its_move_are_cancelled_together(named):
    world = world_of()
    plans = {"merge": queue(world), "move": start_next(world)}
    world.state.apply(c.CancelPlan(plans[named].id, "no", world.now_ms))
    world.state.apply(c.Advance(plans["move"].id, Phase.CANCELLING, Phase.CANCELLED, world.now_ms))

    assert [world.state.plan(plan.id).why_cancelled for plan in plans.values()] == ["no", "no"]
    assert (world.state.plans, world.state.queued_merges) == ({}, {})


@pytest.mark.parametrize("named", ["merge", "move"])
def test_a_queued_merge_and_the_move_of_another_are_cancelled_separately(named):
    world = world_of(5)
    plans = {"move": world.state.apply(move(world, 3, 3, 4, 5)).plan, "merge": queue(world)}
    world.state.apply(c.CancelPlan(plans.pop(named).id, "no", world.now_ms))
    world.state.apply(c.Advance(1, Phase.CANCELLING, Phase.CANCELLED, world.now_ms))

    assert [world.state.plan(plan.id).phase for plan in plans.values()] == [Phase.PREPARE]


def test_a_split_cancels_the_merge_of_its_shard():
    world = world_of()
    queued = queue(world)
    shape = AdminPlanner(world.state, world.loads, world.now_ms).split_at(2, b"a")
    world.finish(world.state.apply(c.StartPlan(shape, "test", world.now_ms)).plan)

    assert world.state.plan(queued.id).why_cancelled == "plan 2 has split shard 2"


def test_a_queued_merge_survives_a_snapshot_and_keeps_its_namespace():
    world, builder = world_of(), Builder()
    queued = queue(world)
    for chunk in chunks_of(world.state):
        builder.feed(chunk)

    assert (builder.content.queued_merges, builder.content.plans) == ({queued.id: queued}, {})
    assert refusal(world.state.apply(c.DeleteNamespace("default"))).reason is Reason.BUSY


def test_the_queue_is_limited():
    world = world_of(shards=QUEUED_MAX + 2)
    results = [world.state.apply(c.QueueMerge(n, n + 1, "", 1)) for n in range(2, QUEUED_MAX + 3)]

    assert (len(world.state.queued_merges), refusal(results[-1]).reason) == (QUEUED_MAX, Reason.BUSY)


def test_a_merge_warns_if_the_planner_will_split_its_result():
    world = world_of()
    queued = queue(world)
    assert split_warnings(world.state, world.loads, world.now_ms, queued) == []
    world.shards = {group: load._replace(bytes=200 << 20) for group, load in world.shards.items()}

    (warning,) = split_warnings(world.state, world.loads, world.now_ms, queued)

    assert "will split the new shard again, because it has 400" in warning
