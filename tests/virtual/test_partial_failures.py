"""What nodes and commands do about broken links and starved nodes. test_half_broken.py has the callers."""

from __future__ import annotations

import asyncio
import random
from contextlib import asynccontextmanager
from unittest.mock import patch

import holdfast
import pytest
from holdfast._admin import recovery, survey
from holdfast._admin.connection import Connection
from holdfast._shared.status.problems import UNAVAILABLE, find_problems
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import cluster_pb2, placement_pb2, types_pb2
from holdfast_chaos.cluster.layout import FIRST_GROUP
from holdfast_chaos.cluster.links import between

from tests.virtual.network import Network
from tests.virtual.scenarios import paused, slow_disks, with_cluster
from tests.virtual.stubs import error_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow

SPLITS = [str(number) for number in range(1, 9)]
PATIENT = "raft.heartbeat_ms = 1000\nraft.election_min_ms = 3000\nraft.election_max_ms = 6000\n"


async def at_once(awaited):
    """Fails if it takes 0.1 s of virtual time."""
    async with asyncio.timeout(0.1):
        return await awaited


def elections(cluster) -> int:
    return sum("leading in term" in line for line in cluster.world.log)


# ---- leaders ----


@with_cluster(splits=SPLITS, is_started=False)
async def test_leaders_stay_at_the_node_that_reaches_all_and_spread_again_when_the_link_works(cluster):
    await cluster.start(init=True)
    cluster.links.cut(between([1], [2]))
    await asyncio.sleep(3)
    assert set((await cluster.admin.leaders()).values()) == {3}
    before = elections(cluster)

    await asyncio.sleep(15)
    assert elections(cluster) == before, "the planner does not move them back"
    assert all([await node.is_ready() for node in cluster.nodes.values()])
    await cluster.finds("It misses 2 (", at=3, kind="link-broken", node=1)

    cluster.links.heal()

    async def are_spread():
        return set((await cluster.admin.leaders()).values()) == {1, 2, 3}

    await until(are_spread, "each node leads")


@pytest.mark.parametrize("end", ["kill", "pause", "lose_power"])
@with_cluster(5, splits=SPLITS)
async def test_unreachable_node_does_not_trigger_other_leader_transfers(cluster, end):
    getattr(cluster.nodes[5], end)()
    await asyncio.sleep(6)
    assert "node.hands_over" not in "".join(cluster.world.log)


@with_cluster()
async def test_a_transfer_to_a_replica_that_is_far_behind_holds_up_no_write(cluster):
    await cluster.lead(1)
    with paused(cluster.nodes[2]):
        await cluster.stubs(1).put("k", "missed")
        transfer = asyncio.create_task(error_of(cluster.ask("TransferLeader", group=FIRST_GROUP, to_node=2)))
        await asyncio.sleep(0.1)
        written = await at_once(cluster.stubs(1).put("k", "next"))
        await transfer
    assert (await cluster.stubs(1).get("k")).item.revision == written.revision


@with_cluster(5, splits=SPLITS)
async def test_a_node_that_stops_gets_no_leadership_back_for_a_broken_link(cluster):
    cluster.links.cut(between([1], [2]))
    await asyncio.sleep(4)
    with slow_disks(cluster.nodes[4], seconds=0.1):
        await cluster.nodes[3].stop()
    assert "leading in term" not in cluster.log_of(3).partition("node.closing")[2]


@with_cluster(settings=PATIENT)
async def test_long_timeouts_make_no_replica_behind_and_no_election_too_long(cluster):
    await cluster.lead(1)
    await asyncio.sleep(5)
    call = cluster.stubs(2).watch.Watch()
    await call.write(pb.WatchRequest(watch=1, start=pb.WatchStart(range=pb.KeyRange())))
    assert not (await call.read()).HasField("cancelled")
    call.cancel()

    cluster.nodes[1].lose_power()
    await asyncio.sleep(2)
    request = pb.PutRequest(key={"key_text": "k"}, put={"value": b"v"})
    await asyncio.gather(*(cluster.stubs(number).cache.Put(request, timeout=20) for number in (2, 3)))


# ---- refusals ----


@with_cluster()
async def test_a_leader_behind_a_slow_link_is_not_unreachable(cluster):
    await cluster.lead(1)
    for source, target in between([1], [2]):
        cluster.links(source, target).change(delay_s=0.3)
    await asyncio.sleep(3)
    for _ in range(3):
        await cluster.stubs(2).put("k", "v")


@with_cluster(5)
async def test_a_node_that_reaches_only_the_leader_of_a_shard_serves_it(cluster):
    await cluster.lead(3)
    cluster.links.cut(between([4, 5], [1, 2]))
    await asyncio.sleep(4)
    await cluster.stubs(4).put("k", "v")
    assert (await cluster.stubs(4).get("k")).item.value == b"v"


@with_cluster(is_started=False)
async def test_a_node_that_cannot_reach_the_leaders_main_port_refuses_writes_at_once_and_serves_reads(
    cluster,
):
    connect, is_blocked = Network.connect, True

    async def through_firewall(network, loop, address):
        while is_blocked and (loop.party, address[1]) == (2, cluster.nodes[1].spec.port):  # noqa: ASYNC110
            await asyncio.sleep(1)
        return await connect(network, loop, address)

    with patch.object(Network, "connect", through_firewall):
        await cluster.start(init=True)
        await cluster.lead(1)
        await cluster.stubs(1).put("k", "v")
        await error_of(cluster.stubs(2).put("k", "first"))

        refusal = await at_once(error_of(cluster.stubs(2).put("k", "second")))
        assert (refusal.reason, refusal.outcome) == (types_pb2.REASON_NO_QUORUM, types_pb2.OUTCOME_REFUSED)
        assert "cannot reach the leader" in refusal.message
        assert (await cluster.stubs(2).get("k")).item.value == b"v"

        is_blocked = False
        await asyncio.sleep(3)
        await cluster.stubs(2).put("k", "third")


@with_cluster(5)
async def test_a_minority_of_several_nodes_refuses_at_once_what_needs_the_majority(cluster):
    """As the processes of a host that is cut off. They still hear each other."""
    await cluster.stubs(1).put("k", "v")
    cluster.links.cut(between([1, 4], [2, 3, 5]))
    await asyncio.sleep(3)

    for number in (1, 4):
        stubs = cluster.stubs(number)
        for call in (
            stubs.put("k", "w"),
            stubs.get("k"),
            cluster.ask("SetNode", at=number, node=1, weight=5),
        ):
            refusal = await at_once(error_of(call))
            assert (refusal.reason, refusal.outcome) == (
                types_pb2.REASON_NO_QUORUM,
                types_pb2.OUTCOME_REFUSED,
            )
        assert (await stubs.get("k", level=types_pb2.LEVEL_ANY)).item.value == b"v"


# ---- commands ----


@asynccontextmanager
async def with_node_1_cut_off(cluster, endpoints):
    cluster.links.cut(between([1], [2, 3]))
    await asyncio.sleep(6)
    async with Connection.to(endpoints, 5) as admin:
        yield admin


@with_cluster()
async def test_commands_take_the_view_of_the_majority(cluster):
    async with with_node_1_cut_off(cluster, cluster.endpoints) as admin:
        problems = list(find_problems(await survey.overview(admin)))
        assert [(problem.kind, problem.node) for problem in problems] == [("node-cut-off", 1)]
    async with Connection.to(cluster.endpoints, 5) as admin:
        status = await admin.get_status(cluster_pb2.GetStatusRequest())
        assert UNAVAILABLE.isdisjoint(finding.kind for finding in status.findings)
    async with Connection.to(cluster.endpoints, 5) as admin:
        assert not (await recovery.checked_plan(admin, 30)).id


@with_cluster()
async def test_without_a_majority_commands_take_the_view_of_any_node(cluster):
    for node in cluster.others(2):
        node.kill()
    await asyncio.sleep(3)
    async with Connection.to(cluster.endpoints, 5) as admin:
        assert [node.node for node in (await recovery.checked_plan(admin, 30)).lost] == [1, 3]
        with pytest.raises(holdfast.NoQuorumError, match=r"cannot reach 1, ?3"):
            await admin.set_node(placement_pb2.SetNodeRequest(node=1, weight=5))


@with_cluster()
async def test_a_recovery_is_refused_while_a_node_that_it_gives_up_answers(cluster):
    async with with_node_1_cut_off(cluster, cluster.nodes[1].address) as admin:
        for number in (2, 3):  # the second has no majority any more, but it has the majority's writes
            with pytest.raises(holdfast.ConditionFailedError, match=f"node {number} at .* is not lost"):
                await recovery.checked_plan(admin, 30)
            cluster.nodes[number].kill()
        assert (await recovery.checked_plan(admin, 30)).id


# ---- CPU ----


@asynccontextmanager
async def starved(*nodes):
    """They run for 30 ms about twice a second."""

    async def starve(node):
        while True:
            with paused(node):
                await asyncio.sleep(random.uniform(0.1, 0.9))
            await asyncio.sleep(0.03)

    tasks = [asyncio.create_task(starve(node)) for node in nodes]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


@with_cluster()
async def test_starved_nodes_elect_a_leader(cluster):
    await cluster.lead(1)
    client = await cluster.client(timeout_s=20)
    async with starved(*cluster.others(1)):
        cluster.nodes[1].lose_power()

        async def is_written():
            try:
                return await client.put("k", "v")
            except holdfast.UnavailableError:
                return None
            except holdfast.UnknownOutcomeError as failure:  # an earlier attempt went to a paused node
                if failure.reason is not holdfast.Reason.NO_QUORUM:
                    raise
                return None

        await until(is_written, "a write", within_s=20)


@with_cluster()
async def test_a_starved_node_is_a_finding_but_one_pause_is_not(cluster):
    async def kinds():
        status = await cluster.stubs(1).cluster.GetStatus(cluster_pb2.GetStatusRequest())
        return {finding.kind for finding in status.findings}

    with paused(cluster.nodes[3]):
        await asyncio.sleep(8)
    await asyncio.sleep(2)
    assert "node-starved" not in await kinds()

    async with starved(cluster.nodes[3]):
        await cluster.finds("has waited for a CPU", kind="node-starved", node=3)


@with_cluster(settings=PATIENT)
async def test_long_heartbeats_do_not_hold_up_the_merge_of_idle_shards(cluster):
    """An idle replica is as stale as its heartbeats, however well it keeps up."""
    await cluster.create("idle", cuts=[b"m"])
    admin = await cluster.admin_client()
    left, right = await admin.list_shards("idle")

    plan = await admin.merge_shards(left.group, right.group)
    await admin.wait_for_plan(plan.id, timeout_s=30)

    assert len(await admin.list_shards("idle")) == 1
