"""Consumers with generated stubs get every change of a namespace from real nodes."""

from __future__ import annotations

from contextlib import ExitStack, closing

import grpc
import holdfast
import pytest
from holdfast.v1 import cache_pb2, placement_pb2
from holdfast.v1 import changes_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.changes_pb2_grpc import ChangesStub
from holdfast.v1.placement_pb2_grpc import PlacementStub

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command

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
        request = placement_pb2.SetNamespaceRequest(name=namespace, set_consumer={"name": "c", **settings})
        PlacementStub(channel).SetNamespace(request, **WAITING)

    def take(self):
        """The pages of one round."""
        pages = []
        while not pages or pages[-1].next:
            start = {"from": pages[-1].next if pages else b""}
            request = pb.ChangesTakeRequest(namespace=self.namespace, consumer="c", text=True, **start)
            pages.append(self.changes.Take(request, **WAITING))
        return pages

    def confirm(self, pages):
        requests = [
            pb.ChangesConfirmRequest(namespace=self.namespace, receipt=page.receipt) for page in pages
        ]
        return sum(self.changes.Confirm(each, **WAITING).confirmed for each in requests if each.receipt)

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
    consumer.take()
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
    consumer.take()
    with holdfast.connect_blocking(cluster.endpoints, namespace="full", timeout_s=60) as client:
        client.put("large", bytes(1 << 20))
        with pytest.raises(holdfast.OutOfSpaceError, match="consumer c"):
            client.put("next", "v")
        consumer.confirm(consumer.take())
        assert client.put("next", "v")
