"""Splits of large shards, and merges of small ones."""

from __future__ import annotations

import pytest
from holdfast_node.cache.policy import Eviction
from holdfast_node.cache.results import QueueStats
from holdfast_node.namespace_limits import Limits
from holdfast_node.placement import commands as c
from holdfast_node.placement.cluster import PlannerRule, Planning
from holdfast_node.placement.plan import Kind
from holdfast_node.placement.policies.reported_loads import NodeLoad
from holdfast_node.placement.policies.split_and_merge import MERGE_REST_MS

from tests.placement_world import cluster

LARGE = 300 << 20


def planned(world, policy):
    found = world.propose()
    proposals = [proposal for proposal in found.proposals if proposal.policy is policy]
    return proposals, [line for line in found.idle if line.startswith(policy.name.lower() + ":")]


def test_a_large_shard_is_split_in_the_middle():
    """Above split_bytes, where its bytes halve. Another node leads the right part."""
    world = cluster(3, shards=1)
    world.shards[2] = world.shards[2]._replace(bytes=LARGE, middle=b"k")
    (proposal,), _ = planned(world, PlannerRule.SPLIT_BY_SIZE)

    assert (proposal.shape.kind, proposal.shape.targets[0].end) == (Kind.SPLIT, b"k")
    assert [part.replicas[0] for part in proposal.shape.targets] == [1, 2]
    assert proposal.why == "it has 300.0 MiB, more than 256.0 MiB"


def test_a_shard_at_the_limit_is_not_split():
    world = cluster(3, shards=1)
    world.shards[2] = world.shards[2]._replace(bytes=256 << 20, middle=b"k")

    assert planned(world, PlannerRule.SPLIT_BY_SIZE)[0] == []


def test_a_shard_without_eviction_is_split_before_it_is_full():
    """At three quarters of its budget, before it refuses writes."""
    world = cluster(3, shards=1)
    world.shards[2] = world.shards[2]._replace(bytes=200 << 20, middle=b"k")
    assert planned(world, PlannerRule.SPLIT_BY_SIZE)[0] == []

    namespace = world.state.namespaces["default"]
    world.state.namespaces["default"] = namespace._replace(eviction=Eviction.NOEVICT)

    assert [proposal.shape.kind for proposal in planned(world, PlannerRule.SPLIT_BY_SIZE)[0]] == [Kind.SPLIT]


def test_under_a_limit_on_bytes_the_budget_causes_no_split():
    """The limit takes its place, and a split adds no room."""
    world = cluster(3, shards=1)
    world.shards[2] = world.shards[2]._replace(bytes=200 << 20, middle=b"k")
    namespace = world.state.namespaces["default"]
    world.state.namespaces["default"] = namespace._replace(eviction=Eviction.NOEVICT, limits=Limits(1 << 30))

    assert planned(world, PlannerRule.SPLIT_BY_SIZE)[0] == []


def test_a_large_shard_of_one_unit_is_reported():
    """It cannot be split, also if the proposed key is inside the unit."""
    world = cluster(3, shards=1)
    namespace = world.state.namespaces["default"]
    world.state.namespaces["default"] = namespace._replace(unit_parts=1)
    for middle in (b"", b"/x"):
        world.shards[2] = world.shards[2]._replace(bytes=LARGE, middle=middle)
        proposals, idle = planned(world, PlannerRule.SPLIT_BY_SIZE)
        assert len(proposals) + len(idle) == 1
    world.shards[2] = world.shards[2]._replace(middle=b"dev/7/x")
    (proposal,), _ = planned(world, PlannerRule.SPLIT_BY_SIZE)

    assert proposal.shape.targets[1].start == b"dev/", "aligned to the unit"


def test_the_largest_shards_are_split_first():
    """When the number of plans is limited."""
    world = cluster(3, shards=8)
    for i, group in enumerate(sorted(world.shards)):
        row = world.state.shards[group]
        world.shards[group] = world.shards[group]._replace(bytes=LARGE + i, middle=row.start + b"\1")
    proposals, idle = planned(world, PlannerRule.SPLIT_BY_SIZE)

    assert [proposal.shape.sources for proposal in proposals] == [(9,), (8,), (7,), (6,)]
    assert idle == ["split_by_size: 4 plans are open or proposed, which is the limit"]


def test_a_shard_without_a_leader_is_not_split():
    """No node could propose the Seal."""
    world = cluster(3, shards=1)
    world.shards[2] = world.shards[2]._replace(bytes=LARGE, middle=b"k", leader=0)

    assert planned(world, PlannerRule.SPLIT_BY_SIZE)[0] == []


# ---- merges --------------------------------------------------------------------------------------------


def merges(world):
    return [proposal for proposal in world.propose().proposals if proposal.policy is PlannerRule.MERGE]


def test_small_unused_neighbours_are_merged():
    """If they are on the same nodes."""
    (proposal,) = merges(cluster(3, shards=2, kept=False))

    assert (proposal.shape.kind, proposal.shape.sources) == (Kind.MERGE, (2, 3))


def test_neighbours_on_different_nodes_are_moved_first():
    """The smaller one moves to the nodes of the other."""
    world = cluster(4, shards=2, kept=False)
    world.shards[2] = world.shards[2]._replace(bytes=1 << 20)
    (proposal,) = merges(world)
    assert (proposal.shape.kind, proposal.shape.sources) == (Kind.MOVE, (3,))
    assert set(proposal.shape.targets[0].replicas) == {1, 2, 3}
    world.run()

    assert len(world.state.shards) == 1


@pytest.mark.parametrize(
    "figures",
    [
        {"bytes": 16 << 20},
        {"ops_per_s": 26},
        {"leader": 0},
        {"has_quorum": False},
        {"queues": (QueueStats(1, bytes=16 << 20),)},
        {"queues": (QueueStats(1, fullness=0.2),)},
    ],
)
def test_large_busy_and_leaderless_neighbours_are_not_merged(figures):
    """At merge_bytes together with their queues, in use, or without a majority."""
    world = cluster(3, shards=2, kept=False)
    world.shards = {group: load._replace(**figures) for group, load in world.shards.items()}

    assert merges(world) == []


def test_nothing_is_merged_within_ten_minutes_of_a_split():
    """A moved shard keeps the time of its split."""
    world = cluster(3, shards=2, kept=False)
    world.state.shards[3] = world.state.shards[3]._replace(split_ms=world.now_ms - MERGE_REST_MS + 1)
    assert merges(world) == []
    world.now_ms += 1

    assert len(merges(world)) == 1


def test_a_requested_cut_is_kept():
    """Cuts from the configuration or from an operator are not merged."""
    world = cluster(3, shards=2)

    assert merges(world) == []
    assert (
        "merge: shards 2 and 3 are small; an operator requested the cut between them" in world.propose().idle
    )


def test_a_merge_waits_for_nodes_that_are_down():
    """It needs every replica."""
    world = cluster(3, shards=2, kept=False)
    world.nodes[3] = NodeLoad(down_ms=10)

    assert merges(world) == []


def test_a_round_merges_a_shard_once():
    """Of three small neighbours, the third one waits for the next round."""
    world = cluster(3, shards=3, kept=False)
    assert [proposal.shape.sources for proposal in merges(world)] == [(2, 3)]
    world.run()

    assert len(world.state.shards) == 1


def test_merge_bytes_must_be_well_below_split_bytes():
    """So that merges and splits do not undo each other."""
    limits = Planning(frozenset(), 0, 200 << 20, 0, 0, 0, 0, 0, 0)

    assert cluster(3).state.apply(c.SetPlanning(limits=limits)).field == "limits.merge_bytes"
