"""Unary calls of grpcio, with its limits and retries. tests/virtual/test_unary.py has the operations."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import cache_pb2_grpc, types_pb2

from tests.integration.direct import Node, error_of, text_key
from tests.integration.process_cluster import ProcessCluster, running

pytestmark = pytest.mark.slow

# The longest possible keys: each shard in an error has two of them.
CUTS = tuple(letter * 1024 for letter in "gmt")
RETRIES = {
    "methodConfig": [
        {
            "name": [{"service": "holdfast.v1.Cache"}],
            "retryPolicy": {
                "maxAttempts": 5,
                "initialBackoff": "0.1s",
                "maxBackoff": "1s",
                "backoffMultiplier": 2,
                "retryableStatusCodes": ["UNAVAILABLE"],
            },
        }
    ]
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("unary"), splits=CUTS) as cluster:
        yield cluster


def test_a_large_error_is_delivered_completely(cluster: ProcessCluster) -> None:
    """Reason and outcome reach the client although the shards in the error would exceed its limits.

    The same holds for a message that contains text of the caller.
    """
    with Node(cluster.nodes[2].address) as node:
        keys = [pb.Compare(key=key, exists=False) for key in (b"a", b"h", b"n", b"x")]
        with pytest.raises(grpc.RpcError) as wide:
            node.cache.Txn(pb.TxnRequest(txn=pb.Txn(compares=keys)), timeout=10)
        name = 'grün 100%\n\t"' + "€" * 900
        with pytest.raises(grpc.RpcError) as unknown:
            node.cache.Get(pb.GetRequest(key=text_key("a", name)), timeout=10)

    assert wide.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert error_of(wide.value).reason == types_pb2.REASON_CROSS_SHARD
    assert error_of(wide.value).shards[0].end == CUTS[0].encode()
    assert error_of(unknown.value).reason == types_pb2.REASON_UNKNOWN_NAMESPACE
    assert "grün 100%" in unknown.value.details()


def test_a_failed_condition_returns_the_revision_through_any_node(cluster: ProcessCluster) -> None:
    """A follower returns the same error as the leader."""
    with Node(cluster.nodes[1].address) as first:
        revision = first.put("taken", "1").revision
    request = pb.CompareAndSetRequest(key=text_key("taken"), value_text="2")
    for place in cluster.nodes.values():
        with Node(place.address) as node, pytest.raises(grpc.RpcError) as refusal:
            node.cache.CompareAndSet(request, timeout=10)
        assert error_of(refusal.value).revision == revision


def test_increments_repeated_by_grpc_are_applied_once(cluster: ProcessCluster) -> None:
    """With a request id, every increment succeeds and is applied once.

    The client has the usual retry policy and loses its leader repeatedly.
    """
    cluster.wait_ready()
    options = [("grpc.service_config", json.dumps(RETRIES)), ("grpc.use_local_subchannel_pool", 1)]
    session, sequence = os.urandom(16), 0
    key = text_key("a/counted")
    for _ in range(3):
        leader = cluster.leader()
        others = [place.address for place in cluster.nodes.values() if place is not leader]
        target = "ipv4:" + ",".join([leader.address, *others])
        with grpc.insecure_channel(target, options=options) as channel:
            stub = cache_pb2_grpc.CacheStub(channel)
            stamp_ms = stub.Get(pb.GetRequest(key=key), timeout=10).header.stamp_ms
            calls = []
            for _ in range(100):
                sequence += 1
                name = pb.RequestId(session=session, sequence=sequence, not_after_ms=stamp_ms + 60_000)
                request = pb.IncrementRequest(key=key, increment=pb.Increment(by=1), request_id=name)
                calls.append(stub.Increment.future(request, timeout=30))
                if sequence % 100 == 50:
                    leader.signal(signal.SIGKILL)
            numbers = sorted(call.result().number for call in calls)
        assert numbers == list(range(sequence - 99, sequence + 1))
        leader.reap()
        cluster.start()


def test_rows_are_applied_once_while_their_leader_dies(cluster: ProcessCluster) -> None:
    """A row that was applied twice would fail its condition. gRPC sends and repeats calls at all nodes.

    gRPC cannot see that rows were refused during a long election, so the caller repeats such a call.
    """
    cluster.wait_ready()
    leader, session = cluster.leader(), os.urandom(16)
    config = json.dumps({**RETRIES, "loadBalancingConfig": [{"round_robin": {}}]})
    options = [("grpc.service_config", config), ("grpc.use_local_subchannel_pool", 1)]
    with grpc.insecure_channel(f"ipv4:{cluster.endpoints}", options=options) as channel:
        stub = cache_pb2_grpc.CacheStub(channel)
        until = stub.Get(pb.GetRequest(key=text_key("a")), timeout=10).header.stamp_ms + 60_000
        requests, calls = [], []
        for first in range(1, 1200, 40):
            rows = [
                pb.PutRow(key_text=f"{'ahnx'[row % 4]}/once/{row}", put={"if_absent": True})
                for row in range(first, first + 40)
            ]
            unanswered = (at for at, call in enumerate(calls) if not call.done() or call.result().failed)
            oldest = 1 + 40 * next(unanswered, len(calls))
            name = pb.RequestId(session=session, sequence=first, not_after_ms=until, answered_below=oldest)
            requests.append(pb.PutManyRequest(rows=rows, request_id=name))
            calls.append(stub.PutMany.future(requests[-1], timeout=30))
            if len(calls) == 20:
                calls[0].result()
                leader.signal(signal.SIGKILL)
        results = []
        for request, call in zip(requests, calls, strict=True):
            response = call.result()
            while any(row.error.reason == types_pb2.REASON_NO_QUORUM for row in response.results):
                assert response.header.stamp_ms < until, "no leader was elected"
                response = stub.PutMany(request, timeout=30)
            results += response.results
    leader.reap()
    cluster.start()

    assert [result.error.message for result in results if not result.revision or result.error.reason] == []
    assert [result.sequence for result in results] == list(range(1, 1201))
