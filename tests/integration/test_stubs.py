"""What a node does for a bare stub: metadata, ranges over several shards, and the advice in errors."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import devices_pb2, placement_pb2
from holdfast.v1 import types_pb2 as types
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.network import pauses

from tests.integration.http_channel import HttpChannel
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured
from tests.observed_node import observed_node
from tests.one_node import config_of, error_of
from tests.wall_clock import system_ahead

SERVICE_CONFIG = Path(__file__).parents[2] / "proto/holdfast/v1/service_config.json"
SPREAD = ("ordered", "hashed")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("stubs"), WEB_MODE="on") as found, contextlib.ExitStack() as stack:
        found.run("plan pause --all")
        found.run("namespace create ordered --cut user/2 --cut user/5 --cut user/8")
        found.run("namespace create hashed --hashed --shards 4")
        found.tenant = found.user("tenant", "read write -n ordered --prefix user/1")
        found.channels = {n: stack.enter_context(node.channel()) for n, node in found.nodes.items()}
        yield found


@pytest.fixture
def call(cluster):
    def call(request, *, at=1, once=None, namespace=None, token=cluster.token, stub=CacheStub, more=()):
        given = {"authorization": f"Bearer {token}", "idempotency-key": once, "holdfast-namespace": namespace}
        name = request.DESCRIPTOR.name.removesuffix("Request").removeprefix("Devices")
        metadata = [each for each in (*given.items(), *more) if each[1] is not None]
        return vars(stub(cluster.channels[at]))[name](request, metadata=metadata, timeout=30)

    return call


@pytest.fixture
def refused(call):
    def refused(request, **options):
        with pytest.raises(grpc.RpcError) as raised:
            call(request, **options)
        return error_of(raised.value)

    return refused


def add(key, by=1, **more):
    return pb.IncrementRequest(key={"key_text": key}, increment={"by": by}, **more)


def puts(keys):
    return pb.PutManyRequest(rows=[{"key_text": key, "value_text": "v"} for key in keys])


def existing(call, namespace, keys):
    parts = (pb.GetManyRequest(keys_text=keys[at : at + 1000]) for at in range(0, len(keys), 1000))
    rows = [row for part in parts for row in call(part, namespace=namespace).results]
    assert not any(row.HasField("error") for row in rows)
    return [key for key, row in zip(keys, rows, strict=True) if row.revision]


# ---- idempotency keys ----


def test_a_write_takes_effect_once_at_any_node_and_over_http(cluster, call):
    """Also after its shard was split."""
    assert [call(add("n"), at=node, once="first").number for node in (1, 2, 3)] == [1, 1, 1]
    cluster.run("shard split 2 --at m")
    headers = {"Authorization": f"Bearer {cluster.token}", "Idempotency-Key": "first"}
    with HttpChannel(cluster.address(2), cluster.tls) as web:
        again = web.post("Cache/Increment", {"key": {"keyText": "n"}, "increment": {"by": 1}}, headers)
        created = [web.key("PUT", "new", b"v", headers | {"If-None-Match": "*"}).status for _ in range(2)]
    assert (again.json()["number"], created) == ("1", [201, 201])
    assert call(add("n"), once="second").number == 2


@pytest.mark.parametrize(
    "write",
    [
        pb.PutRequest(key={"key_text": "k"}, value_text="old"),
        pb.DeleteRequest(key={"key_text": "k"}),
        pb.DeleteRequest(prefix_text="k", delete={"paged": True}),
        pb.TouchRequest(key={"key_text": "k"}, touch={"ttl_ms": 600_000}),
        pb.TxnRequest(txn_text={"then": [{"key_text": "k", "value_text": "old"}]}),
        puts(["k", "a", "b", "c"]),
    ],
    ids=lambda write: write.DESCRIPTOR.name,
)
def test_a_late_repeat_does_not_undo_a_later_write(call, write):
    """Reads take the metadata too, so that an interceptor can add it to all calls."""
    once, later = str(uuid.uuid4()), pb.PutRequest(key={"key_text": "k"}, value_text="new")
    call(later, namespace="hashed")
    call(write, namespace="hashed", once=once)
    call(later, namespace="hashed")
    call(write, namespace="hashed", once=once, at=3)
    item = call(pb.GetRequest(key={"key_text": "k"}), namespace="hashed", once=once).item
    assert (item.value, item.ttl_ms) == (b"new", 0)


def test_attempts_at_the_same_time_take_effect_once(call):
    """As with hedging. All get the answer, also those that share a node."""
    with ThreadPoolExecutor(6) as pool:
        numbers = pool.map(lambda node: call(add("hedged"), at=node, once="x").number, (1, 2, 3) * 2)
    assert list(numbers) == [1] * 6


def test_the_scope_of_an_idempotency_key_is_user_namespace_and_key(cluster, call, refused):
    """Within it, another write is refused."""
    assert call(add("user/1n", 5), namespace="ordered", once="x").number == 5
    assert call(add("user/1n", 5), namespace="ordered", once="x", token=cluster.tenant).number == 10
    assert call(add("user/1m", 6), namespace="ordered", once="x").number == 6
    assert call(add("user/1n", 7), once="x").number == 7
    problem = refused(add("user/1n", 6), namespace="ordered", once="x")
    assert (problem.reason, problem.field) == (types.REASON_SEQUENCE_REUSED, "idempotency-key")


def test_an_idempotency_key_that_cannot_be_honoured_is_refused(call, refused):
    """Nothing is written."""
    request_id = {"session": bytes(16), "sequence": 1, "not_after_ms": 1}
    problems = [
        *(refused(add("never"), once=once) for once in ("", "x" * 256)),
        refused(add("never", request_id=request_id), once="x"),
        refused(add("never"), once="x", more=[("idempotency-key", "x")]),
        refused(devices_pb2.DevicesUpdateRequest(), once="x", stub=DevicesStub),
    ]
    assert {(each.reason, each.field) for each in problems} == {(types.REASON_INVALID, "idempotency-key")}
    assert not existing(call, "default", ["never"])


def test_no_client_can_use_the_session_of_idempotency_keys(cluster, call, refused):
    """It could read the recorded answers of another user."""
    session, until = IDEMPOTENT + bytes(8), call(pb.GetTimeRequest()).stamp_ms + 30_000
    request_id = {"session": session, "sequence": 1, "not_after_ms": until}
    assert refused(add("never", request_id=request_id)).field == "request_id.session"
    write = {"sequence": 1, "key": b"never", "not_after_ms": until, "put": {}}
    for named in ({"hello": {"session": session}}, {"hello": {"session": bytes(16)}, "session": session}):
        frames = iter([pb.StreamRequest(operations=[write], **named)])
        metadata = [("authorization", f"Bearer {cluster.token}")]
        responses = CacheStub(cluster.channels[1]).Stream(frames, metadata=metadata, timeout=30)
        assert [r.error.field for each in responses for a in each.answers for r in a.results] == ["session"]


def test_a_node_that_was_paused_refuses_the_keyed_writes_in_its_sockets(tmp_path, monkeypatch):
    """Their first record may have expired. The client is sent to a new connection, which serves it."""
    once = [("idempotency-key", "x")]

    async def main():
        async with observed_node(config_of(tmp_path)) as node:
            monkeypatch.setattr(pauses, "system", system_ahead(200))
            monkeypatch.setattr(pauses, "BACKLOG_S", 0)
            with pytest.raises(grpc.RpcError, match="was paused") as raised:
                await node.stub.Increment(add("n"), metadata=once)
            assert raised.value.code() is grpc.StatusCode.UNAVAILABLE
            assert (await node.stub.Increment(add("n"))).number == 1
            assert (await node.stub.Increment(add("n"), metadata=once)).number == 2

    asyncio.run(main())


# ---- the namespace ----


def test_the_metadata_names_the_namespace(call, refused):
    """A request may name the same one, but no other."""
    call(pb.PutRequest(key={"key_text": "here"}), namespace="ordered")
    named = pb.GetRequest(key={"namespace": "ordered", "key_text": "here"})
    assert [call(named).found, call(named, namespace="ordered").found] == [True, True]
    assert not call(pb.GetRequest(key={"key_text": "here"})).found
    problems = [
        refused(named, namespace="hashed"),
        refused(named, namespace=""),
        refused(pb.ScanRequest(namespace="default"), namespace="hashed"),
        refused(devices_pb2.DevicesGetRequest(namespace="default"), namespace="hashed", stub=DevicesStub),
        refused(placement_pb2.DeleteNamespaceRequest(name="ordered"), namespace="hashed", stub=PlacementStub),
    ]
    assert {each.field for each in problems} == {"holdfast-namespace"}


# ---- ranges ----


@pytest.mark.parametrize(
    ("namespace", "sends_next"), [("ordered", True), ("ordered", False), ("hashed", True)]
)
def test_a_paged_delete_continues_across_shards(call, namespace, sends_next):
    """It deletes nothing else, and counts each key once. A repeated page has the same count."""
    request = pb.DeleteRequest(prefix_text="user/", delete={"paged": True})
    assert not call(request, namespace=namespace).more
    keys = ["user.", "user0", *(f"user/{n}" for n in range(1998))]
    assert not any(call(puts(part), namespace=namespace).failed for part in (keys[:1000], keys[1000:]))
    counts = []
    for once in (str(uuid.uuid4()) for _ in range(6)):
        page, again = (call(request, namespace=namespace, once=once, at=node) for node in (1, 2))
        assert (page.deleted, page.more) == (again.deleted, again.more)
        counts.append(page.deleted)
        if not page.more:
            break
        if sends_next and page.next:
            request.delete.range.places.start = page.next
    assert (sum(counts), len(counts), page.more) == (1998, 2, False)
    assert existing(call, namespace, keys) == ["user.", "user0"]


def test_a_refused_delete_of_several_shards_deletes_nothing(cluster, call, refused):
    """Without `paged`, which its refusal names, or with a right only in the first shard."""
    keys = ["user/1a", "user/9a"]
    call(puts(keys), namespace="ordered")
    request = pb.DeleteRequest(start_text="user/1", end_text="user0")
    assert "`paged`" in refused(request, namespace="ordered").message
    request.delete.paged = True
    assert (
        refused(request, namespace="ordered", token=cluster.tenant).reason == types.REASON_PERMISSION_DENIED
    )
    assert existing(call, "ordered", keys) == keys


@pytest.mark.parametrize("namespace", SPREAD)
def test_a_scan_skips_shards_that_have_nothing(call, namespace):
    """Its token covers them, because it has seen that they are empty."""
    call(pb.DeleteRequest(prefix_text="user/", delete={"paged": True}), namespace=namespace)
    empty = call(pb.ScanRequest(prefix_text="user/"), namespace=namespace)
    assert (len(empty.page.items), empty.page.next, len(empty.header.token.entries)) == (0, b"", 4)
    call(puts(["user/9"]), namespace=namespace)
    page = call(pb.ScanRequest(prefix_text="user/"), namespace=namespace).page
    assert [item.key for item in page.items] == [b"user/9"]


# ---- refusals ----


def test_a_wait_beyond_the_deadline_stops_the_retry_policy(tmp_path, monkeypatch):
    """So the caller learns the cause. A shorter wait is obeyed."""
    monkeypatch.setattr("holdfast_node.limits.IDEMPOTENCY_TABLE_BYTES_MAX", 0)
    options = [("grpc.service_config", SERVICE_CONFIG.read_text())]

    async def refusal(stub, wait_ms):
        monkeypatch.setattr("holdfast_node.cache.state._BUSY_RETRY_MS", wait_ms)
        with pytest.raises(grpc.RpcError, match="no room for more idempotency keys") as raised:
            await stub.Increment(add("n"), metadata=[("idempotency-key", "x")])
        return raised.value.trailing_metadata()["grpc-retry-pushback-ms"], error_of(raised.value).outcome

    async def main():
        async with (
            observed_node(config_of(tmp_path)) as node,
            grpc.aio.insecure_channel(node.address, options) as channel,
        ):
            assert await refusal(CacheStub(channel), 60_000) == ("-1", types.OUTCOME_REFUSED)
            assert await refusal(CacheStub(channel), 5) == ("5", types.OUTCOME_UNKNOWN)  # of a repeat

    asyncio.run(main())


def test_grpc_web_is_refused_with_the_alternative(cluster):
    """In the headers that its clients show."""
    with HttpChannel(cluster.address(1), cluster.tls) as web:
        answer = web.post("Cache/Get", bytes(5), {"Content-Type": "application/grpc-web+proto"})
    assert (answer.status, answer.headers["grpc-status"]) == (415, "12")
    assert "Connect" in answer.headers["grpc-message"]


def test_a_node_that_hears_no_other_refuses_without_an_attempt(cluster, call, refused):
    """Reads of the level ANY go on, and the rest does when the others are back."""
    read = pb.GetRequest(key={"key_text": "alone"})
    call(add("alone"))
    call(read)
    others = cluster.nodes[2], cluster.nodes[3]
    try:
        for node in others:
            node.signal(signal.SIGSTOP)
        eventually(lambda: "hears no other" in refused(read).message, "the node has noticed")
        problem = refused(add("alone"))
        assert (problem.reason, problem.outcome) == (types.REASON_NO_QUORUM, types.OUTCOME_REFUSED)
        assert "hears no other" in problem.message
        assert "hears no other" in refused(pb.HistoryRequest(key=read.key)).message
        assert call(pb.GetRequest(key=read.key, get={"level": "LEVEL_ANY"})).item.value == b"1"
    finally:
        for node in others:
            node.signal(signal.SIGCONT)

    def serves():
        with contextlib.suppress(grpc.RpcError):
            return call(read).item.value == b"1"

    eventually(serves, "it serves again")
