"""Requests for plans while the map changes, and with earlier shard ids."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from holdfast.errors import InvalidError
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.policies.planner import NO_ROUND
from holdfast_node.rpc.placement import convert
from holdfast_node.rpc.placement.leader import Leading
from holdfast_node.rpc.placement.plan_calls import PlanCalls

from tests.placement_world import move, on_hosts


def serve(world, request, overtaking=()):
    """Serves a request. The plans in `overtaking` end just before its first command is applied."""
    controller = SimpleNamespace(progress={}, last_round=NO_ROUND)
    unfinished = list(overtaking)
    world.state.level = 9

    async def confirmed(call):
        return Leading(controller, world.state, world.loads, world.now_ms, call)

    async def propose(_leading, command, _dry_run):
        while unfinished:
            world.finish(unfinished.pop())
        if isinstance(result := world.state.apply(command), Refusal):
            raise convert.refusal(result)
        return result

    async def main():
        calls = PlanCalls(SimpleNamespace(confirmed=confirmed), propose)
        return await calls.reshape(await confirmed(None), request)

    return asyncio.run(main())


def test_a_merge_follows_a_move_that_ends_while_it_is_being_queued():
    world = on_hosts("abcde", (1, 2, 3), (1, 2, 4))
    moving = world.state.apply(move(world, 3, 1, 2, 5)).plan

    plan = serve(world, pb.MergeShardsRequest(group=2, other=3), [moving]).plan

    assert [source.group for source in plan.sources] == [2, 4]


@pytest.mark.parametrize(
    ("asked", "why"),
    [
        (pb.MoveShardRequest(group=2, nodes=[1, 2, 4]), "shard 5 is already on nodes"),
        (pb.MoveShardRequest(group=2, from_node=3, to_node=4), "node 3 has no replica of shard 5"),
        (pb.MergeShardsRequest(group=4, other=2), "shards 5 and 4 are not neighbours"),
        (pb.MergeShardsRequest(group=2, other=5), "shard 5 cannot be merged with itself"),
    ],
)
def test_a_refusal_explains_an_id_that_the_caller_has_not_named(asked, why):
    """The first two repeat the move."""
    world = on_hosts("abcd", (1, 2, 3), (1, 2, 3), (1, 2, 3))
    world.finish(world.state.apply(move(world, 2, 1, 2, 4)).plan)

    with pytest.raises(InvalidError, match=rf"shard 2 is now shard 5 \(plan 1 moved .*\); {why}"):
        serve(world, asked)
