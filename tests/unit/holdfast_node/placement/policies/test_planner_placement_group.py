"""The placement group has five replicas where there are nodes for them, and three otherwise."""

from __future__ import annotations

from collections import Counter

import pytest
from holdfast_node.placement import commands as c
from holdfast_node.placement.policies.reported_loads import NodeLoad

from tests.placement_world import cluster


def settled(nodes, zones=0):
    world = cluster(nodes, zones=zones)
    world.run()
    return world


@pytest.mark.parametrize(("nodes", "replicas"), [(3, 3), (4, 3), (5, 5), (9, 5)])
def test_it_grows_with_the_cluster(nodes, replicas):
    """A fourth replica would survive no more failures than three."""
    assert len(settled(nodes).state.placement.replicas) == replicas


def test_it_survives_the_loss_of_any_zone():
    """Also if its first three nodes were in one."""
    world = cluster(9)
    for node in range(1, 10):
        world.state.apply(c.SetNode(node, zone=f"z{(node - 1) // 3}"))
    world.run()

    zones = Counter(world.state.nodes[node].zone for node in world.state.placement.replicas)
    assert sorted(zones.values()) == [1, 2, 2]


@pytest.mark.parametrize(("nodes", "drained", "left"), [(5, 1, 3), (5, 2, 3), (6, 1, 5), (6, 2, 3)])
def test_drains_end_also_when_fewer_than_five_nodes_remain(nodes, drained, left):
    """Also several at once."""
    world = settled(nodes)
    leaving = world.state.placement.replicas[:drained]
    for node in leaving:
        world.state.apply(c.SetNode(node, draining=True))
    world.run()

    assert len(world.state.placement.replicas) == left
    assert set(leaving).isdisjoint(world.state.placement.replicas)


@pytest.mark.parametrize("down_ms", [None, 59_000])
def test_it_does_not_shrink_for_nodes_that_only_seem_lost(down_ms):
    """A new leader has no reports yet, and a restart takes a while."""
    world = settled(5)
    before = world.state.placement
    world.nodes[4] = world.nodes[5] = NodeLoad(down_ms=down_ms)
    world.run()

    assert world.state.placement == before


def test_it_leaves_lost_nodes_and_grows_again_when_they_return():
    """Three replicas that are up survive a further failure; three of five would not."""
    world = settled(5)
    world.nodes[1] = world.nodes[2] = NodeLoad(down_ms=61_000)
    world.run()
    assert sorted(world.state.placement.replicas) == [3, 4, 5]

    world.nodes[1] = world.nodes[2] = NodeLoad()
    world.run()
    assert len(world.state.placement.replicas) == 5


def test_it_does_not_grow_while_one_of_its_nodes_is_down():
    """The plan could not end."""
    world = cluster(5)
    world.nodes[3] = NodeLoad(down_ms=5000)
    world.run()

    assert world.state.placement.replicas == (1, 2, 3)
