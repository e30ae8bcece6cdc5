"""An earlier shard id leads to the shards that have its keys today."""

from __future__ import annotations

from holdfast_node.placement import commands as c
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.content import ENDED_MAX
from holdfast_node.placement.successors import current_id, successors_of

from tests.placement_world import move, on_hosts, refusal


def carry_out(world, method, *arguments):
    """Carries out an operator's request, and returns the ids of the new shards."""
    shape = getattr(AdminPlanner(world.state, world.loads, world.now_ms), method)(*arguments)
    plan = world.state.apply(c.StartPlan(shape, "test", world.now_ms)).plan
    world.finish(plan)
    return [target.group for target in plan.targets]


def groups(world, group):
    return [shard.group for shard in successors_of(world.state, group).shards]


def test_a_chain_of_plans_is_followed_to_the_shards_with_the_same_keys():
    """Shard 2 ends at the key 1."""
    world = on_hosts("abcd", (1, 2, 4), (1, 2, 3))
    (moved,) = carry_out(world, "move", 2, (1, 2, 3))
    assert current_id(world.state, 2, "group") == moved

    left, right = carry_out(world, "split_at", moved, b"\x00a")
    assert refusal(current_id(world.state, 2, "group")).message == (
        "shard 2 is now shards 5, 6 (plan 1 moved 2, which became 4; plan 2 split 4 into 5 and 6): name the"
        " shard that you mean"
    )

    (merged,) = carry_out(world, "merge", right, 3)
    assert (groups(world, 2), groups(world, 3)) == ([left, merged], [merged])
    assert "the keys of shard 3 are now in shard 7" in refusal(current_id(world.state, 3, "group")).message
    assert current_id(world.state, 3, "group", follows_merges=True) == merged

    middle, last = carry_out(world, "split_at", merged, b"\x01")
    assert (groups(world, 2), groups(world, 3)) == ([left, middle], [last])


def test_the_placement_group_is_followed_too():
    world = on_hosts("abcd", (1, 2, 3))
    world.finish(world.state.apply(move(world, 1, 1, 2, 4)).plan)

    assert "placement group, which is now 3" in successors_of(world.state, 1).explanation()


def test_a_deleted_shard_has_no_successors():
    world = on_hosts("abcd", (1, 2, 3))
    carry_out(world, "move", 2, (1, 2, 4))
    world.state.apply(c.DeleteNamespace("default"))

    assert "ended in a deletion" in refusal(current_id(world.state, 2, "group")).message


def test_the_half_that_a_recovery_has_kept_is_not_taken_for_the_whole_shard():
    """A recovery keeps the ended plans, and gives each shard that it rebuilds a new id."""
    world = on_hosts("abcd", (1, 2, 3), (1, 2, 3))
    rebuilt, _ = carry_out(world, "split_at", 2, b"\x00a")
    world.state.shards[1000] = world.state.shards.pop(rebuilt)._replace(group=1000)

    assert "or a recovery" in refusal(current_id(world.state, 2, "group", follows_merges=True)).message


def test_only_the_ids_of_the_stored_plans_are_known():
    world, group = on_hosts("abcd", (1, 2, 3)), 2
    for turn in range(ENDED_MAX + 1):
        (group,) = carry_out(world, "move", group, (1, 2, 4 - turn % 2))

    assert f"none of the last {ENDED_MAX} plans" in refusal(successors_of(world.state, 2)).message
    assert groups(world, 3) == [group]
    assert successors_of(world.state, 3).explanation().endswith(f"; and {ENDED_MAX - 3} more)")


def test_a_request_without_an_id_is_told_which_field_needs_one():
    world = on_hosts("abcd", (1, 2, 3))

    assert refusal(current_id(world.state, 0, "other")).message.startswith("`other` needs the id of a shard")
