"""Consumers with generated stubs, and those of the SDK, get every change of a namespace."""

from __future__ import annotations

import asyncio
import base64
import re

import grpc
import holdfast
import pytest
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2
from holdfast.v1 import changes_pb2 as pb

from tests.virtual.consumers import SPACE, consuming, seen
from tests.virtual.scenarios import nodes_of, with_cluster
from tests.virtual.stubs import error_of, failure_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow

PUT, DELETED = cache_pb2.Event.KIND_PUT, cache_pb2.Event.KIND_DELETED


def collected_in(pages):
    async def handle(page):
        pages.append(page)

    return handle


@with_cluster()
async def test_a_copy_and_later_changes_survive_a_split_and_a_restart(cluster):
    """A receipt from before the split confirms in both parts, but not a key that has changed again."""
    await cluster.create(SPACE, hashed=True, shards=2)
    async with await cluster.client(SPACE) as client:
        await client.put_many({f"a/{n}": "old" for n in range(2500)} | {"b": "other"})
        consumer = await consuming(cluster, prefix=b"a/", copies=True)
        pages = await consumer.take()
        assert seen(pages) == {f"a/{n}": (PUT, "old") for n in range(2500)}
        await consumer.confirm(pages)

        await client.put_many({f"a/{n}": "new" for n in range(200)})
        pages = await consumer.take()
        assert len(seen(pages)) == 200
        await client.put("a/1", "newest")
        await client.delete("a/2000")
    for shard in await cluster.shards(SPACE):
        await cluster.carry_out("SplitShard", group=shard.group, middle=True)
    for node in cluster.nodes.values():
        node.kill()
    await cluster.start()

    assert await consumer.confirm(pages) == 199
    assert seen(await consumer.take()) == {"a/1": (PUT, "newest"), "a/2000": (DELETED, "")}


@with_cluster()
async def test_a_consumer_that_stores_gets_only_writes_and_removals(cluster):
    """An invalidation deletes no row, and no cached value covers a write that is not stored."""
    await cluster.create(SPACE)
    consumer = await consuming(cluster, stores=True)
    await consumer.put("written")
    await consumer.delete("written")
    await consumer.delete("removed", removes=True)
    rows = [{"key_text": f"loaded/{n}", "put": {"cached": True}, "value_text": "v"} for n in range(20)]
    assert not (
        await consumer.stubs.cache.PutMany(cache_pb2.PutManyRequest(namespace=SPACE, rows=rows))
    ).failed

    with pytest.raises(grpc.RpcError, match="not in the database yet"):
        await consumer.put("written", "old", cached=True)
    pages = await consumer.take()
    assert seen(pages) == {"written": (PUT, "v"), "removed": (DELETED, "")}
    await consumer.confirm(pages)
    assert await consumer.put("written", "old", cached=True)


@with_cluster(1)
async def test_a_full_queue_refuses_writes_until_it_is_confirmed(cluster):
    """The refusal names the consumer."""
    await cluster.create(SPACE)
    consumer, client = await consuming(cluster, bytes_max=1 << 20), await cluster.client(SPACE)
    await client.put("large", bytes(1 << 20))

    with pytest.raises(holdfast.OutOfSpaceError, match="consumer c"):
        await client.put("next", "v")
    await consumer.confirm(await consumer.take())
    assert await client.put("next", "v")


@with_cluster()
async def test_no_write_after_the_creation_is_missed(cluster):
    """Also in shards that were asleep. Ranges are taken apart, and a Take confirms the page before."""
    await cluster.create(SPACE, hashed=True, shards=8)
    client, keys = await cluster.client(SPACE), [f"k{n}" for n in range(100)]
    await client.get_many(keys)
    await asyncio.sleep(3)
    consumer = await consuming(cluster)
    await client.put_many(dict.fromkeys(keys, "v"))
    lower, upper = await consumer.take(until=b"\x70"), await consumer.take(**{"from": b"\x70"})

    assert len(seen(lower)) + len(seen(upper)) == len(seen(lower + upper)) == 100
    assert all(page.complete_ms for page in lower + upper)
    assert (await consumer.page(receipt=lower[0].receipt)).confirmed == len(lower[0].changes) > 0


@with_cluster()
async def test_waits_end_with_the_change_and_with_its_confirmation(cluster):
    """With one replica each, most shards are on other nodes than the one that is called."""
    await cluster.create(SPACE, hashed=True, shards=3, replicas=1)
    consumer = await consuming(cluster, stores=True)
    for key in "abcdef":
        waiting = asyncio.create_task(consumer.page(wait_ms=30_000))
        await asyncio.sleep(0.05)
        revision = await consumer.put(key)
        page = await asyncio.wait_for(waiting, 20)
        assert list(seen([page])) == [key]
        stored = consumer.wait(key, revision)
        await consumer.put(key, "newer")  # the key stays in the queue
        await asyncio.sleep(0.05)
        assert not stored.done()
        await consumer.confirm([page])
        await stored
        await consumer.confirm(await consumer.take())


@with_cluster()
async def test_a_refused_change_is_set_aside_until_it_is_tried_again(cluster):
    """Its waiter learns the reason, and the figures count it."""
    await cluster.create(SPACE)
    consumer = await consuming(cluster, stores=True, prefix=b"row/")
    await consumer.put("row/bad")
    await consumer.put("row/good")
    bad, good = consumer.wait("row/bad"), consumer.wait("row/good")
    assert (await error_of(consumer.wait("row/good", timeout_s=1))).reason == Reason.DEADLINE
    assert (await error_of(consumer.wait("other"))).reason == Reason.UNKNOWN_CONSUMER
    await consumer.reported(lambda figures: figures.keys == 2 and figures.oldest_ms)

    refusals = [{"key": b"row/bad", "reason": "é" * 200}]
    assert await consumer.confirm(await consumer.take(), refusals=refusals) == 2
    await good
    refusal = await error_of(bad)
    assert refusal.reason == Reason.NOT_STORED
    assert refusal.message == f"consumer c has refused the key: {'é' * 100}"
    assert not seen(await consumer.take())
    await consumer.reported(lambda figures: (figures.keys, figures.refused) == (0, 1))
    assert 'holdfast_queue_refused_keys{consumer="c",namespace="shop"} 1.0' in await cluster.metrics()
    (page,) = await consumer.take(refused=True)
    assert [(each.key, each.value, each.refusal) for each in page.changes] == [(b"row/bad", b"v", "é" * 100)]
    await consumer.confirm([page])
    await consumer.wait("row/bad")


@with_cluster()
async def test_a_mistake_in_a_confirmation_confirms_nothing(cluster):
    """JSON and Node.js decode a text in `key` as base64. The change that was meant would be lost."""
    await cluster.create(SPACE)
    consumer = await consuming(cluster)
    await consumer.put("row/1234")
    page = await consumer.page()
    decoded = [{"key": base64.b64decode("row/1234"), "reason": "bad"}]
    elsewhere = pb.ChangesConfirmRequest(receipt=page.receipt)

    assert "key_text" in (await error_of(consumer.confirm([page], refusals=decoded))).message
    assert "belongs to namespace shop" in (await error_of(consumer.stubs.changes.Confirm(elsewhere))).message
    assert await consumer.confirm([page], refusals=[{"key_text": "row/1234", "reason": "bad"}]) == 1
    assert list(seen(await consumer.take(refused=True))) == ["row/1234"]


@with_cluster(1)
async def test_every_change_of_a_page_with_text_has_its_text(cluster):
    """A stub reads an absent text as an empty one, and would confirm that."""
    await cluster.create(SPACE, hashed=True, shards=1)
    consumer = await consuming(cluster)
    sizes = {"a": 1 << 20, "b": 1_000_000, "c": 1_000_000, "d": 1_000_000, "e": 1}
    for key, size in sizes.items():
        await consumer.put(key, "v" * size)
    pages = await consumer.take()

    assert {key: len(text) for key, (_, text) in seen(pages).items()} == sizes
    assert [await consumer.confirm([page]) for page in pages] == [len(page.changes) for page in pages]


@with_cluster()
async def test_unconfirmed_changes_are_dropped_only_on_request(cluster):
    """Afterwards the consumer is told that it is gone, also if another one has its name."""
    await cluster.create(SPACE)
    consumer = await consuming(cluster, stores=True)
    revision = await consumer.put("k")
    page = await consumer.page()

    assert (
        "has consumers" in (await error_of(cluster.ask("DeleteNamespace", name=SPACE, confirm=SPACE))).message
    )
    assert "unconfirmed changes" in (await error_of(consumer.set(drop_consumer="c"))).message
    assert (await error_of(consumer.page(incarnation=page.incarnation + 1))).reason == Reason.BAD_TOKEN
    await consumer.set(drop_consumer="c", discard_changes=True, set_consumer={"name": "c", "stores": True})
    assert (await error_of(consumer.wait("k", revision))).reason == Reason.UNKNOWN_CONSUMER
    assert "queue was dropped" in (await error_of(consumer.wait("k"))).message
    assert (await error_of(consumer.page(consumer_id=page.consumer_id))).reason == Reason.UNKNOWN_CONSUMER
    assert (await error_of(consumer.confirm([page]))).reason == Reason.UNKNOWN_CONSUMER
    assert not (await consumer.set(drop_consumer="c")).namespace.consumers


@with_cluster()
async def test_the_limits_of_a_namespace_do_not_hold_up_its_consumer(cluster):
    """The namespace is full, and its rate is used up for many minutes."""
    await cluster.create(SPACE, eviction="EVICTION_NOEVICT")
    consumer = await consuming(cluster)
    await consumer.put("k", "v" * 900_000)
    await consumer.set(limits={"bytes": 1024, "bytes_per_s": 1024})
    await asyncio.sleep(1)
    await consumer.stubs.get("k", namespace=SPACE)
    assert (await error_of(consumer.stubs.get("k", namespace=SPACE))).field == "limits.bytes_per_s"

    assert await consumer.confirm(await consumer.take()) == 1


@with_cluster(1)
async def test_the_copy_of_one_large_shard_is_divided_and_has_each_key_once(cluster):
    """Its pages name a middle, so `follow` has several under way. Its round ends only after all of them."""
    await cluster.create(SPACE)
    client = await cluster.client(SPACE)
    keys, pages = [b"k%05d" % n for n in range(12_000)], []
    await client.put_many(dict.fromkeys(keys, "v"))
    consumer = await client.changes.create("c", copies=True)
    await client.changes.follow(consumer, collected_in(pages), once=True, limit=500)

    assert not (await client.changes.take("c")).is_copy
    copied = [change.key for page in pages for change in page.changes]
    assert copied != keys
    assert sorted(copied) == keys


@with_cluster()
async def test_a_change_does_not_succeed_while_a_shard_lacks_it(cluster):
    """That shard could acknowledge writes before it learns of the consumer, or evict after `noevict`."""
    await cluster.create(SPACE, hashed=True, shards=3, replicas=1)
    consumer = await consuming(cluster)
    cluster.nodes[1].kill()
    await cluster.hear_of(2)

    failure = await failure_of(consumer.set(set_consumer={"name": "second"}, timeout_s=2))
    assert "some shards may not keep its changes" in failure.details()
    failure = await failure_of(consumer.set(eviction="EVICTION_NOEVICT", timeout_s=5))
    assert re.search(r"shard \d+ has not confirmed", failure.details())

    await cluster.start()
    kept = (await consumer.set(eviction="EVICTION_NOEVICT")).namespace
    assert kept.eviction == kept.EVICTION_NOEVICT
    assert len((await consumer.set(set_consumer={"name": "second"})).namespace.consumers) == 2


@with_cluster(1)
async def test_many_ranges_get_smaller_pages(cluster):
    """So a consumer's memory does not grow with `parallel`."""
    await cluster.create(SPACE, cuts=[letter.encode() for letter in "bcdefghijklmnop"])
    client, pages = await cluster.client(SPACE), []
    consumer = await client.changes.create("c")
    await client.put_many({f"a{n}": "v" * 300_000 for n in range(4)})

    await client.changes.follow(consumer, collected_in(pages), once=True, parallel=16)

    assert [len(page.changes) for page in pages] == [2, 2]


@with_cluster()
async def test_a_reader_begins_while_the_first_shard_is_down(cluster):
    """It would get its first lease there."""
    await cluster.create(SPACE, replicas=1, cuts=[b"b", b"c"])
    client = await cluster.client(SPACE, timeout_s=60)
    await client.changes.create("c")
    await client.put_many(dict.fromkeys("abc", "v"))
    homes = [nodes_of(shard)[0] for shard in await cluster.shards(SPACE)]
    assert len(set(homes)) > 1
    cluster.nodes[homes[0]].kill()

    async def handle(_):
        raise InterruptedError

    with pytest.raises(InterruptedError):
        await client.changes.follow("c", handle)


@with_cluster()
async def test_a_wait_during_a_copy_does_not_vouch_for_a_key_with_a_deadline(cluster):
    """A job keeps the row of such a key. The shard has changed since the queue began."""
    await cluster.create(SPACE)
    await cluster.stubs(1).put("k", "v", namespace=SPACE, ttl_ms=3_600_000)
    consumer = await consuming(cluster, stores=True, copies=True)
    await consumer.put("other")
    waiting = consumer.wait("k")
    assert (await error_of(consumer.wait("k", timeout_s=1))).reason == Reason.DEADLINE

    await consumer.confirm(await consumer.take())

    assert (await error_of(waiting)).reason == Reason.UNKNOWN_CONSUMER


@with_cluster()
async def test_the_loop_outlasts_a_split_a_merge_and_a_lost_node(cluster):
    """When all is complete up to a time after the last write, the copy equals the keys."""
    await cluster.create(SPACE, hashed=True, shards=2)
    client = await cluster.client(SPACE, timeout_s=60)
    copy, written, rounds = {}, {}, []

    async def handle(page):
        copy.update((change.key, change.value) for change in page.changes)

    async def write(value):
        written.update({b"%d" % key: value for key in range(300)})
        await client.put_many(written)

    await client.changes.create("c")
    following = asyncio.create_task(
        client.changes.follow("c", handle, on_round=collected_in(rounds), limit=50)
    )
    await write(b"before the split")
    await cluster.carry_out("SplitShard", group=(await cluster.shards(SPACE))[0].group, middle=True)
    await write(b"after the split")
    await until(lambda: len({each.places.start for each in rounds}) == 3, "a range for the new shard")
    await write(b"before the merge")
    first, middle, last = await cluster.shards(SPACE)
    await cluster.carry_out("MergeShards", group=middle.group, other=last.group)
    await write(b"after the merge")
    cluster.nodes[await cluster.leader(first.group)].kill()
    await write(b"after the loss")

    peeked = await client.changes.take("c", limit=1, peek=True)
    written_ms = max(peeked.complete_ms, rounds[-1].complete_ms)
    await until(lambda: rounds[-1].all_complete_ms > written_ms, "complete rounds")
    assert copy == written
    assert following.cancel()
    await asyncio.wait([following])


@with_cluster(1)
async def test_a_failed_follow_does_not_break_the_later_timeouts_of_its_caller(cluster):
    """They must not raise CancelledError in a task in which a TaskGroup has failed."""
    await cluster.create(SPACE)
    client = await cluster.client(SPACE)
    await client.changes.create("failing")
    await client.put("k", "v")
    with pytest.raises(ZeroDivisionError):
        await client.changes.follow("failing", lambda page: 1 / 0)

    with pytest.raises(TimeoutError):
        async with asyncio.timeout(1):
            await asyncio.Event().wait()
