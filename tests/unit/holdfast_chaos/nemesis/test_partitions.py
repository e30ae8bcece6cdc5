"""The directions that each kind of partition cuts."""

from __future__ import annotations

import random

import pytest
from holdfast_chaos.nemesis import partitions

pytestmark = pytest.mark.extended

THREE, FIVE = (1, 2, 3), (1, 2, 3, 4, 5)


def hears(nodes: tuple[int, ...], pairs: set[tuple[int, int]]) -> dict[int, set[int]]:
    return {
        node: {other for other in nodes if other != node and (other, node) not in pairs} for node in nodes
    }


def test_an_isolated_node_has_no_connection():
    assert hears(THREE, partitions.isolated(2, THREE)) == {1: {3}, 2: set(), 3: {1}}


@pytest.mark.parametrize("nodes", [THREE, FIVE])
def test_halves_leave_a_majority(nodes):
    """The larger side can continue."""
    heard = hears(nodes, partitions.halves(nodes, random.Random(1)))
    sizes = sorted(len(others) + 1 for others in heard.values())

    assert sizes[-1] > len(nodes) / 2
    assert sizes[0] <= len(nodes) / 2


def test_no_node_of_a_ring_receives_from_all():
    """With three nodes each receives from one, with five from its two neighbours."""
    assert hears(THREE, partitions.ring(THREE)) == {1: {3}, 2: {1}, 3: {2}}
    assert hears(FIVE, partitions.ring(FIVE)) == {1: {2, 5}, 2: {1, 3}, 3: {2, 4}, 4: {3, 5}, 5: {1, 4}}


def test_a_bridge_is_connected_to_all():
    """The other nodes are connected to their side and the bridge."""
    heard = hears(FIVE, partitions.bridge(FIVE, random.Random(1)))

    assert sorted(len(others) for others in heard.values()) == [2, 2, 2, 2, 4]


@pytest.mark.parametrize(("deaf", "heard"), [(True, {1: {2, 3}, 2: set(), 3: {1, 2}}), (False, None)])
def test_a_one_way_partition_cuts_one_direction(deaf, heard):
    """A deaf node can send; a mute one can receive."""
    found = hears(THREE, partitions.one_way(2, THREE, deaf=deaf))

    assert found == (heard or {1: {3}, 2: {1, 3}, 3: {1}})
    assert found[1] | found[3] >= {1, 3}
