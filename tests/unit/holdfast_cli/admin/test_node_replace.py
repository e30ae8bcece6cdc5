"""holdfast_cli.admin.node_replace: a replacement is done when any one host may be lost again."""

from __future__ import annotations

import pytest
from holdfast._admin import polling
from holdfast.v1 import cache_pb2, types_pb2
from holdfast.v1 import placement_pb2 as pb

from tests.unit.holdfast_cli.console import Console, serving, shard
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin

ADDRESSES = {1: "a:1", 2: "a:2", 3: "b:1", 4: "c:1", 5: "c:1"}
FORMER, CROWDED, SPREAD = (1, 3, 4), (1, 2, 3), (1, 3, 5)


def group(nodes):
    entry = shard()
    del entry.replicas[:]
    entry.replicas.extend(types_pb2.Replica(node=node, address=ADDRESSES[node]) for node in nodes)
    return entry


class Replacing(ScriptedAdmin):
    """Node 5 has replaced node 4. maps: at each poll, the nodes of a shard and of the placement group."""

    def __init__(self, *maps, paused=()):
        nodes = [
            pb.Node(id=node, address=address, state="STATE_UP", incarnation=1, weight=100, replaced=node == 4)
            for node, address in ADDRESSES.items()
        ]
        planning = pb.GetPlanningResponse(planning={"paused": paused})
        super().__init__(nodes=nodes, RemoveNode=pb.RemoveNodeResponse(), GetPlanning=planning)
        self.maps = list(maps)

    def GetMap(self, request, context):  # noqa: N802 gRPC's names
        data, placement = map(group, self.maps.pop(0))
        return pb.GetMapResponse(map=cache_pb2.ShardMap(epoch=1, shards=[data]), placement=placement)


def replace(service, monkeypatch):
    monkeypatch.setattr(polling, "POLL_S", 0.001)
    with serving(service) as address:
        return Console().run("node", "replace", "c", "--endpoints", address)


@pytest.mark.parametrize("first", [(CROWDED, SPREAD), (SPREAD, CROWDED), (FORMER, SPREAD)])
def test_it_waits_until_the_replicas_are_on_distinct_hosts_again(first, monkeypatch):
    """They go to another host if the new node is not up in time. And the map may be out of date."""
    service = Replacing(first, (SPREAD, SPREAD))

    assert (replace(service, monkeypatch).exit_code, service.maps) == (0, [])


def test_it_does_not_wait_for_a_planner_that_is_paused(monkeypatch):
    """Nor does it report success."""
    result = replace(Replacing((CROWDED, SPREAD), paused=["POLICY_BALANCE"]), monkeypatch)

    assert (result.exit_code, "holdfast plan resume balance" in result.stderr) == (3, True)


def test_it_says_how_to_remove_a_host_that_has_no_successor(monkeypatch):
    """It goes on waiting, because the host may be starting. Here it does."""
    service = Replacing((SPREAD, SPREAD))
    returned = list(service._nodes)
    lists = [[*returned[:3], pb.Node(id=4, address="c:1", incarnation=1)]] * 2 + [returned]
    service.ListNodes = lambda *_: pb.ListNodesResponse(nodes=lists.pop(0))

    result = replace(service, monkeypatch)

    assert (result.exit_code, result.stderr.count("`holdfast node remove c`")) == (0, 1)


def test_it_prints_once_what_holds_up_the_planner(monkeypatch):
    service = Replacing((CROWDED, SPREAD), (CROWDED, SPREAD), (SPREAD, SPREAD))
    service._nodes[0].obstacles.add(text="node 5 is cordoned", is_lasting=True)

    assert replace(service, monkeypatch).stderr.count("node 5 is cordoned") == 1
