"""The placement leader refuses a change whose result would not fit the nodes' memory, also in a dry run."""

import asyncio
import random

import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast.errors import Reason
from holdfast_node.process import server
from holdfast_node.quotas import memory

from tests.virtual.scenarios import nodes_of, with_cluster
from tests.virtual.stubs import error_of

pytestmark = pytest.mark.slow

KEYS_BYTES_MAX = 3 << 20
"""A node then holds 2500 uncompressed values that it may not evict, but not 3000."""
NOEVICT, EVICT = "EVICTION_NOEVICT", "EVICTION_CLOCK"
COMMON = random.Random(0).randbytes(900)


@pytest.fixture(autouse=True)
def _little_memory(monkeypatch):
    monkeypatch.setattr(memory, "capacity", lambda _: KEYS_BYTES_MAX)


async def fill(cluster, name, count, **settings):
    """Creates a namespace with values of 900 bytes, which a dictionary shrinks to almost nothing."""
    await cluster.create(name, **{"replicas": 1, "eviction": NOEVICT} | settings)
    client = await cluster.client(name)
    for first in range(0, count, 500):
        await client.put_many({f"k{n}": b"%d%b" % (n, COMMON) for n in range(first, first + 500)})
        await asyncio.sleep(3)


async def refusal(cluster, method, **fields):
    """Returns the error of a call, which its dry run must give too."""
    dry, real = [await error_of(cluster.ask(method, dry_run=each, **fields)) for each in (True, False)]
    assert dry == real
    assert real.reason == Reason.CONDITION_FAILED
    return real.message


@with_cluster(1)
async def test_compression_stays_on_if_the_values_fit_only_compressed_however_that_is_spelled(cluster):
    await fill(cluster, "fleet", 3000)

    assert "node 1 would need" in await refusal(cluster, "SetNamespace", name="fleet", uncompressed=True)

    await refusal(cluster, "SetNamespace", name="fleet", eviction="EVICTION_EXPIRING", uncompressed=True)
    await cluster.ask("SetNamespace", name="fleet", eviction=EVICT, uncompressed=True)
    await refusal(cluster, "SetNamespace", name="fleet", eviction=NOEVICT)


@with_cluster(1)
async def test_of_two_changes_that_fit_only_alone_one_is_refused(cluster):
    """The reports do not show the first change yet."""
    for name in ("one", "two"):
        await fill(cluster, name, 1500)

    changes = (cluster.ask("SetNamespace", name=name, uncompressed=True) for name in ("one", "two"))
    outcomes = await asyncio.gather(*changes, return_exceptions=True)

    assert sum(isinstance(each, Exception) for each in outcomes) == 1


@with_cluster(2)
async def test_replicas_go_only_where_they_fit_and_a_drain_warns(cluster):
    for name in ("one", "two"):
        await fill(cluster, name, 1500, uncompressed=True)
    (one,), (two,) = await cluster.shards("one"), await cluster.shards("two")
    assert nodes_of(one) != nodes_of(two)

    assert "shard" in await refusal(cluster, "SetNamespace", name="one", replicas=2)
    assert "would need" in await refusal(cluster, "MoveShard", group=one.group, nodes=nodes_of(two))
    drained = await cluster.ask("SetNode", node=nodes_of(one)[0], draining=True)
    assert f"Warning: no node has the memory for another replica of shard {one.group}" in drained.explanation


@with_cluster(1)
async def test_a_budget_warns_like_a_quota_and_so_does_a_merge_that_exceeds_it(cluster):
    await fill(cluster, "pages", 1500, eviction=EVICT, cuts=[b"k2"])
    await cluster.ask("SetNamespace", name="pages", budget_bytes=1 << 20)
    left, right = await cluster.shards("pages")

    merged = await cluster.ask("MergeShards", group=left.group, other=right.group, dry_run=True)
    assert "keys are evicted until it fits" in merged.warnings[0]

    await cluster.ask("SetNamespace", name="pages", budget_bytes=2 << 20)
    await cluster.carry_out("MergeShards", group=left.group, other=right.group)
    lowered = await cluster.ask("SetNamespace", name="pages", budget_bytes=1 << 20, dry_run=True)
    assert "Warning: shard" in lowered.explanation


@with_cluster(1, is_started=False)
async def test_finalizing_is_refused_while_the_keys_that_default_would_keep_do_not_fit(cluster, monkeypatch):
    with monkeypatch.context() as before:
        before.setattr(server, "LEVEL_MAX", LEVEL_MIN)
        await cluster.start(init=True)
    await cluster.nodes[1].stop()
    await cluster.start()
    client, rng = await cluster.client(), random.Random(1)
    for first in range(0, 3000, 500):
        await client.put_many({f"k{n}": rng.randbytes(900) for n in range(first, first + 500)})
        await asyncio.sleep(3)
    await cluster.create("fleet", replicas=1, eviction=NOEVICT, uncompressed=True)
    await (await cluster.client("fleet")).put_many({f"k{n}": COMMON for n in range(2300)})
    await asyncio.sleep(5)

    assert "--eviction lru" in (await error_of(cluster.ask("FinalizeUpgrade"))).message

    await cluster.ask("SetNamespace", name="default", eviction_policy="lru")
    assert (await cluster.ask("FinalizeUpgrade")).changed
