"""A node waits for an administrative call until its caller's deadline, however slow the cluster is."""

from __future__ import annotations

import asyncio

import pytest
from holdfast.v1 import backup_pb2
from holdfast.v1.backup_pb2_grpc import BackupStub
from holdfast_node.placement.cluster import PLACEMENT_GROUP
from holdfast_node.rpc.placement.admin import PlacementAdmin

from tests.virtual.scenarios import slow_disks, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


@pytest.fixture
def delayed_calls(monkeypatch):
    """Makes the placement leader take 12 s for two of its methods, and lists the requests it gets."""
    requests = []

    def delayed(act):
        async def slow_act(admin, leading, request):
            requests.append(request)
            await asyncio.sleep(12)
            return await act(admin, leading, request)

        return slow_act

    for name in ("_get_planning", "_set_node"):
        monkeypatch.setattr(PlacementAdmin, name, delayed(getattr(PlacementAdmin, name)))
    return requests


async def follower(cluster):
    return cluster.others(await cluster.leader(PLACEMENT_GROUP))[0].number


@pytest.mark.parametrize(("method", "fields"), [("GetPlanning", {}), ("SetNode", {"node": 1, "weight": 50})])
@with_cluster()
async def test_a_call_is_forwarded_once_and_awaited(delayed_calls, cluster, method, fields):
    await cluster.ask(method, at=await follower(cluster), **fields)

    assert len(delayed_calls) == 1


@with_cluster()
async def test_a_forwarded_read_leaves_a_leader_that_freezes(delayed_calls, cluster):
    leader = cluster.nodes[await cluster.leader(PLACEMENT_GROUP)]
    reading = asyncio.create_task(cluster.ask("GetPlanning", at=await follower(cluster)))
    await until(lambda: delayed_calls, "the leader has the request")
    leader.pause()

    await reading
    assert len(delayed_calls) == 2


@with_cluster()
async def test_a_change_waits_for_slow_disks(cluster):
    at = await cluster.leader(PLACEMENT_GROUP)
    with slow_disks(*cluster.nodes.values(), seconds=2.5):
        assert (await cluster.ask("SetNode", at=at, node=1, weight=50)).node.weight == 50


@with_cluster()
async def test_a_restore_waits_for_slow_disks(cluster):
    backup = BackupStub(cluster.stubs(await follower(cluster)).channel)
    with slow_disks(*cluster.nodes.values(), seconds=2.5):
        await backup.BeginRestore(backup_pb2.BeginRestoreRequest(id=1, namespaces=["default"]), timeout=100)
