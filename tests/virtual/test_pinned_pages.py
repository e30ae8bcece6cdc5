"""Whoever reads a frozen state keeps its old pages in memory. A node near its limit ends such reads."""

import asyncio
import os

import pytest
from holdfast.errors import Reason
from holdfast.v1 import backup_pb2
from holdfast.v1.backup_pb2_grpc import BackupStub
from holdfast_chaos.cluster.layout import FIRST_GROUP
from holdfast_node.limits import MIB

from tests.virtual.scenarios import with_cluster
from tests.virtual.stubs import error_of

pytestmark = pytest.mark.slow

KEYS = [f"k{number}" for number in range(24)]
with_small_node = with_cluster(1, settings='memory_limit_bytes = "256MiB"')


async def use(cluster, mib):
    """Sets the resident memory that the kernel reports."""
    folder = cluster.home / "machine/proc/self"
    (folder / "status").write_text(f"VmRSS: {mib << 10} kB\n")
    (folder / "statm").write_text(f"99999 {mib * MIB // os.sysconf('SC_PAGESIZE')} 0 0 0 0 0\n")
    await asyncio.sleep(2)


async def stalled_backup(cluster, overwritten):
    await (await cluster.admin_client()).change_namespace("default", eviction="noevict")
    client = await cluster.client()
    await client.put_many(dict.fromkeys(KEYS, bytes(MIB * 3 // 4)))
    call = BackupStub(cluster.stubs(1).channel).ReadShard(backup_pb2.ReadShardRequest(group=FIRST_GROUP))
    await call.read()
    await client.put_many(dict.fromkeys(overwritten, b"new"))
    return call


async def key_count(call):
    return sum([len(response.records.places) async for response in call])


@pytest.mark.parametrize(("used_mib", "overwritten"), [(100, KEYS), (250, KEYS[:1])])
@with_small_node
async def test_a_backup_continues_if_the_node_has_room_or_it_pins_little(cluster, used_mib, overwritten):
    call = await stalled_backup(cluster, overwritten)
    await use(cluster, used_mib)

    assert await key_count(call) == len(KEYS)


@with_small_node
async def test_a_backup_that_pins_much_ends_when_the_node_is_nearly_full(cluster):
    call = await stalled_backup(cluster, KEYS)
    await use(cluster, 250)

    refusal = await error_of(key_count(call))
    assert (refusal.reason, "old values" in refusal.message) == (Reason.BUSY, True)


@pytest.mark.parametrize(("used_mib", "has_digest"), [(100, True), (250, False)])
@with_small_node
async def test_a_digest_that_pins_much_stays_unknown_on_a_nearly_full_node(cluster, used_mib, has_digest):
    """It waits for a later index of another shard, while its own shard is overwritten."""
    await cluster.create("other", replicas=1)
    client = await cluster.client("other")
    await client.put_many(dict.fromkeys(KEYS[:8], bytes(MIB * 3 // 4)))
    await use(cluster, used_mib)
    asked = asyncio.create_task(
        cluster.ask("ListReplicas", digests="DIGESTS_INCLUDED", digest_at={FIRST_GROUP: 10**6})
    )
    await asyncio.sleep(0.1)

    await client.put_many(dict.fromkeys(KEYS[:8], b"new"))

    (other,) = [each for each in (await asked).replicas if each.shard.namespace == "other"]
    assert bool(other.digest) == has_digest
