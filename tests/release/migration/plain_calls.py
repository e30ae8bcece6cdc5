"""Calls that the nodes of every release understand. Today's SDK refuses a cluster below the floor."""

from __future__ import annotations

from typing import Any

import grpc
from holdfast.v1 import cache_pb2, cache_pb2_grpc

from tests.integration.process_cluster import NodeProcess, eventually

TIMEOUT_S = 10


def put(node: NodeProcess, namespace: str, key: str, value: str, timeout_s=TIMEOUT_S, **options: Any) -> int:
    """Returns the revision. Raises RpcError."""
    request = cache_pb2.PutRequest(key=cache_pb2.Key(namespace=namespace, key=key.encode()))
    request.put.MergeFrom(cache_pb2.Put(value=value.encode(), **options))
    with node.channel() as channel:
        return cache_pb2_grpc.CacheStub(channel).Put(request, timeout=timeout_s).revision


def put_patiently(node: NodeProcess, namespace: str, key: str, value: str) -> int:
    """Retries until the put is acknowledged, since the shard may have no leader for a while."""
    revisions = []

    def is_acknowledged() -> bool:
        try:
            revisions.append(put(node, namespace, key, value))
        except grpc.RpcError:
            return False
        return True

    eventually(is_acknowledged, f"the put of {key} in {namespace} is acknowledged")
    return revisions[0]


def serves_reads(node: NodeProcess) -> bool:
    """Whether the node answers a linearizable read."""
    assert node.is_running(), node.log()
    request = cache_pb2.GetRequest(key=cache_pb2.Key(namespace="default", key=b"any"))
    with node.channel() as channel:
        try:
            cache_pb2_grpc.CacheStub(channel).Get(request, timeout=TIMEOUT_S)
        except grpc.RpcError:
            return False
    return True
