"""Splits of busy shards: when they happen, who leads the halves, and when they are undone."""

from __future__ import annotations

import pytest
from holdfast_node.placement import commands as c
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.placement.plan import BY_ADMIN, Kind, Phase
from holdfast_node.placement.policies.load_splits import (
    MERGED_REST_MS,
    TRIAL_MS,
    TRIAL_MS_MAX,
    UNDONE_REST_MS,
)
from holdfast_node.placement.policies.reported_loads import NO_MEMORY, ROUNDS, NodeLoad

from tests.placement_world import cluster, move

HOT = {"ops_per_s": 9000, "middle_by_load": b"\0k"}


def set_busy(world, *percents, spare=200):
    for node, percent in enumerate(percents, 1):
        world.nodes[node] = NodeLoad(busy_percent=percent, spare_cpu_percent=spare)


def busy(hot=90, cold=10, spare=200, nodes=3, shards=1, **figures):
    """Node 1 leads the hot shard 2."""
    world = cluster(nodes, shards=shards)
    set_busy(world, hot, cold, 60, spare=spare)
    world.shards[2] = world.shards[2]._replace(**HOT | figures)
    return world


def watch(world, rounds=ROUNDS):
    """Runs a round a second until the policy proposes something. Returns that, and its explanations."""
    for _ in range(rounds):
        world.now_ms += 1000
        found = world.propose()
        world.memory = found.memory
        proposals = [proposal for proposal in found.proposals if proposal.policy is PlannerRule.SPLIT_BY_LOAD]
        if proposals:
            break
    return proposals, "\n".join(line for line in found.idle if line.startswith("split_by_load:"))


def refused(world, rounds=ROUNDS):
    proposals, idle = watch(world, rounds)
    assert proposals == []
    return idle


def split(world):
    """Carries out the split that is due. As in a cluster, the source's leader leads both halves."""
    (proposal,), _ = watch(world)
    plan = world.carry_out(proposal)
    assert "is splitting" in refused(world, 1)
    world.finish(plan)
    halves = [target.group for target in plan.targets]
    for group in halves:
        world.shards[group] = world.shards[group]._replace(leader=1)
    return halves


def on_trial(world, rate, *percents):
    """Splits and transfers. The halves then have this rate together, and the nodes this load."""
    halves = split(world)
    (transfer,), _ = watch(world, 1)
    world.carry_out(transfer)
    for group in halves:
        world.shards[group] = world.shards[group]._replace(ops_per_s=rate // 2)
    set_busy(world, *percents)
    assert "are on trial" in refused(world, TRIAL_MS // 1000 - 2)
    return world


def undo(world):
    """A split that lowers the rate, and its merge. Then the load is as before."""
    (merge,), _ = watch(on_trial(world, 6000, 90, 90), 1)
    plan = world.carry_out(merge)
    world.finish(plan)
    group = plan.targets[0].group
    world.shards[group] = world.shards[group]._replace(**HOT)
    set_busy(world, 90, 10)


def test_a_hot_shard_is_split_while_another_node_has_capacity():
    """The least busy of its nodes leads the right part."""
    (proposal,), _ = watch(busy())

    assert [part.replicas[0] for part in proposal.shape.targets] == [1, 2]
    assert proposal.why == "9000 operations/s on node 1, 90 % busy; 10 % on node 2"


def test_a_split_by_load_needs_a_busy_and_an_idle_node():
    """At 70 % no node is busy. If no node is below 50 %, a split would not help."""
    assert "no node is more than 70 % busy" in refused(busy(hot=70))
    assert "node 2 is 50 % busy itself (add a node)" in refused(busy(cold=50))


def test_an_idle_node_on_a_full_host_leads_no_half():
    """It must be able to get most of a core."""
    assert "node 2 has only 69 % of a core to spare" in refused(busy(spare=69))
    assert len(watch(busy(spare=70))[0]) == 1


def test_a_node_that_reports_no_spare_cpu_leads_no_half():
    """Its host may be full. A busier node that reports is chosen instead."""
    world = busy(spare=None)
    assert "node 2 does not report the spare CPU" in refused(world)
    world.nodes[3] = NodeLoad(busy_percent=40, spare_cpu_percent=100)
    (proposal,), _ = watch(world)

    assert proposal.shape.targets[1].replicas[0] == 3


def test_a_cordoned_node_leads_no_half():
    """It is about to stop."""
    world = busy()
    world.state.nodes[2] = world.state.nodes[2]._replace(cordoned_until_ms=2 * world.now_ms)

    assert "node 2 is down, or takes no new work" in refused(world)


def test_a_burst_causes_no_split():
    """The node must be busy in every recent round."""
    world = busy(hot=10)
    refused(world)
    set_busy(world, 90)
    assert "has not been seen for 10 seconds" in refused(world, ROUNDS - 1)

    assert len(watch(world, 1)[0]) == 1


def test_a_hot_key_is_reported():
    """No split divides the load of one key."""
    why = "split_by_load: most of the load of shard 2 is on one key, so a split would not help"

    assert refused(busy(hot_key=b"hot")) == why


def test_a_hot_shard_is_not_split_without_a_reason():
    """Without a known cut, with few operations, or within a minute of the last split."""
    assert "no split divides its load" in refused(busy(middle_by_load=b""))
    assert "not because of a shard" in refused(busy(ops_per_s=499))
    world = busy()
    world.state.shards[2] = world.state.shards[2]._replace(split_ms=world.now_ms + 1)
    assert "less than a minute ago" in refused(world, 60)

    assert len(watch(world, 1)[0]) == 1


def test_one_of_many_equal_shards_is_not_split():
    """Half of it is too little of the node's work."""
    world = busy(shards=5)
    world.shards = dict.fromkeys(world.shards, world.shards[2])

    assert "spread over 5 shards" in refused(world)


def test_a_hot_shard_on_busy_nodes_is_not_split():
    """Both parts would stay on these nodes, so an idle node elsewhere does not help."""
    world = busy(nodes=4)
    set_busy(world, 90, 60, 60, 0)

    assert "no other node could lead a half" in refused(world)


@pytest.mark.parametrize(("address", "splits"), [("10.0.0.4:7400", 2), ("10.0.0.2:7401", 1)])
def test_a_host_takes_part_in_one_trial_at_a_time(address, splits):
    """Or two new leaders would count on the same spare core."""
    world = busy(nodes=5, shards=3)
    set_busy(world, 90, 10, 90, 10, 60)
    world.shards[4] = world.shards[4]._replace(ops_per_s=9000, middle_by_load=b"\xf0")
    world.state.nodes[4] = world.state.nodes[4]._replace(address=address)

    assert len(watch(world)[0]) == splits


def test_the_chosen_node_gets_the_right_half():
    """The transfer is repeated until it has happened. Balance does not choose another one meanwhile."""
    world = busy()
    _, right = split(world)
    watch(world, 1)
    (transfer,) = world.propose().proposals
    assert (transfer.policy, transfer.transfer_group, transfer.transfer_to) == (
        PlannerRule.SPLIT_BY_LOAD,
        right,
        2,
    )
    world.carry_out(transfer)

    assert world.propose().proposals == ()


def test_a_node_that_is_cordoned_during_a_trial_gets_no_half():
    """It is about to stop."""
    world = busy()
    split(world)
    world.state.nodes[2] = world.state.nodes[2]._replace(cordoned_until_ms=2 * world.now_ms)

    assert "are on trial" in refused(world)


@pytest.mark.parametrize(("excess", "merges"), [(0, 1), (1, 0)])
def test_a_split_stays_if_its_halves_have_outgrown_one_shard(excess, merges):
    """As during a bulk load. The merged shard would be split again, or be full and refuse writes."""
    world = on_trial(busy(), 6000, 90, 90)
    world.state.planning = world.state.planning._replace(split_bytes=2000)
    for group, size in ((3, 1000), (4, 1000 + excess)):
        world.shards[group] = world.shards[group]._replace(bytes=size)

    assert len(watch(world)[0]) == merges


@pytest.mark.parametrize(("rate", "percents"), [(9900, (95, 95)), (9000, (80, 50)), (8200, (50, 50))])
def test_a_split_that_helped_stays(rate, percents):
    """The rate rose, or the leaders have less to do for the same rate. A later fall changes nothing."""
    world = on_trial(busy(), rate, *percents)
    assert "on trial" not in refused(world, 1)
    world.shards = {group: load._replace(ops_per_s=100) for group, load in world.shards.items()}

    refused(world, 2 * ROUNDS)


@pytest.mark.parametrize(("rate", "percents"), [(9800, (90, 60)), (9000, (20, 81)), (8100, (50, 50))])
def test_a_split_that_did_not_help_is_undone(rate, percents):
    """The rate hardly rose, the load only went to the other node, or the rate fell."""
    (merge,), _ = watch(on_trial(busy(), rate, *percents), 1)

    assert (merge.shape.kind, merge.shape.sources) == (Kind.MERGE, (3, 4))
    assert merge.why == (
        f"the split did not help: 9000 operations/s before and {rate} after, with the busiest leader at 90 %"
        f" and {max(percents)} %"
    )


def test_the_pause_after_an_undone_split_doubles_and_outlasts_the_placement_leader():
    """Also if the shard was moved since."""
    world = busy(nodes=4)
    for minutes in (10, 20, 40):
        undo(world)
        merged_ms = world.now_ms
        (group,) = world.state.shards
        spare = 4 if 3 in world.state.shards[group].replicas else 3
        plan = world.state.apply(move(world, group, 1, 2, spare)).plan
        world.finish(plan)
        world.shards = {group: load._replace(**HOT) for group, load in world.shards.items()}
        world.memory = NO_MEMORY
        idle = refused(world)
        assert f"the next try is in {minutes} min" in idle
        assert "because the split did not help: 9000 operations/s before and 6000 after" in idle
        world.now_ms = merged_ms + minutes * 60_000 - 2000
        refused(world, 1)


def test_an_undone_split_is_explained_after_the_load_has_gone():
    """For ten minutes."""
    world = busy()
    undo(world)
    set_busy(world, 0, 0)
    assert "plan 2 merged shards 3, 4, because the split did not help: 9000" in refused(world, 1)
    world.now_ms += UNDONE_REST_MS

    assert "merged" not in refused(world, 1)


def test_an_undone_split_does_not_delay_other_keys():
    """Not even those of the neighbour."""
    world = busy(shards=2)
    undo(world)
    undone_ms = world.now_ms
    world.shards = {group: load._replace(ops_per_s=0) for group, load in world.shards.items()}
    world.shards[3] = world.shards[3]._replace(leader=1, ops_per_s=9000, middle_by_load=b"\xf0")
    (proposal,), _ = watch(world)

    assert proposal.shape.sources == (3,)
    assert world.now_ms - undone_ms < UNDONE_REST_MS


def test_a_new_placement_leader_keeps_a_split_on_trial():
    """It does not know the rate before."""
    world = on_trial(busy(), 6000, 90, 90)
    world.memory = NO_MEMORY

    refused(world, 2 * ROUNDS)


def test_an_undo_waits_for_all_nodes_and_while_merges_are_paused():
    """But not for ever: the rate before would say nothing any more."""
    world = on_trial(busy(), 6000, 90, 90)
    world.nodes[3] = NodeLoad(down_ms=10)
    assert "should be merged, but nodes 3 are down" in refused(world, 1)
    world.nodes[3] = NodeLoad()
    world.state.planning = world.state.planning._replace(paused=frozenset({PlannerRule.MERGE}))
    assert "should be merged, but merges are paused" in refused(world, 1)
    world.now_ms += TRIAL_MS_MAX

    assert "should be merged" not in refused(world, 1)


def test_a_cancelled_undo_is_not_repeated():
    """Each attempt makes clients wait."""
    world = on_trial(busy(), 6000, 90, 90)
    (merge,), _ = watch(world, 1)
    plan = world.carry_out(merge)
    cancelling = world.state.apply(c.CancelPlan(plan.id, "", world.now_ms)).plan
    world.state.apply(c.Advance(plan.id, cancelling.phase, Phase.CANCELLED, world.now_ms))
    assert not world.state.plans

    refused(world)


def test_the_split_of_an_operator_is_not_on_trial():
    """Even if it started instead of the one that the planner proposed."""
    world = busy()
    (proposal,), _ = watch(world)
    world.finish(world.state.apply(c.StartPlan(proposal.shape, "asked", world.now_ms, by_hand=True)).plan)

    refused(world, 2 * TRIAL_MS // 1000)


def test_the_merge_of_an_operator_is_not_undone_at_once():
    world = busy(shards=2)
    shape = AdminPlanner(world.state, world.loads, world.now_ms).merge(2, 3)
    world.finish(world.state.apply(c.StartPlan(shape, BY_ADMIN, world.now_ms, by_hand=True)).plan)
    world.shards[4] = world.shards[4]._replace(**HOT)
    assert "an operator merged it" in refused(world)

    world.now_ms += MERGED_REST_MS

    assert watch(world)[0]
