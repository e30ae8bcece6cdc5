"""The placement controller: which nodes receive the shard map, and what comes with it."""

from __future__ import annotations

from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.placement import node_messages
from holdfast_node.placement.commands import (
    AddNode,
    JoinNode,
)
from holdfast_node.placement.controller import (
    REPEAT_METADATA,
)
from holdfast_node.placement.node_messages import (
    ClusterMetadata,
    ReplicaReport,
)

from tests.unit.holdfast_node.placement.controllers import HERE, World


def metadata_sent(world: World) -> list[tuple[int, int]]:
    """(node, epoch) of the metadata sent since the last call."""
    found = [(node, m.map.epoch) for node, m in world.sent if isinstance(m, ClusterMetadata)]
    world.sent.clear()
    return found


def test_metadata_goes_to_nodes_with_an_older_map() -> None:
    """Immediately, and again after a pause, until they report the new epoch."""
    world = World()
    epoch = world.replica.state.epoch
    world.report(2, epoch=0)
    assert metadata_sent(world) == [(2, epoch)]
    world.wait(REPEAT_METADATA / 2)
    assert metadata_sent(world) == []
    for node in (1, 3):
        world.report(node, epoch=epoch)
    world.wait(REPEAT_METADATA)
    assert metadata_sent(world) == [(2, epoch)]

    for node in HERE:
        world.report(node, epoch=epoch)
    world.wait(REPEAT_METADATA)
    assert metadata_sent(world) == []
    for node in HERE:
        world.report(node, epoch=epoch)
    world.do(JoinNode("127.0.0.1:7404", 104, program_level=LEVEL_MAX))
    world.wait(0.05)

    assert metadata_sent(world)[:3] == [(node, epoch + 1) for node in HERE]


def test_metadata_goes_to_nodes_without_reports() -> None:
    """They may send their reports to a former location of the placement group."""
    world = World()
    epoch = world.replica.state.epoch
    world.report(1, epoch=epoch)
    world.report(2, epoch=epoch)  # then it restarts with older metadata
    assert metadata_sent(world) == []
    world.clock.now += REPEAT_METADATA

    world.report(1, epoch=epoch)
    world.wait(0.5)
    assert metadata_sent(world) == [(2, epoch), (3, epoch)]
    world.report(1, epoch=epoch)
    world.wait(REPEAT_METADATA)

    assert metadata_sent(world) == [(2, epoch), (3, epoch)]


def test_metadata_contains_members_namespaces_and_the_placement_group() -> None:
    """Nodes that have not joined yet are left out."""
    world = World()
    world.do(AddNode("127.0.0.1:7409", "", (), 0))
    world.report(1, ReplicaReport(2, leads=True))

    metadata = world.controller.metadata()

    assert [node.id for node in metadata.nodes] == [1, 2, 3]
    assert metadata.placement == HERE
    assert [space.name for space in metadata.namespaces] == ["default"]
    assert metadata.map.shards[0].leader == 1
    assert node_messages.decode(node_messages.encode(metadata))
