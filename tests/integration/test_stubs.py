"""What a node does for a bare stub with rights, HTTP or retries. tests/virtual/test_stubs.py has more."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_node.network import pauses

from tests.integration.http_channel import HttpChannel
from tests.integration.secured_cluster import secured
from tests.observed_node import observed_node
from tests.one_node import config_of, error_of
from tests.wall_clock import system_ahead

pytestmark = pytest.mark.slow

SERVICE_CONFIG = Path(__file__).parents[2] / "proto/holdfast/v1/service_config.json"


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


def test_the_scope_of_an_idempotency_key_is_user_namespace_and_key(cluster, call, refused):
    """Within it, another write is refused."""
    assert call(add("user/1n", 5), namespace="ordered", once="x").number == 5
    assert call(add("user/1n", 5), namespace="ordered", once="x", token=cluster.tenant).number == 10
    assert call(add("user/1m", 6), namespace="ordered", once="x").number == 6
    assert call(add("user/1n", 7), once="x").number == 7
    problem = refused(add("user/1n", 6), namespace="ordered", once="x")
    assert (problem.reason, problem.field) == (types.REASON_SEQUENCE_REUSED, "idempotency-key")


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


# ---- ranges ----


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


# ---- refusals ----


def test_a_wait_beyond_the_deadline_stops_the_retry_policy(tmp_path, monkeypatch):
    """So the caller learns the cause. A shorter wait is obeyed."""
    monkeypatch.setattr("holdfast_node.limits.IDEMPOTENCY_TABLE_BYTES_MAX", 0)
    options = [("grpc.service_config", SERVICE_CONFIG.read_text())]

    async def refusal(stub, wait_ms):
        monkeypatch.setattr("holdfast_node.cache.runs.BUSY_RETRY_MS", wait_ms)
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
