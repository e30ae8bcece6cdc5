"""Plans on nodes whose disks are nearly full."""

from __future__ import annotations

import pytest
from holdfast_node.limits import MIB
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.commands import StartPlan
from holdfast_node.placement.node_messages import DiskReport, MemoryReport
from holdfast_node.placement.plan import Shape
from holdfast_node.placement.policies import planner
from holdfast_node.placement.policies.reported_loads import Loads, NodeLoad

from tests.placement_world import cluster, refusal

SIZE = 300 * MIB


class Tight:
    """Two large shards on the first three of four nodes."""

    def __init__(self, **disk: int) -> None:
        self.world = world = cluster(4, kept=False)
        world.state.shards[3] = world.state.shards[3]._replace(replicas=(1, 2, 3))
        self.nodes = dict.fromkeys((1, 2, 3, 4), NodeLoad(memory=MemoryReport(disk=DiskReport(**disk))))
        middles = {2: b"\x40", 3: b"\xc0"}
        large = {n: world.shards[n]._replace(bytes=SIZE, middle=middle) for n, middle in middles.items()}
        self.loads = Loads(self.nodes, {**world.loads.shards, **large})
        self.admin = AdminPlanner(world.state, self.loads, world.now_ms)


@pytest.mark.parametrize(("spare_bytes", "splits"), [(0, 1), (2 * SIZE, 2)])
def test_the_planner_starts_only_the_plans_that_fit_together(spare_bytes, splits):
    """Two that each wait for the other's space would never end."""
    tight = Tight(spare_bytes=spare_bytes)

    found = planner.propose(tight.world.state, tight.loads, tight.world.now_ms)

    assert len([each for each in found.proposals if each.shape]) == splits
    assert any("no disk space to split" in line for line in found.idle) == (splits == 1)


def test_an_operator_gets_one_split_at_a_time_and_no_merge():
    """The room for the largest snapshot is enough for one split. A merge would need more."""
    tight = Tight()
    assert "no disk space to merge" in refusal(tight.admin.merge(2, 3)).message
    first = tight.admin.split_middle(2)
    assert isinstance(first, Shape)

    tight.world.state.apply(StartPlan(first, "", tight.world.now_ms))

    assert "node 1 has no disk space to split shard 3" in refusal(tight.admin.split_middle(3)).message


def test_no_plan_takes_the_room_for_snapshots_while_it_could_not_end():
    """A node is down, or other files have filled most disks."""
    down, out = Tight(), Tight(spare_bytes=2 * SIZE, is_out=True)
    down.nodes[3] = down.nodes[3]._replace(down_ms=5000)

    for tight in (down, out):
        assert "no disk space" in refusal(tight.admin.split_middle(2)).message


def test_a_replica_moves_only_to_a_disk_with_room_for_two_snapshots():
    """Also away from nodes that have no space to spare."""
    assert "too little disk space" in refusal(Tight(keys_bytes_max=SIZE).admin.move_one(2, 1, 4)).message
    assert isinstance(Tight(keys_bytes_max=2 * SIZE).admin.move_one(2, 1, 4), Shape)
