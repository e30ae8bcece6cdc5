"""What the planner does, and leaves undone, when nodes are short of memory."""

from __future__ import annotations

from holdfast_node.cache.policy import Eviction
from holdfast_node.limits import MIB
from holdfast_node.placement.node_messages import MemoryReport
from holdfast_node.placement.plan import Kind
from holdfast_node.placement.policies.reported_loads import NodeLoad

from tests.placement_world import World, cluster


def measure(world: World, room_mib: dict[int, int]) -> None:
    """Lets the nodes report their memory. room_mib: for keys, by node."""
    for node, room in room_mib.items():
        held = sum(world.shards[g].bytes for g, row in world.state.shards.items() if node in row.replicas)
        report = MemoryReport(2 * room * MIB, held, held, room * MIB, held)
        world.nodes[node] = NodeLoad(memory=report)


def filled(nodes: int, shards: int, mib: int) -> World:
    world = cluster(nodes, shards=shards)
    for group, load in world.shards.items():
        world.shards[group] = load._replace(bytes=mib * MIB, keys=1, middle=b"k")
    return world


def moves_until_rest(world: World, room_mib: dict[int, int]) -> int:
    moves = 0
    for _ in range(20):
        measure(world, room_mib)
        for proposal in world.propose().proposals:
            if plan := world.carry_out(proposal):
                world.finish(plan)
                moves += not plan.namespace.startswith("_") and plan.kind is Kind.MOVE
    return moves


def test_a_small_node_gives_replicas_away_and_balance_does_not_bring_them_back():
    """It holds 6 of 8 shards, and has room for 4 before it is nearly full."""
    world = filled(4, 8, 50)

    assert moves_until_rest(world, {1: 250, 2: 1000, 3: 1000, 4: 1000}) == 2
    assert sum(1 in row.replicas for row in world.state.shards.values()) == 4


def test_nothing_moves_between_nodes_that_are_all_nearly_full():
    """The planner says why."""
    world = filled(4, 8, 50)

    assert moves_until_rest(world, dict.fromkeys(range(1, 5), 320)) == 0
    assert any("no other node has room" in line for line in world.propose().idle)


def test_the_replica_of_a_lost_node_goes_only_where_it_fits():
    """A copy that kills its node would cost a second replica."""
    world = filled(4, 1, 50)
    (row,) = world.state.shards.values()
    (spare,) = set(range(1, 5)) - set(row.replicas)
    world.nodes[row.replicas[-1]] = NodeLoad(down_ms=3_600_000)

    for room, expected in ((50, False), (100, True)):
        measure(world, {spare: room})
        sources = [each.shape.sources for each in world.propose().proposals if each.shape]
        assert ((row.group,) in sources) == expected


def test_shards_are_split_by_the_memory_of_their_nodes_while_there_is_room():
    """At an eighth of the limit, far below their budget. On a full node a split could double too much."""
    world = filled(3, 1, 150)
    world.state.namespaces["default"] = world.state.namespaces["default"]._replace(eviction=Eviction.NOEVICT)

    for room, expected in ((500, [Kind.SPLIT]), (160, [])):
        measure(world, dict.fromkeys((1, 2, 3), room))
        assert [each.shape.kind for each in world.propose().proposals if each.shape] == expected
