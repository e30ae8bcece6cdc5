"""The schema and the mark of a bridge are rules of a namespace, and a write needs only its own shard."""

from __future__ import annotations

import asyncio
import json

import holdfast
import pytest
from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.device_rules import NO_RULES
from holdfast._shared.documents import reserved
from holdfast._shared.documents.store import SCHEMA_KEY
from holdfast.v1 import recovery_pb2
from holdfast.v1.recovery_pb2_grpc import RecoveryStub
from holdfast_node import limits
from holdfast_node.cache.keyspace import tombstones
from holdfast_node.devices.rules import RuleKeeper
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import namespaces

from tests.virtual.devices import SPACE, fleet
from tests.virtual.mirrors import pair_in
from tests.virtual.scenarios import paused, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow

SCHEMA = {"properties": {"level": {"maximum": 100}}}
CUT = b"m"
"""It separates the lamp from the keys of the rules."""


async def two_shards(cluster, **settings):
    await cluster.create(SPACE, cuts=[CUT], eviction="EVICTION_NOEVICT", **settings)
    return await cluster.client(SPACE, timeout_s=20)


async def is_bound(client, device="lamp"):
    """Returns whether the schema refuses a write."""
    try:
        await client.devices.update(device, {"level": 500})
    except holdfast.InvalidError as refusal:
        assert "greater than the maximum of 100" in refusal.message  # noqa: PT017 - both outcomes are normal
        return True
    return False


async def returns_at(client, device="lamp"):
    """Deletes a device, creates it again, and returns the new version minus the old one."""
    last = (await client.devices.update(device, {"level": 1})).version
    assert await client.devices.delete(device)
    return (await client.devices.update(device, {"level": 2})).version - last


async def mark(client):
    """Does what a bridge does, after which the mark must hold in every shard within a second."""
    await client.put(DELETED_PREFIX, b"")
    await asyncio.sleep(1)


async def empty(client):
    for key in [item.key async for item in client.scan()]:
        await client.delete(key)


@with_cluster()
async def test_a_device_is_written_while_the_shard_with_the_keys_of_the_rules_is_down(cluster):
    """The copy of its deleted version follows when that shard is back."""
    client = await two_shards(cluster, replicas=1)
    await client.devices.set_schema(SCHEMA)
    await mark(client)
    own, other = (shard.replicas[0].node for shard in await cluster.shards(SPACE))
    assert own != other

    with paused(cluster.nodes[other]):
        await asyncio.sleep(30)
        assert await client.devices.get_schema() == SCHEMA
        assert await is_bound(client)
        assert await returns_at(client) == 1

    async def is_copied():
        return (await client.get(DELETED_PREFIX + b"lamp")).value == b"1"

    await until(is_copied, "the version has its copy")


@with_cluster()
async def test_the_rules_outlast_emptying_a_split_a_merge_and_a_restart(cluster):
    client = await two_shards(cluster)
    await client.devices.set_schema(SCHEMA)
    await mark(client)
    await client.devices.update("lamp", {"level": 1})
    await client.devices.delete("lamp")

    await empty(client)
    await cluster.carry_out("SplitShard", group=(await cluster.shards(SPACE))[0].group, key=b"g")
    left, right = (await cluster.shards(SPACE))[:2]
    await cluster.carry_out("MergeShards", group=left.group, other=right.group)
    for node in cluster.nodes.values():
        await node.stop()
    await cluster.start()

    assert await client.devices.get_schema() == SCHEMA
    assert await is_bound(client)
    assert (await client.devices.update("lamp", {"level": 1})).version == 2
    await cluster.verify()


@with_cluster()
async def test_a_schema_binds_the_next_write_at_a_new_leader_and_its_removal_too(cluster):
    client = await two_shards(cluster)
    group = (await cluster.shards(SPACE))[0].group
    for number in (1, 2, 3, 1):
        wanted = number != 2
        await client.devices.set_schema(SCHEMA if wanted else None)
        await cluster.lead(number, group)
        assert await is_bound(client, f"lamp{number}") is wanted
        assert await client.devices.get_schema() == (SCHEMA if wanted else None)


@with_cluster()
async def test_writes_go_on_without_a_placement_quorum_and_the_schema_stays_as_it_is(cluster):
    client = await two_shards(cluster, replicas=1)
    await client.devices.set_schema(SCHEMA)
    await empty(client)
    own = cluster.nodes[(await cluster.shards(SPACE))[0].replicas[0].node]
    for node in cluster.nodes.values():
        await node.stop()
    own.start()

    assert await is_bound(client)
    assert (await client.devices.update("lamp", {"level": 1})).version == 1
    with pytest.raises(holdfast.HoldfastError, match="placement group"):
        await client.devices.set_schema(None)
    assert await is_bound(client)


@with_cluster()
async def test_the_key_of_a_dump_becomes_the_schema(cluster):
    """In the key's own shard it counts at once."""
    client = await two_shards(cluster)

    await client.put(SCHEMA_KEY, json.dumps(SCHEMA))

    assert await is_bound(client, "valve")
    await until(lambda: is_bound(client), "the other shard has the schema", 1)
    await empty(client)
    assert await is_bound(client)


@with_cluster(1)
async def test_junk_that_an_earlier_release_took_for_a_schema_names_its_remedy(cluster, monkeypatch):
    client = await fleet(cluster)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(reserved, "check_value", lambda *_: None)
        await client.put(SCHEMA_KEY, bytes(1 << 20))
    await asyncio.sleep(2)
    await empty(client)

    with pytest.raises(holdfast.InvalidError, match="This is the stored schema"):
        await client.devices.update("lamp", {"level": 1})
    with pytest.raises(holdfast.InvalidError, match="the stored one is damaged"):
        await client.devices.get_schema()
    await client.devices.set_schema(None)
    assert not await is_bound(client)


@with_cluster(1)
async def test_a_mirror_of_an_emptied_namespace_is_promoted_with_its_rules_and_deleted_versions(cluster):
    pair = await pair_in(cluster, hashed=True, shards=2, mirror_shards=3, eviction="noevict")
    source, mirror = pair.source, pair.mirror
    await mirror.devices.set_schema({"properties": {"own": {"type": "null"}}})
    await source.devices.set_schema(SCHEMA)
    await mark(source)
    await empty(source)
    await source.devices.update("lamp", {"level": 1})
    await source.devices.delete("lamp")
    await pair.follow(overwrite=True)
    await asyncio.sleep(2)
    await pair.round()

    await pair.call("Promote")
    await asyncio.sleep(2)
    await empty(mirror)

    assert await mirror.devices.get_schema() == SCHEMA
    assert await is_bound(mirror)
    assert not (await mirror.devices.sync("lamp", "5.abcdef")).full, "a version is no tombstone"
    assert (await mirror.devices.get("lamp")).version == 2


@with_cluster(1)
async def test_deleted_versions_last_their_time_however_many_tombstones_there_are(cluster, monkeypatch):
    monkeypatch.setattr(limits, "TOMBSTONES_BYTES_MAX", 500)
    monkeypatch.setattr(tombstones, "DELETED_MS", 30_000)
    client = await fleet(cluster)
    await mark(client)
    for number in range(30):
        await client.devices.update(f"lamp{number}", {"level": 1})
        await client.devices.delete(f"lamp{number}")

    await asyncio.sleep(20)
    for name in ("lamp0", "lamp1"):
        await client.devices.delete(name)  # neither forgets nor prolongs the version
    assert (await client.devices.update("lamp0", {"level": 1})).version == 2
    await asyncio.sleep(20)
    await client.devices.delete("another")  # the versions that have had their time make way for it
    for name in ("lamp1", "new"):  # the shard can no longer tell them apart
        assert (await client.devices.update(name, {"level": 1})).version == 2


@with_cluster(1)
async def test_a_promoted_mirror_keeps_all_deleted_versions_however_many_there_are(cluster, monkeypatch):
    monkeypatch.setattr(limits, "TOMBSTONES_BYTES_MAX", 500)
    pair = await pair_in(cluster, hashed=True, shards=1, eviction="noevict")
    names = [f"lamp{number}" for number in range(30)]
    await mark(pair.source)
    for name in names:
        await pair.source.devices.update(name, {"level": 1})
        await pair.source.devices.delete(name)
    await pair.follow()
    await pair.round()

    await pair.call("Promote")
    await cluster.logs(1, "devices.rules_adopted")

    assert {(await pair.mirror.devices.update(name, {"level": 1})).version for name in names} == {2}


@with_cluster(1)
async def test_adopting_the_rules_does_not_count_against_the_rate_of_the_namespace(cluster):
    pair = await pair_in(cluster, hashed=True, shards=1, eviction="noevict")
    await mark(pair.source)
    await asyncio.gather(*(pair.source.put(DELETED_PREFIX + b"lamp%d" % n, b"5") for n in range(900)))
    await pair.follow()
    await pair.round()
    await cluster.ask(
        "SetNamespace", name=pair.mirror.namespace, limits={"operations_per_s": 50}, from_source=True
    )

    await pair.call("Promote")

    await cluster.logs(1, "devices.rules_adopted")
    async with asyncio.timeout(1):
        assert (await pair.mirror.devices.update("lamp899", {"level": 1})).version == 6


@with_cluster()
async def test_a_recovery_gives_a_lost_shard_its_deleted_versions_from_their_copies(cluster):
    client = await two_shards(cluster, replicas=1)
    await client.devices.set_schema(SCHEMA)
    await mark(client)
    await client.devices.update("lamp", {"level": 1})
    await client.devices.delete("lamp")
    survivor = (await cluster.shards(SPACE))[1].replicas[0].node
    lost = cluster.others(survivor)
    for node in lost:
        node.kill()
    await asyncio.sleep(5)

    stub = RecoveryStub(cluster.stubs(survivor).channel)
    plan = (await stub.GetRecoveryPlan(recovery_pb2.GetRecoveryPlanRequest(), timeout=30)).plan
    request = recovery_pb2.ApplyRecoveryRequest(id=plan.id, off=[node.id for node in lost])
    await stub.ApplyRecovery(request, timeout=40)
    await asyncio.sleep(10)

    client = await cluster.client(SPACE, endpoints=cluster.nodes[survivor].address)
    assert await is_bound(client)
    assert (await client.devices.update("lamp", {"level": 1})).version == 2


@with_cluster()
async def test_deleting_a_device_that_is_not_cached_wakes_its_watch(cluster):
    client = await fleet(cluster)
    await client.devices.update("lamp", {"level": 1})
    watch = client.devices.watch("lamp")
    assert (await anext(watch)).patch == {"level": 1}
    await client.delete("lamp")
    await asyncio.sleep(2)

    assert not await client.devices.delete("lamp")

    async with asyncio.timeout(2):
        changes = await anext(watch)
    assert (changes.full, changes.patch) == (True, {})
    await watch.aclose()


@with_cluster(1)
async def test_a_schema_beyond_the_total_size_is_refused_and_changes_nothing(cluster, monkeypatch):
    monkeypatch.setattr(namespaces, "SCHEMAS_BYTES_MAX", 100)
    client = await fleet(cluster)
    await client.devices.set_schema(SCHEMA)

    with pytest.raises(holdfast.InvalidError, match="schemas of all namespaces"):
        await client.devices.set_schema({"description": "long" * 30})

    assert await is_bound(client)


@with_cluster(1)
async def test_a_shard_that_waits_for_its_policy_has_nothing_to_settle(cluster, monkeypatch):
    """Settling reads the keys, which would make an idle namespace look busy."""
    settled, policy_of = [], NodeCore.policy_of
    monkeypatch.setattr(RuleKeeper, "_settle", lambda _, name: asyncio.sleep(0, settled.append(name)))
    monkeypatch.setattr(
        NodeCore,
        "policy_of",
        lambda core, name: (it := policy_of(core, name)) and it._replace(device_rules=NO_RULES),
    )

    await fleet(cluster)
    await asyncio.sleep(2)

    assert settled == []
