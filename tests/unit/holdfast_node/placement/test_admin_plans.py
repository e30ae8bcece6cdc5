"""Requests of operators to split, merge and move shards, and their refusals."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast_node.placement import commands as c
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.content import Answer
from holdfast_node.placement.plan import Kind, Shape
from holdfast_node.placement.policies.reported_loads import NodeLoad

from tests.placement_world import cluster, refusal


def planner(world):
    return AdminPlanner(world.state, world.loads, world.now_ms)


def taken(world, shape):
    """The shape, after its plan was started."""
    assert isinstance(shape, Shape), shape
    assert isinstance(world.state.apply(c.StartPlan(shape, "", world.now_ms)), Answer)
    return shape


def with_load(group=2, **figures):
    world = cluster(3, shards=1)
    world.shards[group] = world.shards[group]._replace(**figures)
    return world


def test_the_parts_of_a_split_get_different_leaders():
    """The current leader keeps the left part."""
    world = with_load(leader=2)
    shape = taken(world, planner(world).split_at(2, b"m"))

    assert [(p.start, p.end) for p in shape.targets] == [(b"", b"m"), (b"m", b"")]
    assert (shape.targets[0].replicas[0], shape.targets[1].replicas[0]) == (2, 1)


@pytest.mark.parametrize("key", [b"", b"\x80\0", b"\xff"])
def test_a_split_outside_the_shard_is_refused(key):
    """The message contains the range of the shard."""
    refused = refusal(planner(cluster(3)).split_at(2, key))

    assert (refused.reason, refused.field) == (Reason.INVALID, "key")
    assert "the range [b'', b'\\x80\\x00')" in refused.message


def test_a_split_inside_a_unit_is_refused():
    """Also if an operator requests it."""
    world = with_load()
    world.state.namespaces["default"] = world.state.namespaces["default"]._replace(unit_parts=1)

    assert "unit b'dev/'" in refusal(planner(world).split_at(2, b"dev/7")).message


def test_a_hashed_shard_is_split_at_a_position_and_any_other_at_a_key():
    """The message names the right option."""
    world = cluster(3)
    assert "split it at a key" in refusal(planner(world).split_at_position(2, b"\x40")).message
    world.state.namespaces["default"] = world.state.namespaces["default"]._replace(hashed=True)

    assert "--at-hash" in refusal(planner(world).split_at(2, b"dev")).message
    for place in (b"", b"\xff", b"\x40" * 9):
        assert refusal(planner(world).split_at_position(2, place)).field == "place"
    assert "position 8000" in refusal(planner(world).split_at_position(2, b"\xff")).message
    assert taken(world, planner(world).split_at_position(2, b"\x40")).targets[1].start == b"\x40"


def test_a_split_in_the_middle_uses_the_report_of_the_leader():
    """Without a middle or a report it is refused."""
    world = with_load(middle=b"k")
    assert taken(world, planner(world).split_middle(2)).targets[1].start == b"k"
    silent = with_load()

    assert refusal(planner(silent).split_middle(2)).field == "middle"
    silent.shards.clear()
    assert refusal(planner(silent).split_middle(2)).reason is Reason.LAGGING


def test_a_split_by_load_is_refused_for_one_hot_key():
    """The message contains the key."""
    world = with_load(middle_by_load=b"k")
    assert taken(world, planner(world).split_by_load(2)).targets[1].start == b"k"

    assert (
        "b'hot'" in refusal(planner(with_load(hot_key=b"hot", middle_by_load=b"k")).split_by_load(2)).message
    )
    assert refusal(planner(with_load()).split_by_load(2)).field == "by_load"


def test_neighbours_can_be_given_in_any_order():
    world = cluster(3)
    assert planner(world).merge(2, 3) == planner(world).merge(3, 2)
    assert taken(world, planner(world).merge(3, 2)).kind is Kind.MERGE


def test_an_invalid_merge_is_refused():
    """Of distant shards, of a shard with itself, and of unknown shards."""
    found = planner(cluster(3, shards=3))

    assert "not neighbours" in refusal(found.merge(2, 4)).message
    assert refusal(found.merge(2, 2)).field == "other"
    assert refusal(found.merge(2, 99)).field == "other"


def test_a_merge_is_refused_while_a_node_is_down():
    """Its clients would wait for the missing replica."""
    world = cluster(3)
    world.nodes[3] = NodeLoad(down_ms=500)

    assert "node 3 is down" in refusal(planner(world).merge(2, 3)).message


def test_the_first_node_of_a_move_should_lead():
    """The order of the nodes is kept."""
    world = cluster(5, shards=1)

    assert taken(world, planner(world).move(2, (5, 1, 4))).targets[0].replicas == (5, 1, 4)


def test_moving_one_replica_keeps_the_leader():
    """If the leader itself moves, its new node should lead."""
    world = cluster(4, shards=1)
    world.shards[2] = world.shards[2]._replace(leader=2)
    found = planner(world)

    assert found.move_one(2, 3, 4).targets[0].replicas == (2, 1, 4)
    assert taken(world, found.move_one(2, 2, 4)).targets[0].replicas == (4, 1, 3)


@pytest.mark.parametrize(
    ("load", "reason"),
    [
        (NodeLoad(down_ms=900), "has been down for 0.9 s"),
        (NodeLoad(down_ms=None), "has sent no report yet"),
        (NodeLoad(disk_full=True), "has a full disk"),
    ],
)
def test_a_move_to_a_node_that_cannot_copy_is_refused(load, reason):
    """It is down, has a full disk, or has sent no report yet."""
    world = cluster(4, shards=1)
    world.nodes[4] = load

    assert reason in refusal(planner(world).move(2, (1, 2, 4))).message
    assert reason in refusal(planner(world).move_one(2, 1, 4)).message


def test_an_invalid_move_is_refused_with_its_field():
    """For missing, duplicate and unknown nodes."""
    found = planner(cluster(4, shards=1))

    assert refusal(found.move_one(2, 4, 3)).field == "from_node"
    assert refusal(found.move_one(2, 1, 2)).field == "to_node"
    assert refusal(found.move_one(2, 1, 9)).field == "to_node"
    assert refusal(found.move(2, (1, 2, 9))).field == "nodes"
    assert "already" in refusal(found.move(2, (3, 2, 1))).message


def test_a_shard_without_a_majority_cannot_be_changed():
    """Its log could not accept the Seal."""
    found = planner(with_load(has_quorum=False, middle=b"k"))
    for shape in (found.split_at(2, b"k"), found.split_middle(2), found.move(2, (1, 2))):
        assert refusal(shape).reason is Reason.NO_QUORUM


def test_a_shard_with_an_open_plan_is_busy():
    world = with_load(middle=b"k")
    taken(world, planner(world).split_middle(2))

    assert refusal(planner(world).split_at(2, b"x")).reason is Reason.BUSY
