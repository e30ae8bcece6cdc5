"""The calls of `client.changes` share the leases of their client."""

from __future__ import annotations

import holdfast
import pytest

from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow


@with_cluster(1)
async def test_take_shares_the_lease_of_a_follow_of_the_same_client_only(cluster):
    client, other, taken = await cluster.client(), await cluster.client(), []
    await client.changes.create("search")
    await client.put("k", "v")

    async def handle(_):
        taken.extend((await client.changes.take("search")).changes)
        with pytest.raises(holdfast.HoldfastError, match="reader"):
            await other.changes.take("search")

    await client.changes.follow("search", handle, once=True)

    assert [change.key for change in taken] == [b"k"]
