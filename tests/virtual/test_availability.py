"""What a node says that clients can still do is what they can do: each test also tries it."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import holdfast
import pytest
from holdfast import Level
from holdfast.errors import OutOfSpaceError
from holdfast.v1 import access_pb2, backup_pb2, cache_pb2, cluster_pb2, placement_pb2
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast.v1.backup_pb2_grpc import BackupStub
from holdfast_chaos.cluster.links import CLIENTS, between
from holdfast_node import limits
from holdfast_node.process import shard_bounds
from holdfast_node.quotas import memory

from tests.virtual.mirrors import pair_in
from tests.virtual.scenarios import NOTED_S, nodes_of, paused, with_cluster
from tests.virtual.stubs import error_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow

SETTLED_S = 8
"""By then elections have ended, and no node shares an earlier status any more."""
OLD_READS = {"ANY", "SESSION"}
EVERYTHING = OLD_READS | {"write", "LINEARIZABLE", "BOUNDED"}
NO_QUORUM = (
    "unavailable: writes fail, and so do reads at the levels LINEARIZABLE (the default) and BOUNDED. Reads at"
    " ANY work, and at SESSION unless the client has seen newer data."
)
ONLY_ANY = "Clients can rely only on reads at the level ANY."
NO_PLACEMENT = "Changes to namespaces, nodes, shards and permissions fail"
OWN_VIEW = "This is the view of node 1: if the nodes that it cannot reach are running, they may still serve"


async def writer_of(cluster, namespace="default"):
    """A client that has written the key, which all replicas have by now."""
    client = await cluster.client(namespace, timeout_s=4)
    await client.put("key", "value")
    await asyncio.sleep(NOTED_S)
    return client


async def working(client) -> set[str]:
    """Tries a read at each level and a write, and returns the names of those that succeed."""
    calls = {
        "LINEARIZABLE": client.get("key"),
        "SESSION": client.get("key", level=Level.SESSION),
        "BOUNDED": client.get("key", bound_ms=3_600_000),
        "ANY": client.get("key", level=Level.ANY),
        "write": client.put("new", bytes(100_000)),
    }
    succeeded = set()
    for name, call in calls.items():
        try:
            result = await call
        except holdfast.HoldfastError:
            continue
        assert name == "write" or result.value == b"value"
        succeeded.add(name)
    return succeeded


async def status_of(cluster, node=1, metadata=(), after_s=SETTLED_S):
    await asyncio.sleep(after_s)
    return await cluster.stubs(node).cluster.GetStatus(cluster_pb2.GetStatusRequest(), metadata=metadata)


def details_of(availability) -> str:
    return " ".join(availability.details)


async def changes_fail(cluster, node=1) -> bool:
    request = placement_pb2.CreateNamespaceRequest(namespace={"name": "another", "replicas": 1})
    return bool(await error_of(cluster.stubs(node).placement.CreateNamespace(request, timeout=5)))


@with_cluster(splits=["m"], within_s=200)
async def test_nodes_die_one_after_the_other(cluster):
    """First the leader freezes for a while. The last node is restarted in the end."""
    await cluster.lead(2)
    client = await writer_of(cluster)
    hasty = await cluster.client(timeout_s=0.05)
    assert await working(hasty) == EVERYTHING
    with paused(cluster.nodes[2]):
        status, tried = await asyncio.gather(status_of(cluster, after_s=0), working(hasty))
    assert status.availability.summary == ONLY_ANY
    assert "held up by a silent leader" in details_of(status.availability)
    assert ("ANY" in tried, tried & {"write", "LINEARIZABLE"}) == (True, set())
    assert not (await status_of(cluster)).HasField("availability")

    cluster.nodes[3].kill()
    status = await status_of(cluster)
    assert status.availability == cluster_pb2.Availability(
        summary="Clients can read and write as usual, although 2 of 2 shards have a replica on a node that"
        " does not answer."
    )
    assert "plan explain" in str(status.findings)
    assert await working(client) == EVERYTHING
    await asyncio.sleep(NOTED_S)

    cluster.nodes[2].kill()
    status = await status_of(cluster)
    said = status.availability
    assert (said.summary, said.calls_fail) == (
        "Through node 1, clients can only read possibly old data at the level ANY or SESSION.",
        True,
    )
    assert details_of(said).startswith(f"2 of 2 shards (in default) are {NO_QUORUM} {NO_PLACEMENT}")
    assert "plan explain" not in str(status.findings)
    assert await working(client) == OLD_READS
    assert await changes_fail(cluster)

    cluster.nodes[1].kill()
    cluster.nodes[1].start()
    said = (await status_of(cluster)).availability
    assert NO_QUORUM in details_of(said)
    assert await working(client) == OLD_READS


@with_cluster(within_s=200)
async def test_only_some_shards_lose_their_quorum_or_all_replicas(cluster):
    for name, nodes in (("pair", [2, 3]), ("lone", [3])):
        await cluster.create(name, replicas=len(nodes))
        (shard,) = await cluster.shards(name)
        if set(nodes_of(shard)) != set(nodes):
            await cluster.carry_out("MoveShard", group=shard.group, nodes=nodes)
    clients = {name: await writer_of(cluster, name) for name in ("default", "pair", "lone")}

    cluster.nodes[3].kill()

    said = (await status_of(cluster)).availability
    assert said.summary == (
        "Clients can read and write as usual in 1 of 3 shards, and only read possibly old data at the level"
        " ANY or SESSION in 1 of 3 shards, and neither read nor write in 1 of 3 shards."
    )
    assert f"1 of 3 shards (in pair) is {NO_QUORUM}" in details_of(said)
    assert "1 of 3 shards (in lone) is unavailable, without a replica that can be read" in details_of(said)
    assert NO_PLACEMENT not in details_of(said)
    tried = {name: await working(client) for name, client in clients.items()}
    assert tried == {"default": EVERYTHING, "pair": OLD_READS, "lone": set()}


@with_cluster()
async def test_only_the_placement_group_loses_its_quorum(cluster):
    await cluster.ask("SetNamespace", name="default", replicas=1)
    (shard,) = await cluster.shards()
    await cluster.carry_out("MoveShard", group=shard.group, nodes=[1])
    client = await writer_of(cluster)

    for node in cluster.others(1):
        node.kill()

    said = (await status_of(cluster)).availability
    assert (said.summary, said.calls_fail) == ("Clients can read and write as usual.", False)
    assert details_of(said).startswith(NO_PLACEMENT)
    assert await working(client) == EVERYTHING
    assert await changes_fail(cluster)


@with_cluster(within_s=200)
async def test_each_side_of_a_partition_speaks_only_for_itself(cluster):
    """Clients reach one side at a time. One that has written on the other side has seen newer data."""
    await cluster.lead(1)
    inside, outside = await writer_of(cluster), await writer_of(cluster)
    cluster.links.cut(between([1], [2, 3]) | between([CLIENTS], [2, 3]))

    said = (await status_of(cluster)).availability
    assert (
        said.summary == "Through node 1, clients can only read possibly old data at the level ANY or SESSION."
    )
    assert NO_QUORUM in details_of(said)
    assert OWN_VIEW in details_of(said)
    assert await working(inside) == OLD_READS

    cluster.links.restore(between([CLIENTS], [2, 3]))
    said = (await status_of(cluster, 2)).availability
    assert said.summary.startswith("Clients can read and write as usual, although")
    assert await working(outside) == EVERYTHING

    cluster.links.cut(between([CLIENTS], [2, 3]))
    assert await working(outside) == OLD_READS - {"SESSION"}


@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster(within_s=200)
async def test_a_namespace_is_closed_by_a_restore_and_while_permissions_cannot_be_confirmed(cluster):
    client, backup = await writer_of(cluster), BackupStub(cluster.stubs(1).channel)
    await backup.BeginRestore(backup_pb2.BeginRestoreRequest(id=1, namespaces=["default"]))
    said = (await status_of(cluster, after_s=NOTED_S)).availability
    assert (said.summary, await working(client)) == ("Clients can neither read nor write.", set())
    assert "(in default) is closed by a restore" in details_of(said)
    await backup.EndRestore(backup_pb2.EndRestoreRequest(id=1, abort=True))
    assert not (await status_of(cluster, after_s=NOTED_S)).HasField("availability")
    assert await working(client) == EVERYTHING

    access = AccessStub(cluster.stubs(1).channel)
    setting = {"name": "default", "refuse_after_ms": 5000}
    await access.SetNamespaceAccess(access_pb2.SetNamespaceAccessRequest(namespace=setting))
    secret = (await access.EnableAccess(access_pb2.EnableAccessRequest())).secret
    metadata = [("authorization", f"Bearer {secret}")]
    cache, read = (
        cluster.stubs(1).cache,
        cache_pb2.GetRequest(key={"key": b"key"}, get={"level": "LEVEL_ANY"}),
    )
    await cache.Get(read, metadata=metadata)
    for node in cluster.others(1):
        node.kill()

    said = (await status_of(cluster, metadata=metadata)).availability
    assert said.summary == "Through node 1, clients can neither read nor write."
    assert "closed by a restore, or until permissions can be confirmed" in details_of(said)
    refusal = await error_of(cache.Get(read, metadata=metadata, timeout=5))
    assert "cannot confirm the permissions" in refusal.message


@pytest.mark.extended
@with_cluster(within_s=200)
async def test_disks_are_full(cluster):
    client = await writer_of(cluster)
    for node in cluster.nodes.values():
        node.disk.space = node.disk.used()

    async def is_full() -> bool:
        return "write" not in await working(client)

    await until(is_full, "the space that the nodes have reserved is used up")

    said = (await status_of(cluster)).availability
    assert (said.summary, said.calls_fail) == ("Clients can read but not always write.", True)
    assert await working(client) == EVERYTHING - {"write"}


@pytest.mark.extended
@with_cluster(1, within_s=200)
async def test_memory_is_full(cluster, monkeypatch):
    """A namespace that may evict any key still takes writes."""
    monkeypatch.setattr(memory, "capacity", lambda _: limits.MIB)
    monkeypatch.setattr(shard_bounds, "SMALL_SHARDS_SHARE", 0)
    await cluster.create("cache", replicas=1, eviction="EVICTION_CLOCK")
    client, cache = await writer_of(cluster), await writer_of(cluster, "cache")
    with suppress(OutOfSpaceError):
        for number in range(100):
            await client.put(f"ballast-{number}", bytes(50_000))
            await asyncio.sleep(0.5)

    said = (await status_of(cluster)).availability
    assert said.summary == (
        "Clients can read and write as usual in 1 of 2 shards, and read but not always write in 1 of 2"
        " shards."
    )
    assert "1 of 2 shards (in default) is on a node whose disk or memory is full" in details_of(said)
    assert (await working(client), await working(cache)) == (EVERYTHING - {"write"}, EVERYTHING)


@pytest.mark.extended
@with_cluster(within_s=200)
async def test_most_disks_hang(cluster):
    client = await writer_of(cluster)
    for node in cluster.nodes.values():
        node.loop.job_seconds = 100, 100
    assert "write" not in await working(client)
    await cluster.finds("", kind="disk-fault")

    said = (await status_of(cluster)).availability
    assert said.summary == ONLY_ANY
    assert "ANY" in await working(client)


@pytest.mark.extended
@with_cluster(within_s=200)
async def test_a_source_is_fenced_and_then_loses_its_quorum(cluster):
    pair = await pair_in(cluster, eviction="noevict")
    await pair.follow()
    client = await writer_of(cluster, "eu")
    await pair.call("SetSuccessor", namespace="eu", peer="us", silence_ms=1000)

    said = (await status_of(cluster)).availability
    assert "(in eu) is fenced, because a mirror is silent: only reads at the level ANY work." in details_of(
        said
    )
    assert await working(client) == {"ANY"}

    for node in cluster.others(1):
        node.kill()
    said = (await status_of(cluster)).availability
    assert "(in eu, us) are unavailable and mirrored: only reads at the level ANY are sure" in details_of(
        said
    )
    assert await working(client) == {"ANY"}
