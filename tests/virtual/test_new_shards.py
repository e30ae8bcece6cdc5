"""A new shard has all its replicas from the start, even if a node is cordoned or absent."""

from __future__ import annotations

import asyncio
from collections import Counter

import grpc
import holdfast
import pytest
from holdfast.v1 import backup_pb2
from holdfast.v1.backup_pb2_grpc import BackupStub
from holdfast_node.placement.cluster import PLACEMENT_GROUP

from tests.virtual.scenarios import nodes_of, with_cluster

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


async def placed(cluster, namespace):
    """Returns the nodes of each shard, as the placement leader knows them."""
    answer = await cluster.ask("GetMap", at=await cluster.leader(PLACEMENT_GROUP), namespace=namespace)
    return [sorted(nodes_of(shard)) for shard in answer.map.shards]


@with_cluster()
async def test_created_restored_and_internal_namespaces_use_a_cordoned_node(cluster):
    await cluster.ask("SetNode", node=3, cordon_ms=HOUR_MS)
    await cluster.create("split", cuts=[b"m"])
    await cluster.create("holdfast.jobs")
    backup = BackupStub(cluster.stubs(1).channel)
    await backup.BeginRestore(backup_pb2.BeginRestoreRequest(id=1, namespaces=["restored"]))
    await backup.StageNamespace(backup_pb2.StageNamespaceRequest(id=1, namespace={"name": "restored"}))

    assert await placed(cluster, "split") == [[1, 2, 3]] * 2
    assert await placed(cluster, "holdfast.jobs") == await placed(cluster, "restored") == [[1, 2, 3]]


@pytest.mark.parametrize("down_s", [0, 3])
@with_cluster()
async def test_a_node_that_missed_a_creation_gets_its_replica_when_it_returns(cluster, down_s):
    """The absent node has led the placement group, so the creation meets a leader that is new."""
    await cluster.lead(3, PLACEMENT_GROUP)
    cluster.nodes[3].kill()
    await cluster.leader(PLACEMENT_GROUP)
    await asyncio.sleep(down_s)
    await cluster.create("new", eviction="EVICTION_NOEVICT")
    assert await placed(cluster, "new") == [[1, 2, 3]]
    client = await cluster.client("new")
    await client.put("k", "v")

    await cluster.start()
    await cluster.verify()
    cluster.nodes[1].kill()
    assert (await client.get("k", level=holdfast.Level.LINEARIZABLE)).value == b"v"


@with_cluster()
async def test_a_creation_that_needs_a_draining_node_is_refused_with_the_reason(cluster):
    await cluster.ask("SetNode", node=3, draining=True)
    admin = await cluster.admin_client()

    with pytest.raises(holdfast.RefusedError, match=r"needs 3 replicas.*Node 3 is being drained"):
        await admin.create_namespace("new")
    await admin.create_namespace("default", exist_ok=True)
    await admin.create_namespace("new", replicas=1)


@with_cluster()
async def test_health_reports_a_single_replica_while_a_node_is_cordoned(cluster):
    await cluster.create("single", replicas=1)
    await cluster.ask("SetNode", node=3, cordon_ms=HOUR_MS)
    await cluster.ask("SetNamespace", name="single", replicas=3)

    await cluster.finds("only 1 of 3 replicas", kind="replicas-pending")


@with_cluster()
async def test_restored_shards_are_spread_by_their_size(cluster):
    backup, sizes = BackupStub(cluster.stubs(1).channel), [size << 20 for size in (60, 10, 10, 60, 50, 10)]
    request = backup_pb2.StageNamespaceRequest(
        id=1, namespace={"name": "restored", "replicas": 1}, cuts=[b"b", b"c", b"d", b"e", b"f"]
    )
    await backup.BeginRestore(backup_pb2.BeginRestoreRequest(id=1, namespaces=["restored"]))
    request.shard_bytes[:] = sizes[1:]
    with pytest.raises(grpc.RpcError, match="needs 6 sizes or none, but has 5"):
        await backup.StageNamespace(request)

    request.shard_bytes[:] = sizes
    await backup.StageNamespace(request)

    held = Counter()
    for (node,), size in zip(await placed(cluster, "restored"), sizes, strict=True):
        held[node] += size >> 20
    assert sorted(held.values()) == [60, 70, 70]
