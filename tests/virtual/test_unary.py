"""Unary calls as programs in other languages make them: through stubs, to any node."""

from __future__ import annotations

import asyncio

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2
from holdfast_chaos.cluster.layout import FIRST_GROUP

from tests.integration.direct import text_key
from tests.virtual.scenarios import paused, with_cluster
from tests.virtual.stubs import error_in, error_of, failure_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow

CUTS = ("g", "m", "t")


def increment(key):
    return pb.IncrementRequest(key=text_key(key), increment=pb.Increment(by=1))


# ---- operations, at a node that must forward them ----


@with_cluster()
async def test_compare_and_set_needs_the_right_revision(cluster):
    follower = cluster.stubs(await cluster.follower())

    def request(revision, value):
        condition = pb.CompareAndSet(revision=revision)
        return pb.CompareAndSetRequest(key=text_key("k"), compare_and_set=condition, value_text=value)

    first = await follower.cache.CompareAndSet(request(0, "1"))
    second = await follower.cache.CompareAndSet(request(first.revision, "2"))
    failure = await failure_of(follower.cache.CompareAndSet(request(first.revision, "3")))

    assert second.revision > first.revision
    assert failure.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert error_in(failure).reason == types_pb2.REASON_CONDITION_FAILED
    assert error_in(failure).outcome == types_pb2.OUTCOME_REFUSED
    assert (await follower.get("k")).item.value == b"2"


@with_cluster()
async def test_an_increment_beyond_its_bounds_has_no_effect(cluster):
    follower = cluster.stubs(await cluster.follower())
    add = pb.IncrementRequest(key=text_key("sum"), increment=pb.Increment(by=3, initial=4, maximum=9))

    assert (await follower.cache.Increment(add)).number == 7
    assert (await error_of(follower.cache.Increment(add))).reason == types_pb2.REASON_CONDITION_FAILED
    assert (await follower.get("sum")).item.value == b"7"


@with_cluster()
async def test_delete_removes_a_key_and_returns_its_value_or_removes_a_range(cluster):
    follower = cluster.stubs(await cluster.follower())
    for name in ("gone/1", "gone/2", "gone/3", "stays"):
        await follower.put(name, name)

    one = await follower.cache.Delete(
        pb.DeleteRequest(key=text_key("gone/1"), delete={"return_previous": True})
    )
    assert (one.deleted, one.previous) == (1, b"gone/1")
    rest = await follower.cache.Delete(pb.DeleteRequest(delete={"range": {"prefix": b"gone/"}}))
    assert (rest.deleted, rest.more) == (2, False)
    assert not (await follower.get("gone/2")).found
    assert (await follower.get("stays")).found


@with_cluster()
async def test_a_scan_continues_at_the_next_of_its_page(cluster):
    follower = cluster.stubs(await cluster.follower())
    names = [f"scan/{n:02}" for n in range(25)]
    await asyncio.gather(*(follower.put(name, "x") for name in names))

    cursor = b""
    for expected in (names[:10], names[10:20], names[20:]):
        scan = pb.Scan(range=pb.KeyRange(prefix=b"scan/"), limit=10, **{"from": cursor})
        page = (await follower.cache.Scan(pb.ScanRequest(scan=scan))).page
        assert [item.key.decode() for item in page.items] == expected
        cursor = page.next
    assert not cursor


@with_cluster()
async def test_a_transaction_runs_one_of_two_branches(cluster):
    """`then` if all compares are true, otherwise `otherwise`, and never both."""
    follower = cluster.stubs(await cluster.follower())
    await follower.put("a", "1")
    swap = pb.Txn(
        compares=[pb.Compare(key=b"b", exists=False)],
        then=[
            pb.TxnOperation(key=b"a", delete=pb.Delete()),
            pb.TxnOperation(key=b"b", put={"value": b"moved"}),
        ],
        otherwise=[pb.TxnOperation(key=b"b", get=pb.Get())],
    )

    assert (await follower.cache.Txn(pb.TxnRequest(txn=swap))).result.succeeded
    assert not (await follower.get("a")).found
    second = (await follower.cache.Txn(pb.TxnRequest(txn=swap))).result
    assert not second.succeeded
    assert [result.value for result in second.results] == [b"moved"]


@with_cluster()
async def test_a_key_expires_after_its_ttl_and_not_before(cluster):
    follower = cluster.stubs(await cluster.follower())
    await follower.put("k", "x", ttl_ms=300)

    await asyncio.sleep(0.25)
    assert 0 < (await follower.get("k")).item.ttl_ms <= 50
    await asyncio.sleep(0.05)
    assert not (await follower.get("k")).found


# ---- levels of reads ----


@with_cluster()
async def test_a_session_read_is_served_by_a_follower_that_has_caught_up(cluster):
    """With the token of a write it returns that write, without the leader."""
    node = await cluster.follower()
    leader, follower = cluster.stubs(await cluster.leader()), cluster.stubs(node)
    for number in range(10):
        token = (await leader.put("k", str(number))).header.token
        found = await follower.get("k", level=types_pb2.LEVEL_SESSION, token=token)
        assert found.item.value == str(number).encode()
        assert (found.header.node, found.header.level) == (node, types_pb2.LEVEL_SESSION)
        assert found.header.applied_index >= token.entries[0].index


@with_cluster()
async def test_a_bounded_read_returns_its_age(cluster):
    """If no replica can prove the bound, the read may become linearizable."""
    number = await cluster.follower()
    follower = cluster.stubs(number)
    await follower.put("k", "1")
    await asyncio.sleep(1)

    found = await follower.get("k", level=types_pb2.LEVEL_BOUNDED, bound_ms=2000)
    assert (found.header.node, found.item.value) == (number, b"1")
    assert found.header.age_ms <= 2000
    strict = await follower.get("k", level=types_pb2.LEVEL_BOUNDED, bound_ms=1, or_linearizable=True)
    assert strict.header.level == types_pb2.LEVEL_LINEARIZABLE or strict.header.age_ms <= 1


@with_cluster()
async def test_any_reads_are_served_by_the_called_node(cluster):
    for number in cluster.nodes:
        found = await cluster.stubs(number).get("whatever", level=types_pb2.LEVEL_ANY)
        assert (found.header.node, found.header.level) == (number, types_pb2.LEVEL_ANY)


@with_cluster(splits=CUTS)
async def test_the_token_of_a_put_many_covers_all_its_shards(cluster):
    """A SESSION read of all keys through the next node sees the rows."""
    keys = [f"{shard}/{number}" for number in range(25) for shard in "xnha"]
    for number in cluster.nodes:
        writer, reader = cluster.stubs(number), cluster.stubs(number % 3 + 1)
        rows = [pb.PutRow(key_text=key, value_text=f"{key} {number}") for key in keys]
        token = (await writer.cache.PutMany(pb.PutManyRequest(rows=rows))).header.token
        request = pb.GetManyRequest(keys_text=keys, get={"level": "LEVEL_SESSION"}, token=token, text=True)
        got = await reader.cache.GetMany(request)

        assert [entry.start for entry in token.entries] == [f"default\0{cut}".encode() for cut in ("", *CUTS)]
        assert got.header.level == types_pb2.LEVEL_SESSION
        assert [result.value_text for result in got.results] == [row.value_text for row in rows]


# ---- while the cluster changes ----


@with_cluster()
async def test_a_leadership_can_be_transferred_through_any_node(cluster):
    for number in (2, 3, 1):
        await cluster.lead(number)
        assert await cluster.leader() == number


@pytest.mark.parametrize("number", [1, 2, 3])
@with_cluster(splits=CUTS)
async def test_a_suspended_node_does_not_block_calls_to_others(cluster, number):
    """Reads, writes and placement changes through the other nodes succeed, even if it was a leader."""
    with paused(cluster.nodes[number]):
        for count, other in enumerate(cluster.others(number), 1):
            stubs = cluster.stubs(other.number)
            async with asyncio.timeout(8):
                for key in "ahnx":
                    assert (await stubs.cache.Increment(increment(key), timeout=8)).number == count
                    assert (await stubs.get(key)).item.value == str(count).encode()
                changed = await cluster.ask("SetNode", at=other.number, node=number, weight=100 + count)
            assert changed.node.weight == 100 + count


@with_cluster()
async def test_a_node_without_replicas_forwards_calls_during_a_split(cluster):
    """Calls through a node that has just joined reach the shard before, during and after the split."""
    joined = await cluster.join()
    calls = []

    def call():
        calls.append(asyncio.create_task(cluster.stubs(joined.number).cache.Increment(increment("n"))))

    for _ in range(100):
        call()
    split = asyncio.create_task(
        cluster.carry_out("SplitShard", at=joined.number, group=FIRST_GROUP, key=b"m")
    )
    while not split.done():
        call()
        await asyncio.sleep(0.01)
    await split

    assert sorted(answer.number for answer in await asyncio.gather(*calls)) == list(range(1, len(calls) + 1))


@with_cluster()
async def test_without_a_quorum_only_any_reads_are_served(cluster):
    """Writes and linearizable reads are refused and have no effect. The node is alive and not ready."""
    node, stubs = cluster.nodes[1], cluster.stubs(1)
    await stubs.put("k", "before")
    await cluster.verify()
    for other in cluster.others(1):
        other.kill()

    async def is_unready():
        return (await node.ask("/readyz"))[0] == 503

    async def is_not_serving():
        check = health_pb2.HealthCheckRequest(service=f"shard/{FIRST_GROUP}")
        health = await health_pb2_grpc.HealthStub(stubs.channel).Check(check)
        return health.status == health.NOT_SERVING

    async def has_no_quorum(call):
        """It is NOT_LEADER while an election can still succeed."""
        problem = await error_of(call)
        assert problem.outcome == types_pb2.OUTCOME_REFUSED, problem
        assert problem.reason in {types_pb2.REASON_NO_QUORUM, types_pb2.REASON_NOT_LEADER}, problem
        return problem.reason == types_pb2.REASON_NO_QUORUM

    await until(is_unready, "not ready without a quorum", within_s=5)
    assert (await node.ask("/healthz"))[0] == 200
    await until(is_not_serving, "the health service says so too", within_s=5)
    # The read comes first: a leader that has not stepped down yet may accept a write with an unknown outcome.
    await until(lambda: has_no_quorum(stubs.get("k")), "a read is refused as NO_QUORUM")
    await until(lambda: has_no_quorum(stubs.put("k", "after")), "a write is refused as NO_QUORUM")
    assert (await stubs.get("k", level=types_pb2.LEVEL_ANY)).item.value == b"before"
    await cluster.start()
    assert (await stubs.get("k")).item.value == b"before"
