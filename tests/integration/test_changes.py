"""Commands on a namespace with a consumer. tests/virtual/test_changes.py has the queues themselves."""

from __future__ import annotations

from contextlib import ExitStack, closing

import grpc
import pytest
from holdfast._shared.protocol import wire
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2, placement_pb2, types_pb2
from holdfast.v1 import changes_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.changes_pb2_grpc import ChangesStub
from holdfast.v1.placement_pb2_grpc import PlacementStub

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow

WAITING = {"timeout": 60, "wait_for_ready": True}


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


def refusal(act):
    """The reason and the message with which a call fails."""
    with pytest.raises(grpc.RpcError) as caught:
        act()
    found = wire.failure(
        types_pb2.Error.FromString(dict(caught.value.trailing_metadata())[wire.ERROR_METADATA])
    )
    return found.reason, found.message


def test_a_namespace_is_shown_with_its_refused_changes(cluster, consume):
    command(cluster, "namespace create refusing")
    consumer = consume("refusing", stores=True)
    consumer.put("bad")
    consumer.confirm(consumer.take(), refusals=[{"key": b"bad", "reason": "too long"}])
    eventually(lambda: consumer.figures().refused, "a report")

    assert command(cluster, "namespace show refusing")["consumers"][0]["backlog"]["refused"] == 1


def test_a_restore_keeps_the_consumer_and_tells_it(cluster, consume, tmp_path):
    """The backup warns of what it lacks, and no restore replaces a queue."""
    command(cluster, "namespace create saved")
    consumer = consume("saved", stores=True)
    consumer.cache.Delete(cache_pb2.DeleteRequest(key=consumer.key("k"), delete={"removes": True}), **WAITING)
    consumer.put("pending")
    page = consumer.page()
    eventually(lambda: consumer.figures().keys == 2, "a report")
    backup = command(cluster, f"backup create {tmp_path} -n saved")
    restore = f"backup restore {backup['backup']} -n saved"

    assert "had not stored 2 changes" in backup["warnings"][0]
    assert "has consumers" in command(cluster, restore, 3)["error"]
    assert "has consumers" in command(cluster, f"{restore} --dry-run", 3)["error"]
    consumer.set(drop_consumer="c", discard_changes=True)
    command(cluster, "namespace delete saved --confirm saved")
    assert "keeps changes for c" in command(cluster, restore)["notes"][-1]
    consumer.put("after")
    (new,) = command(cluster, "consumer list -n saved")
    for known in ({}, {"consumer_id": new["id"]}):
        reason, message = refusal(lambda known=known: consumer.page(**known))
        assert (reason, "holdfast consumer resume c -n saved" in message) == (Reason.UNKNOWN_CONSUMER, True)
    command(cluster, "consumer resume c -n saved")
    assert sorted(seen(consumer.take())) == ["after", "pending"]
    assert refusal(lambda: consumer.page(consumer_id=page.consumer_id))[0] is Reason.UNKNOWN_CONSUMER
    command(cluster, f"{restore} --as beside")
    assert not command(cluster, "namespace show beside")["consumers"]
