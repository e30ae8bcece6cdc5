"""A suspended leader returns no stale data when it resumes, nor while the other nodes are suspended."""

from __future__ import annotations

import asyncio

import grpc
import pytest
from holdfast.v1 import placement_pb2, types_pb2
from holdfast_chaos.cluster.links import between

from tests.integration.direct import ASK_HERE
from tests.virtual.scenarios import paused, with_cluster
from tests.virtual.stubs import error_in, error_of

pytestmark = pytest.mark.slow

PLACEMENT_GROUP = 1
READS = 20
# Errors with which a replica may refuse a linearizable read.
HONEST = {types_pb2.REASON_NOT_LEADER, types_pb2.REASON_NO_QUORUM, types_pb2.REASON_LAGGING}


@pytest.mark.parametrize("is_cut_off", [False, True], ids=["connected", "cut off"])
@with_cluster()
async def test_a_suspended_leader_returns_no_stale_read(cluster, is_cut_off):
    """The reads wait in its sockets. If it is also cut off, no message tells it of its successor first."""
    client = await cluster.client()
    old = cluster.nodes[await cluster.leader()]
    stubs = cluster.stubs(old.number)
    await stubs.put("k", "old")

    async def read():
        """Returns the value, or None if the read was refused."""
        try:
            return (await stubs.get("k", level=types_pb2.LEVEL_LINEARIZABLE)).item.value
        except grpc.RpcError as failure:
            if error_in(failure).reason not in HONEST:
                raise
            return None

    with paused(old):
        if is_cut_off:
            cluster.links.cut(between([old.number], cluster.nodes.keys() - {old.number}))
        await client.put("k", "new")
        reads = asyncio.gather(*(read() for _ in range(READS)))
        await asyncio.sleep(0.1)

    assert set(await reads) <= {b"new", None}
    cluster.links.heal()
    await cluster.all_ready()
    assert await read() == b"new"
    await cluster.verify()


@with_cluster()
async def test_a_placement_leader_without_a_quorum_refuses_queries(cluster):
    """There may be a newer leader with newer data. ListNodes shows the nodes as this node sees them."""
    leader = await cluster.leader(PLACEMENT_GROUP)
    await cluster.ask("GetPlanning", at=leader)

    with paused(*cluster.others(leader)):
        request = placement_pb2.GetPlanningRequest()
        refusal = await error_of(cluster.stubs(leader).placement.GetPlanning(request, metadata=ASK_HERE))
        told = await cluster.ask("ListNodes", at=leader)

    assert refusal.reason in HONEST
    assert [(each.id, each.incarnation) for each in told.nodes] == [(1, 0), (2, 0), (3, 0)]
    await cluster.verify()
