"""What a node serves after a kill and a restart."""

from __future__ import annotations

import asyncio

import pytest
from holdfast import Level
from holdfast_chaos.cluster.admin import RETIRE
from holdfast_raft.platform.asyncio_runner import AsyncioRunner
from holdfast_raft.wal.committed_index import CommittedIndexes
from holdfast_raft.wal.inspect import first_wal_id

from tests.virtual.scenarios import NOTED_S, with_cluster

pytestmark = pytest.mark.slow

KEYS = [f"any/{n:02}" for n in range(20)]


@with_cluster()
async def test_a_single_restarted_node_serves_its_data_with_their_age(cluster):
    """Only one node is running again. ANY reads need no quorum, and return all older writes."""
    async with await cluster.client() as client:
        for key in KEYS:
            await client.put(key, b"acknowledged")
    await asyncio.sleep(NOTED_S)
    for node in cluster.nodes.values():
        node.kill()

    for alone in cluster.nodes.values():
        alone.start()
        async with await cluster.client(endpoints=alone.address, level=Level.ANY) as client:
            for reading in await client.get_many(KEYS):
                assert reading.value == b"acknowledged"
                assert reading.served.age_ms is not None
            assert [item.key.decode() async for item in client.scan(prefix="any/")] == KEYS
        assert not await alone.is_ready()  # it has no quorum
        alone.kill()


@pytest.fixture
def hung_loops(monkeypatch):
    """In the processes of these loops, no sync of the WAL ends. Their other files are still written."""
    loops, submit = set(), AsyncioRunner.on_wal_thread

    def submit_unless_hung(runner, job, done):
        if asyncio.get_running_loop() not in loops:
            submit(runner, job, done)

    monkeypatch.setattr(AsyncioRunner, "on_wal_thread", submit_unless_hung)
    return loops


@with_cluster()
async def test_a_node_starts_whose_wal_has_synced_neither_a_new_shard_nor_its_parts(cluster, hung_loops):
    """It has noted the first position of the parts, and its WAL knows no group at all."""
    await cluster.hear_of((await cluster.join()).id)  # it will lead the shard
    follower = await cluster.join()
    await cluster.hear_of(follower.id)
    hung_loops.add(follower.loop)
    await cluster.create("new")
    (whole,) = await cluster.shards("new")
    plan = await cluster.admin.split(whole.group, b"m")
    assert await cluster.admin.wait_for_phase(plan, [RETIRE], 30)
    await asyncio.sleep(NOTED_S)
    follower.kill()
    notes = CommittedIndexes.read(follower.disk, first_wal_id(follower.disk))
    assert any(group > whole.group for group in notes)

    await cluster.start()

    await cluster.admin.wait_for_plan(plan)
    await cluster.verify()
