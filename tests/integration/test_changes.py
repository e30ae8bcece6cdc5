"""Consumers with generated stubs get every change of a namespace from real nodes."""

from __future__ import annotations

import base64
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial

import grpc
import holdfast
import pytest
from holdfast._shared.protocol import wire
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2, placement_pb2, types_pb2
from holdfast.v1 import changes_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.changes_pb2_grpc import ChangesStub
from holdfast.v1.placement_pb2_grpc import PlacementStub

from tests.integration.process_cluster import ProcessCluster, eventually, running
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow

WAITING = {"timeout": 60, "wait_for_ready": True}
PUT, DELETED = cache_pb2.Event.KIND_PUT, cache_pb2.Event.KIND_DELETED


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(ProcessCluster(tmp_path_factory.mktemp("changes"))) as started:
        started.start(init=True)
        command(started, "plan pause merge balance split-by-load")
        yield started


class Consumer:
    """Calls the last node."""

    def __init__(self, channel, namespace, **settings):
        self.changes, self.cache, self.namespace = ChangesStub(channel), CacheStub(channel), namespace
        self.placement = PlacementStub(channel)
        self.set(set_consumer={"name": "c", **settings})

    def set(self, **fields):
        request = placement_pb2.SetNamespaceRequest(name=self.namespace, **fields)
        return self.placement.SetNamespace(request, **WAITING)

    def page(self, **fields):
        request = pb.ChangesTakeRequest(namespace=self.namespace, consumer="c", text=True, **fields)
        return self.changes.Take(request, **WAITING)

    def take(self, **fields):
        """The pages of one round."""
        pages = [self.page(**fields)]
        while pages[-1].next:
            pages.append(self.page(**fields | {"from": pages[-1].next}))
        return pages

    def confirm(self, pages, **fields):
        requests = [
            pb.ChangesConfirmRequest(namespace=self.namespace, receipt=page.receipt, **fields)
            for page in pages
        ]
        return sum(self.changes.Confirm(each, **WAITING).confirmed for each in requests if each.receipt)

    def put(self, name, value="v"):
        return self.cache.Put(cache_pb2.PutRequest(key=self.key(name), value_text=value), **WAITING).revision

    def wait(self, name, revision=0, timeout=60):
        request = pb.ChangesWaitRequest(namespace=self.namespace, key_text=name, revision=revision)
        return self.changes.Wait.future(request, timeout=timeout)

    def figures(self):
        spaces = self.placement.ListNamespaces(placement_pb2.ListNamespacesRequest(), **WAITING).namespaces
        return next(space.consumers[0].figures for space in spaces if space.name == self.namespace)

    def key(self, name):
        return cache_pb2.Key(namespace=self.namespace, key_text=name)


def seen(pages):
    return {each.key_text: (each.kind, each.value_text) for page in pages for each in page.changes}


@pytest.fixture
def consume(cluster):
    with ExitStack() as stack:
        channel = stack.enter_context(grpc.insecure_channel(cluster.endpoints.split(",")[-1]))
        yield lambda namespace, **settings: Consumer(channel, namespace, **settings)


def test_a_copy_and_later_changes_survive_a_split_and_a_restart(cluster, consume):
    """A receipt from before the split confirms in both parts, but not a key that has changed again."""
    command(cluster, "namespace create copied --hashed --shards 2")
    with holdfast.connect_blocking(cluster.endpoints, namespace="copied", timeout_s=60) as client:
        client.put_many({f"a/{n}": "old" for n in range(2500)} | {"b": "other"})
        consumer = consume("copied", prefix=b"a/", copies=True)
        pages = consumer.take()
        assert seen(pages) == {f"a/{n}": (PUT, "old") for n in range(2500)}
        consumer.confirm(pages)

        client.put_many({f"a/{n}": "new" for n in range(200)})
        pages = consumer.take()
        assert len(seen(pages)) == 200
        client.put("a/1", "newest")
        client.delete("a/2000")
    group = command(cluster, "shard locate a/1 -n copied")["group"]
    eventually(
        lambda: "error" not in command(cluster, f"shard split {group} --middle --wait", None), "a split"
    )
    for node in cluster.nodes.values():
        node.kill()
    cluster.start()

    assert consumer.confirm(pages) == 199
    assert seen(consumer.take()) == {"a/1": (PUT, "newest"), "a/2000": (DELETED, "")}


def test_a_consumer_that_stores_gets_only_writes_and_removals(cluster, consume):
    """An invalidation deletes no row, and no cached value covers a write that is not stored."""
    command(cluster, "namespace create stored")
    consumer = consume("stored", stores=True)
    cache, key = consumer.cache, consumer.key
    cache.Put(cache_pb2.PutRequest(key=key("written"), value_text="v"), **WAITING)
    cache.Delete(cache_pb2.DeleteRequest(key=key("written")), **WAITING)
    cache.Delete(cache_pb2.DeleteRequest(key=key("removed"), delete={"removes": True}), **WAITING)
    rows = [{"key_text": f"loaded/{n}", "put": {"cached": True}, "value_text": "v"} for n in range(20)]
    assert not cache.PutMany(cache_pb2.PutManyRequest(namespace="stored", rows=rows), **WAITING).failed
    fill = cache_pb2.PutRequest(key=key("written"), put={"cached": True}, value_text="old")

    with pytest.raises(grpc.RpcError, match="not in the database yet"):
        cache.Put(fill, **WAITING)
    pages = consumer.take()
    assert seen(pages) == {"written": (PUT, "v"), "removed": (DELETED, "")}
    consumer.confirm(pages)
    assert cache.Put(fill, **WAITING).revision


def test_a_full_queue_refuses_writes_until_it_is_confirmed(cluster, consume):
    """The refusal names the consumer."""
    command(cluster, "namespace create full")
    consumer = consume("full", bytes_max=1 << 20)
    with holdfast.connect_blocking(cluster.endpoints, namespace="full", timeout_s=60) as client:
        client.put("large", bytes(1 << 20))
        with pytest.raises(holdfast.OutOfSpaceError, match="consumer c"):
            client.put("next", "v")
        consumer.confirm(consumer.take())
        assert client.put("next", "v")


def refusal(act):
    """The reason and the message with which a call fails."""
    with pytest.raises(grpc.RpcError) as caught:
        act()
    found = wire.failure(
        types_pb2.Error.FromString(dict(caught.value.trailing_metadata())[wire.ERROR_METADATA])
    )
    return found.reason, found.message


def test_no_write_after_the_creation_is_missed(cluster, consume):
    """Also in shards that were asleep. Ranges are taken apart, and a Take confirms the page before."""
    command(cluster, "namespace create fresh --hashed --shards 8")
    with holdfast.connect_blocking(cluster.endpoints, namespace="fresh", timeout_s=60) as client:
        client.get_many([f"k{n}" for n in range(100)])
        consumer = consume("fresh")
        client.put_many({f"k{n}": "v" for n in range(100)})
    lower, upper = consumer.take(until=b"\x70"), consumer.take(**{"from": b"\x70"})

    assert len(seen(lower)) + len(seen(upper)) == len(seen(lower + upper)) == 100
    assert all(page.complete_ms for page in lower + upper)
    assert consumer.page(receipt=lower[0].receipt).confirmed == len(lower[0].changes) > 0


def test_waits_end_with_the_change_and_with_its_confirmation(cluster, consume):
    """With one replica each, most shards are on other nodes than the one that is called."""
    command(cluster, "namespace create spread --hashed --shards 3 --replicas 1")
    consumer = consume("spread", stores=True)
    with ThreadPoolExecutor(1) as pool:
        for name in "abcdef":
            waiting = pool.submit(consumer.page, wait_ms=30_000)
            revision = consumer.put(name)
            page, stored = waiting.result(timeout=20), consumer.wait(name, revision)
            assert list(seen([page])) == [name]
            assert not stored.done()
            consumer.put(name, "newer")  # the key stays in the queue
            consumer.confirm([page])
            stored.result()
            consumer.confirm(consumer.take())


def test_a_refused_change_is_set_aside_until_it_is_tried_again(cluster, consume):
    """Its waiter learns the reason, and the figures count it."""
    command(cluster, "namespace create refusing")
    consumer = consume("refusing", stores=True, prefix=b"row/")
    consumer.put("row/bad")
    consumer.put("row/good")
    bad, good = consumer.wait("row/bad"), consumer.wait("row/good")
    assert refusal(consumer.wait("row/good", timeout=1).result)[0] is Reason.DEADLINE
    assert refusal(consumer.wait("other").result)[0] is Reason.UNKNOWN_CONSUMER
    eventually(lambda: consumer.figures().keys == 2 and consumer.figures().oldest_ms, "a report")

    assert consumer.confirm(consumer.take(), refusals=[{"key": b"row/bad", "reason": "é" * 200}]) == 2
    good.result()
    assert refusal(bad.result) == (Reason.NOT_STORED, f"consumer c has refused the key: {'é' * 100}")
    assert not seen(consumer.take())
    eventually(lambda: (consumer.figures().keys, consumer.figures().refused) == (0, 1), "a report")
    assert command(cluster, "namespace show refusing")["consumers"][0]["backlog"]["refused"] == 1
    sample = 'holdfast_queue_refused_keys{consumer="c",namespace="refusing"} 1.0'
    eventually(lambda: any(sample in node.ask("/metrics")[1] for node in cluster.nodes.values()), "a leader")
    (page,) = consumer.take(refused=True)
    assert [(each.key, each.value, each.refusal) for each in page.changes] == [(b"row/bad", b"v", "é" * 100)]
    consumer.confirm([page])
    consumer.wait("row/bad").result()


def test_a_mistake_in_a_confirmation_confirms_nothing(cluster, consume):
    """JSON and Node.js decode a text in `key` as base64. The change that was meant would be lost."""
    command(cluster, "namespace create mistaken")
    consumer = consume("mistaken")
    consumer.put("row/1234")
    page = consumer.page()
    decoded = [{"key": base64.b64decode("row/1234"), "reason": "bad"}]
    elsewhere = pb.ChangesConfirmRequest(receipt=page.receipt)

    assert "key_text" in refusal(lambda: consumer.confirm([page], refusals=decoded))[1]
    assert "is of namespace mistaken" in refusal(lambda: consumer.changes.Confirm(elsewhere, **WAITING))[1]
    assert consumer.confirm([page], refusals=[{"key_text": "row/1234", "reason": "bad"}]) == 1
    assert list(seen(consumer.take(refused=True))) == ["row/1234"]


def test_every_change_of_a_page_with_text_has_its_text(cluster, consume):
    """A stub reads an absent text as an empty one, and would confirm that."""
    command(cluster, "namespace create texts --hashed")
    consumer = consume("texts")
    sizes = {"a": 1 << 20, "b": 1_000_000, "c": 1_000_000, "d": 1_000_000, "e": 1}
    for name, size in sizes.items():
        consumer.put(name, "v" * size)
    pages = consumer.take()

    assert {name: len(text) for name, (_, text) in seen(pages).items()} == sizes
    assert [consumer.confirm([page]) for page in pages] == [len(page.changes) for page in pages]


def test_unconfirmed_changes_are_dropped_only_on_request(cluster, consume):
    """Afterwards the consumer is told that it is gone, also if another one has its name."""
    command(cluster, "namespace create dropped")
    consumer = consume("dropped", stores=True)
    revision = consumer.put("k")
    page = consumer.page()
    delete = placement_pb2.DeleteNamespaceRequest(name="dropped", confirm="dropped")

    assert "has consumers" in refusal(lambda: consumer.placement.DeleteNamespace(delete, **WAITING))[1]
    assert "unconfirmed changes" in refusal(lambda: consumer.set(drop_consumer="c"))[1]
    assert refusal(lambda: consumer.page(incarnation=page.incarnation + 1))[0] is Reason.BAD_TOKEN
    consumer.set(drop_consumer="c", discard_changes=True, set_consumer={"name": "c", "stores": True})
    assert refusal(consumer.wait("k", revision).result)[0] is Reason.UNKNOWN_CONSUMER
    assert "queue was dropped" in refusal(consumer.wait("k").result)[1]
    assert refusal(lambda: consumer.page(consumer_id=page.consumer_id))[0] is Reason.UNKNOWN_CONSUMER
    assert refusal(lambda: consumer.confirm([page]))[0] is Reason.UNKNOWN_CONSUMER
    assert not consumer.set(drop_consumer="c").namespace.consumers


def test_the_limits_of_a_namespace_do_not_hold_up_its_consumer(cluster, consume):
    """The namespace is full, and its rate is used up for many minutes."""
    command(cluster, "namespace create limited --noevict")
    consumer = consume("limited")
    consumer.put("k", "v" * 900_000)
    consumer.set(limits={"bytes": 1024, "bytes_per_s": 1024})
    get = cache_pb2.GetRequest(key=consumer.key("k"))
    eventually(lambda: consumer.cache.Get.future(get, timeout=2).exception(), "the limit")

    assert consumer.confirm(consumer.take()) == 1


def test_the_copy_of_one_large_shard_is_divided_and_has_each_key_once(cluster):
    """Its pages name a middle, so `follow` has several under way. Its round ends only after all of them."""
    command(cluster, "namespace create large")
    keys, pages = [f"k{n:05}".encode() for n in range(12_000)], []
    with holdfast.connect_blocking(cluster.endpoints, namespace="large", timeout_s=60) as client:
        client.put_many(dict.fromkeys(keys, "v"))
        client.changes.follow(client.changes.create("c", copies=True), pages.append, once=True, limit=500)
        assert not client.changes.take("c").is_copy

    copied = [change.key for page in pages for change in page.changes]
    assert copied != keys
    assert sorted(copied) == keys


def test_a_restore_keeps_the_consumer_and_tells_it(cluster, consume, tmp_path):
    """The backup warns of what it lacks, and no restore replaces a queue."""
    command(cluster, "namespace create saved")
    consumer = consume("saved", stores=True)
    consumer.cache.Delete(cache_pb2.DeleteRequest(key=consumer.key("k"), delete={"removes": True}), **WAITING)
    page = consumer.page()
    eventually(lambda: consumer.figures().keys, "a report")
    backup = command(cluster, f"backup create {tmp_path} -n saved")
    restore = f"backup restore {backup['backup']} -n saved"

    assert "had not stored 1 change" in backup["warnings"][0]
    assert "has consumers" in command(cluster, restore, 3)["error"]
    assert "has consumers" in command(cluster, f"{restore} --dry-run", 3)["error"]
    consumer.set(drop_consumer="c", discard_changes=True)
    assert "keeps changes for c" in command(cluster, restore)["notes"][-1]
    consumer.put("after")
    assert list(seen(consumer.take())) == ["after"]
    assert refusal(lambda: consumer.page(consumer_id=page.consumer_id))[0] is Reason.UNKNOWN_CONSUMER
    command(cluster, f"{restore} --as beside")
    assert not command(cluster, "namespace show beside")["consumers"]


def test_below_their_feature_level_all_uses_of_queues_name_the_upgrade(tmp_path):
    """No refused write has an effect. After the upgrade, the same channel can use them."""
    with running(tmp_path, nodes=1, extra="initial_level = 3") as old, old.nodes[1].channel() as channel:
        cache, changes = CacheStub(channel), ChangesStub(channel)
        key, step = {"key": b"k"}, {"key": b"k", "delete": {"removes": True}}
        cache.Put(cache_pb2.PutRequest(key=key, value_text="v"), **WAITING)
        calls = [
            (cache.Put, cache_pb2.PutRequest(key=key, put={"cached": True})),
            (cache.Delete, cache_pb2.DeleteRequest(key=key, delete={"removes": True})),
            (cache.Txn, cache_pb2.TxnRequest(txn={"then": [step]})),
            (changes.Take, pb.ChangesTakeRequest(consumer="c")),
            (changes.Wait, pb.ChangesWaitRequest(key=b"k")),
        ]
        for method, request in calls:
            assert "cluster upgrade" in refusal(partial(method, request, timeout=20))[1]
        assert "upgrade" in refusal(lambda: Consumer(channel, "default"))[1]
        assert cache.Get(cache_pb2.GetRequest(key=key), **WAITING).item.value == b"v"
        command(old, "cluster upgrade --finalize")
        assert not seen(Consumer(channel, "default").take())


def test_a_change_does_not_succeed_while_a_shard_lacks_it(cluster, consume):
    """That shard could acknowledge writes before it learns of the consumer, or evict after `noevict`."""
    command(cluster, "namespace create partial --hashed --shards 3 --replicas 1")
    consumer = consume("partial")
    request = placement_pb2.SetNamespaceRequest(name="partial", set_consumer={"name": "second"})
    cluster.nodes[1].kill()

    def fails():
        failure = consumer.placement.SetNamespace.future(request, timeout=2).exception()
        assert failure is not None
        return "some shards may not keep its changes" in failure.details()

    eventually(fails, "a leader of the placement group")
    keep = placement_pb2.SetNamespaceRequest(name="partial", eviction="EVICTION_NOEVICT")
    failure = consumer.placement.SetNamespace.future(keep, timeout=1).exception()
    assert failure is not None
    assert re.search(r"shard \d+ has not confirmed", failure.details())
    cluster.start()
    assert consumer.set(eviction="EVICTION_NOEVICT").namespace.eviction == keep.eviction
    assert len(consumer.set(set_consumer={"name": "second"}).namespace.consumers) == 2


def test_many_ranges_get_smaller_pages(cluster):
    """So a consumer's memory does not grow with `parallel`."""
    command(
        cluster, "namespace create wide --replicas 1 " + " ".join(f"--cut {c}" for c in "bcdefghijklmnop")
    )
    pages = []
    with holdfast.connect_blocking(cluster.endpoints, namespace="wide", timeout_s=60) as client:
        consumer = client.changes.create("c")
        client.put_many({f"a{n}": "v" * 300_000 for n in range(4)})
        client.changes.follow(consumer, pages.append, once=True, parallel=16)

    assert [len(page.changes) for page in pages] == [2, 2]


def test_a_reader_begins_while_the_first_shard_is_down(cluster):
    """It would get its first lease there."""
    command(cluster, "namespace create headless --replicas 1 --cut b --cut c")
    with holdfast.connect_blocking(cluster.endpoints, namespace="headless", timeout_s=60) as client:
        client.changes.create("c")
        client.put_many(dict.fromkeys("abc", "v"))
        homes = [shard["replicas"][0] for shard in command(cluster, "shard list -n headless")]
        assert len(set(homes)) > 1
        cluster.nodes[homes[0]].kill()
        try:
            with pytest.raises(ZeroDivisionError):
                client.changes.follow("c", lambda page: 1 / 0)
        finally:
            cluster.start()


def test_a_wait_during_a_copy_does_not_vouch_for_a_key_with_a_deadline(cluster, consume):
    """A job keeps the row of such a key. The shard has changed since the queue began."""
    command(cluster, "namespace create early --shards 1")
    command(cluster, "put k v --ttl 1h -n early")
    consumer = consume("early", stores=True, copies=True)
    consumer.put("other")
    waiting = consumer.wait("k")
    assert refusal(consumer.wait("k", timeout=1).result)[0] is Reason.DEADLINE

    consumer.confirm(consumer.take())

    assert refusal(waiting.result)[0] is Reason.UNKNOWN_CONSUMER
