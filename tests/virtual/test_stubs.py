"""What a node does for a bare stub: idempotency keys, metadata, and ranges over several shards."""

from __future__ import annotations

import asyncio
import itertools
from functools import partial

import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import devices_pb2, placement_pb2
from holdfast.v1 import types_pb2 as types
from holdfast_chaos.cluster.layout import FIRST_GROUP
from holdfast_node import limits
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.shard import record_budget

from tests.virtual.scenarios import paused, with_cluster
from tests.virtual.stubs import error_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow

LAYOUTS = {"ordered": {"cuts": [b"user/2", b"user/5", b"user/8"]}, "hashed": {"hashed": True, "shards": 4}}


async def create(cluster, *names):
    for name in names:
        await cluster.create(name, **LAYOUTS[name])
    await cluster.verify()


def call(cluster, request, *, at=1, once=None, namespace=None, service="cache", more=()):
    given = {"idempotency-key": once, "holdfast-namespace": namespace}
    metadata = [(name, value) for name, value in (*given.items(), *more) if value is not None]
    method = request.DESCRIPTOR.name.removesuffix("Request").removeprefix("Devices")
    return getattr(getattr(cluster.stubs(at), service), method)(request, metadata=metadata, timeout=30)


def add(key, **more):
    return pb.IncrementRequest(key={"key_text": key}, increment={"by": 1}, **more)


def puts(keys):
    return pb.PutManyRequest(rows=[{"key_text": key, "value_text": "v"} for key in keys])


# ---- idempotency keys ----


@with_cluster()
async def test_a_late_repeat_does_not_undo_a_later_write(cluster):
    """Reads take the metadata too, so that an interceptor can add it to all calls."""
    await create(cluster, "hashed")
    key = {"key_text": "k"}
    later = pb.PutRequest(key=key, value_text="new")
    writes = [
        pb.PutRequest(key=key, value_text="old"),
        pb.DeleteRequest(key=key),
        pb.DeleteRequest(prefix_text="k", delete={"paged": True}),
        pb.TouchRequest(key=key, touch={"ttl_ms": 600_000}),
        pb.TxnRequest(txn_text={"then": [{"key_text": "k", "value_text": "old"}]}),
        puts(["k", "a", "b", "c"]),
    ]
    await call(cluster, later, namespace="hashed")
    for number, write in enumerate(writes):
        once = f"write-{number}"
        await call(cluster, write, namespace="hashed", once=once)
        await call(cluster, later, namespace="hashed")
        await call(cluster, write, namespace="hashed", once=once, at=3)
        item = (await call(cluster, pb.GetRequest(key=key), namespace="hashed", once=once)).item
        assert (item.value, item.ttl_ms) == (b"new", 0), write


@with_cluster()
async def test_attempts_at_the_same_time_take_effect_once(cluster):
    """As with hedging. All get the answer, also those that share a node."""
    answers = await asyncio.gather(*(call(cluster, add("n"), at=node, once="x") for node in (1, 2, 3) * 2))

    assert [answer.number for answer in answers] == [1] * 6


@with_cluster(1)
async def test_an_idempotency_key_that_cannot_be_honoured_is_refused(cluster):
    """Nothing is written."""
    await cluster.create("fleet", eviction="EVICTION_NOEVICT")
    to_devices = partial(call, cluster, namespace="fleet", service="devices")
    update = devices_pb2.DevicesUpdateRequest(device="never", desired='{"a":1}')
    request_id = {"session": bytes(16), "sequence": 1, "not_after_ms": 1}
    calls = [
        call(cluster, add("never"), once=""),
        call(cluster, add("never"), once="x" * 256),
        call(cluster, add("never", request_id=request_id), once="x"),
        call(cluster, add("never"), once="x", more=[("idempotency-key", "x")]),
        to_devices(update, once=""),
        to_devices(devices_pb2.DevicesSetSchemaRequest(schema="{}"), once="x"),
    ]
    problems = [await error_of(each) for each in calls]
    assert "set the schema without it" in problems[-1].message

    assert {(each.reason, each.field) for each in problems} == {(types.REASON_INVALID, "idempotency-key")}
    assert not (await cluster.stubs(1).get("never")).found
    assert not (await to_devices(devices_pb2.DevicesGetRequest(device="never"))).HasField("document")
    assert not (await to_devices(devices_pb2.DevicesGetSchemaRequest())).schema


@with_cluster(1)
async def test_no_client_can_use_the_session_of_idempotency_keys(cluster):
    """It could read the recorded answers of another user."""
    session = IDEMPOTENT + bytes(8)
    not_after_ms = (await call(cluster, pb.GetTimeRequest())).stamp_ms + 30_000
    request_id = {"session": session, "sequence": 1, "not_after_ms": not_after_ms}
    assert (await error_of(call(cluster, add("never", request_id=request_id)))).field == "request_id.session"

    write = {"sequence": 1, "key": b"never", "not_after_ms": not_after_ms, "put": {}}
    for named in ({"hello": {"session": session}}, {"hello": {"session": bytes(16)}, "session": session}):
        stream = cluster.stubs(1).cache.Stream(pb.StreamRequest(operations=[write], **named))
        results = [result async for each in stream for answers in each.answers for result in answers.results]
        assert [result.error.field for result in results] == ["session"]


@pytest.fixture
def small_table(monkeypatch):
    """For 1,365 records. After a burst, a shard takes 6 writes a second.

    Batches shrink with the table. As with the real limits, the largest costs two seconds of that rate.
    """
    monkeypatch.setattr("holdfast_node.requests.request.BATCH_OPERATIONS_MAX", 12)
    monkeypatch.setattr(limits, "IDEMPOTENCY_TABLE_BYTES_MAX", 256 * limits.KIB)
    monkeypatch.setattr(record_budget, "TABLE_BYTES", 256 * limits.KIB)


@pytest.mark.usefixtures("small_table")
@with_cluster()
async def test_a_bulk_load_with_idempotency_keys_blocks_no_other_caller(cluster):
    """Not even one that reaches a follower together with the rows, nor after an election or a split."""
    numbers = itertools.count()

    def load(at):
        number = next(numbers)
        return call(cluster, puts(f"row/{number}/{n}" for n in range(50)), at=at, once=f"load-{number}")

    def single(at):
        return call(cluster, add("visits"), at=at, once=f"single-{next(numbers)}")

    async def writes_beside_a_load():
        at = await cluster.follower()
        loads = []
        singles = []
        for _ in range(5):
            loads += [asyncio.ensure_future(load(at)) for _ in range(2)]
            await asyncio.sleep(0)
            singles.append(asyncio.ensure_future(single(at)))
        await asyncio.gather(*singles)
        await cluster.finds("writes with idempotency keys", kind="idempotency-rate")
        for each in loads:
            each.cancel()
        await asyncio.gather(*loads, return_exceptions=True)

    for _ in range(13):
        assert not (await load(1)).failed
    await writes_beside_a_load()
    await cluster.lead(await cluster.follower())
    await writes_beside_a_load()
    await cluster.carry_out("SplitShard", group=FIRST_GROUP, key=b"a")
    await cluster.verify()
    await single(1)

    assert (await cluster.stubs(1).get("visits")).item.value == b"11"


# ---- the namespace ----


@with_cluster(1)
async def test_the_metadata_names_the_namespace(cluster):
    """A request may name the same one, but no other."""
    await create(cluster, "ordered", "hashed")
    await call(cluster, pb.PutRequest(key={"key_text": "here"}), namespace="ordered")
    named = pb.GetRequest(key={"namespace": "ordered", "key_text": "here"})
    assert (await call(cluster, named)).found
    assert (await call(cluster, named, namespace="ordered")).found
    assert not (await cluster.stubs(1).get("here")).found

    calls = [
        call(cluster, named, namespace="hashed"),
        call(cluster, named, namespace=""),
        call(cluster, pb.ScanRequest(namespace="default"), namespace="hashed"),
        call(
            cluster, devices_pb2.DevicesGetRequest(namespace="default"), namespace="hashed", service="devices"
        ),
        call(
            cluster,
            placement_pb2.DeleteNamespaceRequest(name="ordered"),
            namespace="hashed",
            service="placement",
        ),
    ]
    assert {(await error_of(each)).field for each in calls} == {"holdfast-namespace"}


# ---- ranges ----


@pytest.mark.parametrize(
    ("namespace", "sends_next"), [("ordered", True), ("ordered", False), ("hashed", True)]
)
@with_cluster()
async def test_a_paged_delete_continues_across_shards(cluster, namespace, sends_next):
    """It deletes nothing else, and counts each key once. A repeated page has the same count."""
    await create(cluster, namespace)
    request = pb.DeleteRequest(prefix_text="user/", delete={"paged": True})
    assert not (await call(cluster, request, namespace=namespace)).more
    client = await cluster.client(namespace)
    await client.put_many(dict.fromkeys(["user.", "user0", *(f"user/{n}" for n in range(1998))], "v"))

    counts = []
    for once, has_more in (("first", True), ("second", False)):
        page = await call(cluster, request, namespace=namespace, once=once, at=1)
        again = await call(cluster, request, namespace=namespace, once=once, at=2)
        assert (page.deleted, page.more) == (again.deleted, again.more)
        assert page.more == has_more
        counts.append(page.deleted)
        if sends_next and page.next:
            request.delete.range.places.start = page.next
    assert sum(counts) == 1998
    assert sorted([item.key async for item in client.scan()]) == [b"user.", b"user0"]


@pytest.mark.parametrize("namespace", LAYOUTS)
@with_cluster()
async def test_a_scan_skips_shards_that_have_nothing(cluster, namespace):
    """Its token covers them, because it has seen that they are empty."""
    await create(cluster, namespace)
    empty = await call(cluster, pb.ScanRequest(prefix_text="user/"), namespace=namespace)
    assert (len(empty.page.items), empty.page.next, len(empty.header.token.entries)) == (0, b"", 4)

    await call(cluster, puts(["user/9"]), namespace=namespace)
    page = (await call(cluster, pb.ScanRequest(prefix_text="user/"), namespace=namespace)).page
    assert [item.key for item in page.items] == [b"user/9"]


# ---- refusals ----


@with_cluster()
async def test_a_node_that_hears_no_other_refuses_without_an_attempt(cluster):
    """Reads of the level ANY go on, and the rest does when the others are back."""
    stubs = cluster.stubs(1)
    await call(cluster, add("n"))
    await cluster.verify()

    async def has_noticed():
        return "reaches no majority" in (await error_of(stubs.get("n"))).message

    with paused(*cluster.others(1)):
        await until(has_noticed, "the node has noticed")
        problem = await error_of(call(cluster, add("n")))
        assert (problem.reason, problem.outcome) == (types.REASON_NO_QUORUM, types.OUTCOME_REFUSED)
        assert "reaches no majority" in problem.message
        history = pb.HistoryRequest(key={"key_text": "n"})
        assert "reaches no majority" in (await error_of(call(cluster, history))).message
        assert (await stubs.get("n", level="LEVEL_ANY")).item.value == b"1"

    await cluster.all_ready()
    assert (await stubs.get("n")).item.value == b"1"
