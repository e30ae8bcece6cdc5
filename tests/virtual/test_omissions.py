"""A write that leaves out its amount, its TTL or its bounds is refused."""

from __future__ import annotations

import pytest
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.arguments import key_range
from holdfast.errors import InvalidError
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL

from tests.virtual.scenarios import with_cluster
from tests.virtual.stubs import error_of

KEY = {"key_text": "n"}


@with_cluster(4, splits=["m"])
async def test_every_node_refuses_an_omission_also_in_a_transaction_and_across_shards(cluster):
    client = await cluster.client()
    await client.put_many({"a": "1", "n": "1"}, ttl=600)
    before = [item[:3] async for item in client.scan()]

    for node in cluster.nodes:
        cache = cluster.stubs(node).cache
        for field, call, request in (
            ("touch.ttl_ms", cache.Touch, pb.TouchRequest(key=KEY)),
            ("increment.by", cache.Increment, pb.IncrementRequest(key=KEY)),
            ("delete.range", cache.Delete, pb.DeleteRequest(delete={"range": {}, "paged": True})),
            ("all_keys", cache.Delete, pb.DeleteRequest(all_keys=True, prefix_text="a")),
            ("key", cache.Delete, pb.DeleteRequest(all_keys=True, key=KEY)),
            (
                "txn.then[0].touch.ttl_ms",
                cache.Txn,
                pb.TxnRequest(txn={"then": [{"key": b"n", "touch": {}}]}),
            ),
            (
                "txn_text.otherwise[0].increment.by",
                cache.Txn,
                pb.TxnRequest(txn_text={"otherwise": [{**KEY, "increment": {}}]}),
            ),
        ):
            assert (await error_of(call(request))).field == field

    assert [item[:3] async for item in client.scan()] == before
    assert (await client.get("n")).ttl_ms


@with_cluster(1)
async def test_an_older_client_is_refused_only_after_the_upgrade_is_finalized(cluster, contexts):
    client = await cluster.client()
    await client.put("n", "1", ttl=600)
    # These are the bytes that 0.7.0 sends.
    kinds = [pb.Operation(touch={}).SerializeToString(), pb.Operation(increment={}).SerializeToString()]
    writes = [*((b"n", kind) for kind in kinds), (b"", wire.delete_range(key_range(), True))]

    def send(key, kind):
        return client._backend.submit("default", key, key, kind, 0, 5.0)

    for key, kind in writes:
        with pytest.raises(InvalidError, match=r"is required|needs a prefix"):
            await send(key, kind)
    for context in contexts:
        context.feature_level = SAFE_DEFAULTS_LEVEL - 1
    results = [(await send(key, kind))[0] for key, kind in writes]

    assert (results[1].number, results[2].deleted) == (1, 1)


@pytest.mark.parametrize("bounds", [{}, {"prefix": b""}, {"start": "", "end": "z"}, {"end": ""}])
@with_cluster(1, splits=["m"])
async def test_the_sdk_refuses_an_empty_bound_which_no_shard_could_notice(cluster, bounds):
    client = await cluster.client()
    await client.put_many({b"\0": "1", b"n": "1", b"\xff": "1"})

    with pytest.raises(InvalidError, match="all_keys=True"):
        await client.delete_range(**bounds)

    assert await client.delete_range(all_keys=True) == 3
