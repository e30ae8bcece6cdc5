"""How plans start, advance and end."""

from __future__ import annotations

import itertools

import pytest
from holdfast.errors import Reason
from holdfast_node.placement import commands as c
from holdfast_node.placement.cluster import Planning
from holdfast_node.placement.content import ENDED_MAX, Answer
from holdfast_node.placement.plan import Kind, Part, Phase, Shape

from tests.placement_world import cluster, move, refusal

P = Phase


def split(world, group, *cuts, by_hand=False):
    row = world.state.shards[group]
    ends = (*cuts, row.end)
    parts = tuple(Part(a, b, row.replicas) for a, b in zip((row.start, *cuts), ends, strict=True))
    return c.StartPlan(Shape(Kind.SPLIT, (group,), parts, world.state.epoch), "test", 7, by_hand)


def merge(world, left, right):
    one, two = world.state.shards[left], world.state.shards[right]
    part = Part(one.start, two.end, one.replicas)
    return c.StartPlan(Shape(Kind.MERGE, (left, right), (part,), world.state.epoch), "test", 7)


def started(world, command):
    done = world.state.apply(command)
    assert isinstance(done, Answer), done
    return done.plan


def go(world, plan, *phases, when_ms=50):
    for before, after in itertools.pairwise(phases):
        done = world.state.apply(c.Advance(plan.id, before, after, when_ms))
        assert isinstance(done, Answer), done
    return done


def test_a_plan_gets_its_ids_when_it_is_applied():
    """The next plan and group ids. Sources are ordered by their ids."""
    world = cluster(3)
    plan = started(world, merge(world, 2, 3))
    other = cluster(3)
    cut = started(other, split(other, 3, b"\xc0"))

    assert (plan.id, [s.group for s in plan.sources], [t.group for t in plan.targets]) == (1, [2, 3], [4])
    assert [(t.group, t.start, t.end) for t in cut.targets] == [(4, b"\x80\0", b"\xc0"), (5, b"\xc0", b"")]
    assert (plan.phase, plan.created_ms, plan.reason, other.state.next_group) == (P.PREPARE, 7, "test", 6)


def test_only_retire_changes_the_map():
    """It replaces the sources by the targets in one step, with the next epoch."""
    world = cluster(3)
    plan = started(world, split(world, 2, b"@"))
    go(world, plan, P.PREPARE, P.SEAL)
    assert (set(world.state.shards), world.state.epoch) == ({2, 3}, 1)
    go(world, plan, P.SEAL, P.RETIRE)

    assert (set(world.state.shards), world.state.epoch) == ({3, 4, 5}, 2)
    assert [s.group for s in world.state.shard_map().shards] == [4, 5, 3]
    assert {(row.epoch, row.plan) for row in world.state.shards.values() if row.group > 3} == {(2, 1)}


def test_a_repeated_or_late_step_changes_nothing():
    """Any leader may repeat a step. The answer contains the current plan."""
    world = cluster(3)
    plan = started(world, split(world, 2, b"@"))
    go(world, plan, P.PREPARE, P.SEAL, P.RETIRE)
    before = world.state.digest()
    for step in ((P.PREPARE, P.SEAL), (P.SEAL, P.RETIRE), (P.SEAL, P.CANCELLING)):
        done = world.state.apply(c.Advance(plan.id, *step, 99))
        assert isinstance(done, Answer)
        assert (done.changed, done.plan.phase) == (False, P.RETIRE)

    assert world.state.digest() == before


@pytest.mark.parametrize(
    ("before", "after"),
    [(P.PREPARE, P.RETIRE), (P.PREPARE, P.DONE), (P.PREPARE, P.PREPARE), (P.PREPARE, P.CANCELLED)],
)
def test_a_plan_cannot_skip_a_phase(before, after):
    world = cluster(3)
    plan = started(world, split(world, 2, b"@"))

    assert refusal(world.state.apply(c.Advance(plan.id, before, after, 1))).reason is Reason.INVALID
    assert world.state.plans[plan.id].phase is P.PREPARE


def test_a_plan_in_cancelling_may_already_be_decided():
    """It returns to RETIRE if the log contains its Seal."""
    world = cluster(3)
    plan = started(world, split(world, 2, b"@"))
    done = go(world, plan, P.PREPARE, P.SEAL, P.CANCELLING, P.RETIRE, P.DONE)

    assert (done.plan.phase, done.plan.ended_ms, done.plan.why_cancelled) == (P.DONE, 50, "")
    assert set(world.state.shards) == {3, 4, 5}


def test_a_cancelled_plan_does_not_change_the_map():
    """Its ids are not reused."""
    world = cluster(3)
    plan = started(world, split(world, 2, b"@"))
    done = world.state.apply(c.CancelPlan(plan.id, "changed my mind", 3))
    assert (done.plan.phase, done.plan.why_cancelled) == (P.CANCELLING, "changed my mind")
    go(world, plan, P.CANCELLING, P.CANCELLED)

    assert (set(world.state.shards), world.state.epoch, world.state.plans) == ({2, 3}, 1, {})
    assert [t.group for t in started(world, split(world, 2, b"@")).targets] == [6, 7]


def test_the_stored_reason_of_a_cancellation_without_one_never_changes():
    """During an upgrade, replicas of several releases apply the command and must store the same."""
    aborted, requested = cluster(3), cluster(3)
    first, second = (started(world, split(world, 2, b"@")) for world in (aborted, requested))
    aborted.state.apply(c.Advance(first.id, P.PREPARE, P.CANCELLING, 3))
    requested.state.apply(c.CancelPlan(second.id, "", 3))

    assert aborted.state.plans[first.id].why_cancelled == "a source refused it"
    assert requested.state.plans[second.id].why_cancelled == "asked for"


def test_a_refused_cancellation_explains_why():
    """A decided, finished or cancelled plan cannot be cancelled. Repeating a request is no error."""
    world = cluster(3)
    plan = started(world, split(world, 2, b"@"))
    world.state.apply(c.CancelPlan(plan.id, "", 3))
    assert world.state.apply(c.CancelPlan(plan.id, "", 3)).changed is False
    go(world, plan, P.CANCELLING, P.CANCELLED)
    again = started(world, split(world, 2, b"@"))
    go(world, again, P.PREPARE, P.SEAL, P.RETIRE)

    assert "already cancelled" in refusal(world.state.apply(c.CancelPlan(plan.id, "", 3))).message
    assert "cannot be cancelled any more" in refusal(world.state.apply(c.CancelPlan(again.id, "", 3))).message
    go(world, again, P.RETIRE, P.DONE)
    assert "is done" in refusal(world.state.apply(c.CancelPlan(again.id, "", 3))).message
    assert refusal(world.state.apply(c.CancelPlan(99, "", 3))).field == "id"


def test_a_shape_for_an_old_map_is_refused():
    """The message contains both epochs."""
    world = cluster(3)
    old = split(world, 2, b"@")
    world.state.step_epoch()
    refused = refusal(world.state.apply(old))

    assert refused.reason is Reason.CONDITION_FAILED
    assert "from epoch 1 to 2" in refused.message


def test_two_plans_never_change_one_shard():
    """The shard is refused as the source or as the new target of another open plan."""
    world = cluster(3)
    plan = started(world, split(world, 2, b"@"))
    refused = refusal(world.state.apply(split(world, 2, b"0")))
    assert (refused.reason, refused.field) == (Reason.BUSY, "group")
    assert "holdfast plan cancel 1" in refused.message
    assert refusal(world.state.apply(merge(world, 2, 3))).field == "other"
    go(world, plan, P.PREPARE, P.SEAL, P.RETIRE)

    assert refusal(world.state.apply(split(world, 4, b"0"))).reason is Reason.BUSY


def test_a_target_in_retire_can_be_moved():
    """If its nodes are lost, its plan could not finish otherwise."""
    world = cluster(4)
    plan = started(world, split(world, 2, b"@"))
    go(world, plan, P.PREPARE, P.SEAL, P.RETIRE)
    rescue = started(world, move(world, 4, 1, 2, 4))
    assert "plan 2" in refusal(world.state.apply(move(world, 4, 2, 3, 4))).message, "one such move at a time"
    go(world, rescue, P.PREPARE, P.SEAL, P.RETIRE)
    assert world.state.superseded() == frozenset(), "the second move still needs its source"
    go(world, rescue, P.RETIRE, P.DONE)

    assert world.state.superseded() == {4}


def test_an_unknown_shard_is_refused():
    """The message contains the epoch. The placement group can only be moved."""
    world = cluster(3)
    shape = Shape(Kind.SPLIT, (99,), (Part(b"", b"a", (1,)), Part(b"a", b"", (1,))), 1)

    assert "shard 99 in the map at epoch 1" in refusal(world.state.apply(c.StartPlan(shape, "", 1))).message
    first = shape._replace(sources=(1,))
    message = refusal(world.state.apply(c.StartPlan(first, "", 1))).message
    assert "1 is the id of the placement group" in message
    assert "holdfast shard move 1" in message


@pytest.mark.parametrize("cuts", [(), (b"",), (b"\x80\0",), (b"\x90",), (b"0", b"@")])
def test_the_parts_of_a_split_cover_the_shard_once(cuts):
    """Exactly two parts, with the cut inside the shard."""
    world = cluster(3)

    assert refusal(world.state.apply(split(world, 2, *cuts))).field == "key"


def test_a_cut_inside_a_unit_is_refused():
    """The message contains the nearest valid cut."""
    world = cluster(3, shards=1)
    world.state.namespaces["default"] = world.state.namespaces["default"]._replace(unit_parts=1)
    refused = refusal(world.state.apply(split(world, 2, b"dev/7")))

    assert "inside the unit b'dev/'" in refused.message
    assert isinstance(world.state.apply(split(world, 2, b"dev/")), Answer)


def test_only_neighbours_can_be_merged():
    """Other shards are refused, and a shard with itself."""
    world = cluster(3, shards=3)
    assert "not neighbours" in refusal(world.state.apply(merge(world, 2, 4))).message
    assert "2 different shards" in refusal(world.state.apply(merge(world, 2, 2))).message


def test_a_merge_needs_both_shards_on_the_same_nodes():
    """The message contains the command for the move that must come first."""
    world = cluster(4)
    refused = refusal(world.state.apply(merge(world, 2, 3)))

    assert "Move one first: `holdfast shard move 3 --to 1,2,3`" in refused.message


def test_a_merged_shard_covers_both_ranges():
    world = cluster(3)
    go(world, started(world, merge(world, 2, 3)), P.PREPARE, P.SEAL, P.RETIRE, P.DONE)

    assert [(s.group, s.range) for s in world.state.shard_map().shards] == [(4, (b"", b""))]


@pytest.mark.parametrize(
    ("replicas", "reason"),
    [
        ((3, 2, 1), "is already on nodes 1, 2, 3"),
        ((1, 2, 2), "node 2 is named twice"),
        ((), "1..7 replicas, not 0"),
        ((1, 2, 9), "there is no node 9"),
        ((1, 2, 5), "is cordoned"),
        ((1, 2, 6), "is being drained"),
        ((1, 2, 7), "has not joined yet"),
        ((1, 2, 8), "weight 0"),
    ],
)
def test_a_move_needs_nodes_that_can_take_a_replica(replicas, reason):
    """The message explains why a node cannot."""
    world = cluster(6, shards=1)
    world.state.apply(c.SetNode(5, cordoned_until_ms=world.now_ms + 1))
    world.state.apply(c.SetNode(6, draining=True))
    world.state.apply(c.AddNode("10.0.0.7:7400"))
    world.state.apply(c.JoinNode("10.0.0.8:7400", 8))
    world.state.apply(c.SetNode(8, weight=0))
    refused = refusal(world.state.apply(move(world, 2, *replicas)))

    assert (refused.field, reason in refused.message) == ("nodes", True), refused


def test_remaining_replicas_may_be_on_a_draining_node():
    """An expired cordon does not prevent a move either."""
    world = cluster(5, shards=1)
    world.state.apply(c.SetNode(1, draining=True))
    world.state.apply(c.SetNode(5, cordoned_until_ms=world.now_ms))

    assert started(world, move(world, 2, 1, 2, 5)).newcomers() == ((5, world.state.plans[1].targets[0]),)


def test_a_split_cannot_change_the_nodes():
    """That needs a separate move."""
    world = cluster(4, shards=1)
    shape = split(world, 2, b"@").shape
    moved = shape._replace(targets=(shape.targets[0], shape.targets[1]._replace(replicas=(1, 2, 4))))

    assert "move the shard before or after" in refusal(world.state.apply(c.StartPlan(moved, "", 1))).message


def test_the_number_of_open_plans_is_limited():
    """Above plans_max a plan is refused as BUSY."""
    world = cluster(3, shards=3)
    world.state.apply(c.SetPlanning(limits=Planning(frozenset(), 0, 0, 2, 0, 0, 0, 0, 0)))
    started(world, split(world, 2, b"0"))
    started(world, split(world, 3, b"`"))
    refused = refusal(world.state.apply(split(world, 4, b"\xf0")))

    assert (refused.reason, "2 plans are open (1, 2)" in refused.message) == (Reason.BUSY, True)


def test_the_number_of_stored_ended_plans_is_limited():
    """The oldest are dropped. A request for one of them gets this explanation."""
    world = cluster(3)
    for _ in range(ENDED_MAX + 1):
        plan = started(world, split(world, 2, b"@"))
        go(world, plan, P.PREPARE, P.CANCELLING, P.CANCELLED)

    assert (len(world.state.ended), world.state.plan(1)) == (ENDED_MAX, None)
    assert "only the last 500" in refusal(world.state.apply(c.CancelPlan(1, "", 3))).message


def test_shards_keep_the_time_of_their_split():
    """Also after a move. Cuts that an operator requested are marked as kept."""
    world = cluster(4, shards=1)
    go(world, started(world, split(world, 2, b"@", by_hand=True)), P.PREPARE, P.SEAL, P.RETIRE, P.DONE)
    go(world, started(world, move(world, 4, 1, 2, 4)), P.PREPARE, P.SEAL, P.RETIRE, P.DONE, when_ms=60)
    rows = world.state.shards_of("default")

    assert [(row.split_ms, row.kept) for row in rows] == [(50, False), (50, True)]
    assert [row.plan for row in rows] == [1, 2]
