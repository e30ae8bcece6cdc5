"""Nodes compress the values of a namespace by themselves, and clients see no difference."""

import asyncio
import random

import holdfast
import pytest
from holdfast._shared.device_prefixes import DEFLATED
from holdfast.admin import Limits
from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.process import repacking
from holdfast_node.process.repack_trial import Trial
from holdfast_node.quotas import disk

from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow


def values(form):
    """All share a text that does not compress by itself, so only a dictionary helps."""
    common = random.Random(form).randbytes(900)
    return {f"k{number}": b"%d%b" % (number, common) for number in range(1300)}


async def real_share(cluster, name="default"):
    """The namespace's memory, divided by its logical size, once the nodes have had time."""
    await asyncio.sleep(10)
    listed = await cluster.ask("ListNamespaces")
    (found,) = [each for each in listed.namespaces if each.name == name]
    return found.memory_bytes / found.bytes


async def content(client):
    return {item.key.decode(): item.value async for item in client.scan(level=holdfast.Level.LINEARIZABLE)}


@with_cluster(1)
async def test_compressed_values_survive_a_power_loss_and_are_unpacked_on_request(cluster):
    client = await cluster.client()
    await client.put_many(values(1))
    assert 0 < await real_share(cluster) < 0.3

    cluster.nodes[1].lose_power()
    cluster.nodes[1].start()
    await cluster.nodes[1].ready()
    assert await content(client) == values(1)

    admin = await cluster.admin_client()
    assert not (await admin.change_namespace("default", compression=False)).compression
    assert await real_share(cluster) > 0.9
    assert await content(client) == values(1)


@with_cluster(1)
async def test_values_of_a_new_form_get_a_new_dictionary(cluster):
    client = await cluster.client()
    await client.put_many(values(1))
    assert await real_share(cluster) < 0.3

    await client.put_many(values(2))

    assert await real_share(cluster) < 0.3
    assert await content(client) == values(2)


@with_cluster(1)
async def test_a_few_keys_that_grow_get_a_new_dictionary_while_writes_go_on(cluster):
    client = await cluster.client()
    await client.put_many(values(1))
    assert await real_share(cluster) < 0.3
    chain = random.Random(2).randbytes(7000)

    async def write_steadily():
        while True:
            await client.put("busy", "x")
            await asyncio.sleep(0.3)

    cluster.at_end.callback(asyncio.create_task(write_steadily()).cancel)
    await client.put_many({f"k{number}": b"%d%b" % (number, chain) for number in range(0, 1300, 40)})

    assert await real_share(cluster) < 0.15


@with_cluster(1)
async def test_memory_does_not_depend_on_the_order_of_writes_or_on_deleted_keys(cluster, monkeypatch):
    """Sorted writes leave pages half empty, and deletes leave them emptier."""
    monkeypatch.setattr(repacking, "SHARD_BYTES_MIN", 1)
    records = {f"{number:05}": b"on" for number in range(600)}
    histories = {
        "sorted": list(records),
        "shuffled": random.Random(1).sample(list(records), len(records)),
        "thinned": sorted([*records, *(f"{key}-gone" for key in records)]),
    }
    for name, keys in histories.items():
        await cluster.create(name, replicas=1, uncompressed=True)
        client = await cluster.client(name)
        await client.put_many(dict.fromkeys(keys, b"on"))
        await asyncio.sleep(10)
        await asyncio.gather(*(client.delete(key) for key in keys if key not in records))

    shares = [await real_share(cluster, name) for name in histories]

    assert max(shares) < 1.07 * min(shares)
    assert await content(client) == records


@with_cluster(1)
async def test_an_idle_shard_is_not_repacked_again_if_the_saving_does_not_come(cluster, monkeypatch):
    repacks = []

    async def promise_half(_trial, dictionary):
        repacks.append(dictionary)
        return 0.5

    monkeypatch.setattr(Trial, "share_after_repack", promise_half)
    await (await cluster.client()).put_many(values(1))
    await asyncio.sleep(10)
    settled = len(repacks)

    await asyncio.sleep(10)

    assert 0 < settled == len(repacks)


@with_cluster(1)
async def test_a_namespace_without_compression_does_not_use_the_dictionary_of_another(cluster):
    await cluster.create("secrets", replicas=1, uncompressed=True)
    for name in ("default", "secrets"):
        await (await cluster.client(name)).put_many(values(1))

    assert await real_share(cluster) < 0.3
    assert await real_share(cluster, "secrets") > 0.9


@with_cluster(1)
async def test_a_namespace_that_is_emptied_and_refilled_is_compressed_again(cluster):
    client = await cluster.client()
    for _ in range(2):
        await client.put_many(values(1))
        assert await real_share(cluster) < 0.3
        await client.delete_range(prefix="k")


SETTINGS = {f"setting_{number}": "automatic" for number in range(20)}


async def is_deflated(client, device, **report):
    """Writes the device's document. Release 0.5.0 would deflate it."""
    await asyncio.sleep(1)  # the nodes learn of changed settings
    await client.devices.update(device, SETTINGS)
    await client.devices.sync(device, None, SETTINGS | report)
    return (await client.get(device)).value.startswith(DEFLATED)


@pytest.mark.parametrize(
    "setting",
    [
        {"limits": Limits(bytes=1 << 30)},
        {"limits": Limits(bytes_per_s=1 << 30)},
        {"budget_bytes": 1 << 20},
        {"compression": False},
    ],
    ids=["quota", "bandwidth", "budget", "uncompressed"],
)
@with_cluster(1)
async def test_documents_are_left_to_the_dictionary_unless_their_counted_size_matters(cluster, setting):
    admin, client = await cluster.admin_client(), await cluster.client()
    await admin.change_namespace("default", eviction="noevict")
    await cluster.ask("SetPlanning", resume=[PlannerRule.SPLIT_BY_SIZE])
    assert not await is_deflated(client, "first")

    await admin.change_namespace("default", **setting)

    assert await is_deflated(client, "second")
    assert not await is_deflated(client, "first", on=True)


@with_cluster(1)
async def test_documents_are_deflated_once_a_queue_counts_their_size(cluster):
    await (await cluster.admin_client()).change_namespace("default", eviction="noevict")
    await cluster.ask("SetPlanning", resume=[PlannerRule.SPLIT_BY_SIZE])
    client = await cluster.client()
    assert not await is_deflated(client, "first")

    await client.changes.create("audit")

    assert await is_deflated(client, "second")


@with_cluster(1)
async def test_documents_are_deflated_where_keys_must_stay_together(cluster):
    admin = await cluster.admin_client()
    await admin.create_namespace("apart", eviction="noevict", replicas=1)
    await admin.create_namespace("together", eviction="noevict", replicas=1, unit_parts=1)
    await cluster.ask("SetPlanning", resume=[PlannerRule.SPLIT_BY_SIZE])

    assert not await is_deflated(await cluster.client("apart"), "lamp")
    assert await is_deflated(await cluster.client("together"), "lamp")


@with_cluster(1)
async def test_a_document_that_was_created_while_shards_could_not_split_stays_deflated(cluster):
    admin, client = await cluster.admin_client(), await cluster.client()
    await admin.change_namespace("default", eviction="noevict")
    await cluster.ask("SetPlanning", pause=[PlannerRule.SPLIT_BY_SIZE])
    assert await is_deflated(client, "first")

    await cluster.ask("SetPlanning", resume=[PlannerRule.SPLIT_BY_SIZE])

    assert not await is_deflated(client, "second")
    assert await is_deflated(client, "first", on=True)


@with_cluster(1)
async def test_documents_are_deflated_where_the_disk_would_be_full_before_the_memory(cluster, monkeypatch):
    monkeypatch.setattr(disk, "LIMIT_HALF_LIFE_S", 1)
    await (await cluster.admin_client()).change_namespace("default", eviction="noevict")
    await cluster.ask("SetPlanning", resume=[PlannerRule.SPLIT_BY_SIZE])
    client = await cluster.client()
    assert not await is_deflated(client, "first")

    cluster.nodes[1].disk.space = 1 << 30
    await asyncio.sleep(30)

    assert await is_deflated(client, "second")
