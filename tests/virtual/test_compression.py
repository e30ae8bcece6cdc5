"""Nodes compress the values of a namespace by themselves, and clients see no difference."""

import asyncio
import random

import holdfast

from tests.virtual.scenarios import with_cluster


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
    assert await real_share(cluster) > 0.9

    for _ in range(3):
        await client.put_many(values(2))

    assert await real_share(cluster) < 0.3
    assert await content(client) == values(2)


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


@with_cluster(1)
async def test_a_document_counts_for_less_than_its_json_so_that_a_full_namespace_still_takes_it(cluster):
    """Stored plainly it would suit a dictionary better, but count for more than in release 0.5.0."""
    await (await cluster.admin_client()).change_namespace("default", eviction="noevict")
    client, settings = await cluster.client(), {f"setting_{number}": "automatic" for number in range(20)}
    await client.devices.update("lamp", settings)
    await client.devices.sync("lamp", None, settings)

    assert len((await client.get("lamp")).value) < len(str(settings))
