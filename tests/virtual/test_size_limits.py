"""Limits on the keys of a namespace. tests/integration/test_size_limits.py has one that is full."""

from __future__ import annotations

import grpc
import pytest

from tests.virtual.scenarios import with_cluster
from tests.virtual.stubs import failure_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow


@with_cluster()
async def test_a_cache_evicts_at_its_limit_under_a_bulk_load(cluster):
    """No write fails, and most of the limit is used."""
    await cluster.create("cache", hashed=True, shards=4, limits={"keys": 1000})
    client = await cluster.client("cache")
    await client.put_many({f"k{i:05}": b"v" for i in range(6000)}, ttl_ms=3_600_000)

    async def is_near_the_limit():
        return 850 <= len([item async for item in client.scan(keys_only=True)]) <= 1000

    await until(is_near_the_limit, "it holds about its limit")


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"limits": {"keys": 0}}, "must not be 0"),
        ({"limits": {"bytes": 100}}, "must be 1024.."),
        ({"drop_limits": ["size"]}, "is none of bytes, keys"),
        ({"limits": {"keys": 5}, "drop_limits": ["keys"]}, "names keys"),
    ],
)
@with_cluster(1)
async def test_a_stub_cannot_set_a_limit_without_a_meaning(cluster, fields, text):
    """Zero could mean nothing or everything."""
    failure = await failure_of(cluster.ask("SetNamespace", name="default", **fields))

    assert failure.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert text in failure.details()
