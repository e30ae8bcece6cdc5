"""`holdfast node drain` prints each reason for which the real planner can hold a drain up."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from holdfast._admin import polling
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.placement import commands as c
from holdfast_node.placement import plan_steps
from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.placement.node_messages import DiskReport, MemoryReport
from holdfast_node.placement.policies.reported_loads import NodeLoad
from holdfast_node.rpc.placement.admin import node_message
from holdfast_node.rpc.placement.leader import Leading

from tests.placement_world import move, on_hosts
from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin

GIB = 1 << 30
DOWN = NodeLoad(down_ms=5000)


def drained_world(hosts="abcd", *more_shards):
    """Node 4 is drained. It has shard 2 together with nodes 1 and 2, so node 3 should take its replica."""
    world = on_hosts(hosts, (1, 2, 4), *more_shards)
    world.shards = {group: load._replace(bytes=100 << 20) for group, load in world.shards.items()}
    world.state.apply(c.SetNode(4, draining=True))
    return world


def output_of_drain(world):
    """Runs the command. It sees the world once, and then finds the drain cancelled."""
    progress = {
        plan.id: plan_steps.advance(plan, plan_steps.ReportedStatus()).progress
        for plan in world.state.plans.values()
    }
    controller = SimpleNamespace(last_round=world.propose(), progress=progress, last_reports={})
    leading = Leading(controller, world.state, world.loads, world.now_ms, None)
    looks = [node_message(leading, 4), pb.Node(id=4, incarnation=1, replicas=1)]
    service = ScriptedAdmin(SetNode=pb.SetNodeResponse(node={"id": 4}), ListPlans=pb.ListPlansResponse())
    service.ListNodes = lambda *_: pb.ListNodesResponse(nodes=[looks.pop(0)])
    with serving(service) as address:
        return Console().run("node", "drain", "4", "--wait", "--endpoints", address).stderr


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(polling, "POLL_S", 0.001)


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (c.SetNode(3, cordoned_until_ms=1 << 50), "node 3 is cordoned: to end that, run `holdfast node unc"),
        (c.SetNode(3, draining=True), "node 3 is being drained"),
        (c.SetNode(3, weight=0), "node 3 has weight 0"),
        (c.SetPlanning(pause=(PlannerRule.DRAIN,)), "paused: run `holdfast plan resume drain`"),
    ],
)
def test_a_setting_that_holds_up_a_drain_is_named(command, reason):
    world = drained_world()
    world.state.apply(command)
    output = output_of_drain(world)

    assert reason in output
    assert "--replicas" not in output


@pytest.mark.parametrize(
    ("loads", "reason"),
    [
        ({3: DOWN}, "node 3 is down: start it"),
        ({3: NodeLoad(down_ms=None)}, "node 3 has sent no report yet"),
        ({3: NodeLoad(disk_full=True)}, "node 3 has a full disk"),
        ({3: NodeLoad(memory=MemoryReport(GIB, keys_bytes_max=1))}, "node 3 has too little memory"),
        ({3: NodeLoad(memory=MemoryReport(disk=DiskReport(GIB)))}, "node 3 has too little disk space"),
        ({1: DOWN, 2: DOWN}, "a move needs a majority, and nodes 1, 2 are down"),
        (
            dict.fromkeys((1, 2), NodeLoad(memory=MemoryReport(disk=DiskReport(GIB, is_out=True)))),
            "node 1 has no disk space to move shard 2",
        ),
    ],
)
def test_a_state_of_nodes_that_holds_up_a_drain_is_named(loads, reason):
    world = drained_world()
    world.nodes |= loads

    assert reason in output_of_drain(world)


def with_too_few_nodes():
    world = on_hosts("abcd", (1, 2, 3, 4), replicas=4)
    world.state.apply(c.SetNode(4, draining=True))
    return world


def with_a_node_that_has_not_joined():
    world = with_too_few_nodes()
    world.state.apply(c.AddNode("e:7405"))
    return world


def with_only_a_crowded_host():
    """Three hosts remain, but the only node without a replica is on a host that has two of five."""
    world = on_hosts("aabdca", (1, 2, 3, 4, 5), replicas=5)
    world.state.apply(c.SetNode(4, draining=True))
    return world


def without_a_leader():
    world = drained_world()
    del world.shards[2]
    return world


def with_a_busy_node():
    world = drained_world("abcde", (1, 2, 5))
    world.state.apply(c.SetNode(5, weight=0))
    world.state.apply(move(world, 3, 1, 2, 3))
    return world


def at_the_plan_limit():
    world = drained_world("abcde", (1, 2, 3))
    world.state.planning = world.state.planning._replace(plans_max=1)
    world.state.apply(move(world, 3, 1, 2, 5))
    return world


def with_all_plans_waiting_for_a_node():
    world = at_the_plan_limit()
    world.nodes[5] = DOWN
    return world


def with_the_last_plan_kept_for_replacements():
    world = with_all_plans_waiting_for_a_node()
    world.state.planning = world.state.planning._replace(plans_max=2)
    world.nodes[2] = DOWN
    return world


def with_a_slow_move():
    world = drained_world()
    world.state.apply(move(world, 2, 1, 2, 3))
    return world


def with_a_move_to_a_node_that_is_down():
    world = with_a_slow_move()
    world.nodes[3] = DOWN
    return world


@pytest.mark.parametrize(
    ("make_world", "reason"),
    [
        (with_too_few_nodes, "too few nodes are left for 4 replicas: add a node, or lower the `--replicas`"),
        (with_a_node_that_has_not_joined, "node 5 has not joined yet"),
        (with_only_a_crowded_host, "one host would get the majority"),
        (without_a_leader, "shard 2: no leader with a majority has reported yet"),
        (with_a_busy_node, "node 3 is busy with other copies"),
        (at_the_plan_limit, "1 plans are open or proposed, which is the limit"),
        (with_all_plans_waiting_for_a_node, "`holdfast plan limits --plans-max 2`"),
        (with_the_last_plan_kept_for_replacements, "would wait for node 2, which is down"),
        (with_a_slow_move, "waiting for plan 1 to move shard 2: shard 2 has no leader"),
        (with_a_move_to_a_node_that_is_down, "node 3 is down: start it, or wait until it is replaced"),
    ],
)
def test_a_state_of_the_cluster_that_holds_up_a_drain_is_named(make_world, reason):
    assert reason in output_of_drain(make_world())


def test_a_cordon_is_not_named_if_ending_it_would_not_help():
    """Node 5 shares its host with node 1."""
    world = drained_world("abcda")
    world.state.apply(c.SetNode(5, cordoned_until_ms=1 << 50))
    world.nodes[3] = DOWN
    output = output_of_drain(world)

    assert ("node 3 is down" in output, "cordoned" in output) == (True, False)


def test_the_plan_limit_does_not_hide_a_cordon():
    world = at_the_plan_limit()
    for node in (3, 5):
        world.state.apply(c.SetNode(node, cordoned_until_ms=1 << 50))

    assert "node 3 is cordoned" in output_of_drain(world)
