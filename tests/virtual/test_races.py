"""Races that the users of promises.py have found under random faults, each forced by a script."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest
from holdfast.patterns._outages import cluster as outages
from holdfast.patterns._outages.shards import CACHE_TIMEOUT_S, WaitPolicy

from tests.virtual.promises import snapshot_of
from tests.virtual.scenarios import slow_disks, with_cluster


@with_cluster()
async def test_the_snapshot_of_a_watch_at_a_late_follower_has_an_acknowledged_write(cluster):
    """The followers hear of each commit later than the client does."""
    leader, client = await cluster.leader(), await cluster.client()
    for follower in cluster.others(leader):
        cluster.links(leader, follower.number).change(delay_s=0.05)

    for number in range(6):
        written = await client.put("setting", str(number))

        assert await snapshot_of(client, "setting") == {b"setting": written.revision}


@pytest.mark.parametrize("options", [{}, {"eviction_policy": "lru"}], ids=["default", "lru"])
@with_cluster()
async def test_a_new_namespace_has_leaders_when_its_creation_is_reported(cluster, options):
    with slow_disks(*cluster.nodes.values(), seconds=0.02):
        await cluster.create("new", **options)
        replicas = await cluster.admin.all_replicas()

    (shard,) = await cluster.shards("new")
    assert shard.group in [replica.group for replica in replicas if replica.is_leader]


@pytest.mark.parametrize("disk_s", [0.15, 0.3, 0.5])
@with_cluster()
async def test_a_web_session_waits_for_a_slow_election(cluster, disk_s):
    """Meanwhile the followers hold the call, which must not count as their failure."""
    leader, client = await cluster.leader(), await cluster.client()
    await client.put("session", "logged in")
    known = outages.Cluster.of(client)

    with slow_disks(*cluster.others(leader), seconds=disk_s):
        cluster.nodes[leader].kill()
        await asyncio.sleep(0.01)
        load = partial(client.get, "session")
        answer = await known.attempt(b"session", load, CACHE_TIMEOUT_S, wait_policy=WaitPolicy.INSIST)

    assert answer is not None
    assert answer.value == b"logged in"
