"""Unary calls on real nodes, made with generated stubs."""

from __future__ import annotations

import asyncio
import gc
import json
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.json_format import ParseDict
from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import placement_pb2 as placement
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast_node import limits
from holdfast_node.requests.call import Call, StatusError

from tests.one_node import config_of, error_of, free_ports, led, one_node
from tests.waiting import waiting_until

KEY = pb.Key(key_text="k")


def on_node(folder: Path, scenario: Callable[[Any], Awaitable[Any]], **raw: Any) -> Any:
    async def main() -> Any:
        async with one_node(config_of(folder, **raw)) as channel:
            await led(channel)
            await led(channel, "z")
            return await scenario(CacheStub(channel))

    return asyncio.run(main())


async def refusal(call: Awaitable[Any]) -> tuple[grpc.StatusCode, Any]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code(), error_of(caught.value)


def test_every_unary_method_works(tmp_path: Path) -> None:
    """Put, Get, CompareAndSet, Touch, Increment, Scan, Txn and Delete."""

    async def scenario(stub: Any) -> None:
        put = await stub.Put(pb.PutRequest(key=KEY, value_text="one", put=pb.Put(ttl_ms=60_000)))
        got = await stub.Get(pb.GetRequest(key=KEY))
        swapped = await stub.CompareAndSet(
            pb.CompareAndSetRequest(
                key=KEY, compare_and_set=pb.CompareAndSet(revision=put.revision), value_text="two"
            )
        )
        touched = await stub.Touch(pb.TouchRequest(key=KEY, touch=pb.Touch(ttl_ms=90_000)))
        counted = await stub.Increment(
            pb.IncrementRequest(key=pb.Key(key=b"n"), increment=pb.Increment(by=-4))
        )
        page = await stub.Scan(pb.ScanRequest(prefix_text="", scan=pb.Scan(keys_only=True)))
        txn = pb.Txn(
            compares=[pb.Compare(key=b"k", exists=True)], then=[pb.TxnOperation(key=b"k", get=pb.Get())]
        )
        done = await stub.Txn(pb.TxnRequest(txn=txn))
        gone = await stub.Delete(pb.DeleteRequest(key=KEY, delete=pb.Delete(return_previous=True)))
        missing = await stub.Get(pb.GetRequest(key=KEY))

        assert (got.found, got.item.value, got.item.revision) == (True, b"one", put.revision)
        assert 0 < got.item.ttl_ms <= 60_000
        assert put.revision < swapped.revision < touched.revision
        assert counted.number == -4
        assert [item.key for item in page.page.items] == [b"k", b"led", b"n", b"z"]
        assert (done.result.succeeded, done.result.results[0].value) == (True, b"two")
        assert (gone.deleted, gone.previous) == (1, b"two")
        assert (missing.found, missing.HasField("item")) == (False, False)

    on_node(tmp_path, scenario)


def test_a_header_contains_node_level_and_token(tmp_path: Path) -> None:
    """A SESSION read with the token of a write sees that write."""

    async def scenario(stub: Any) -> None:
        put = await stub.Put(pb.PutRequest(key=KEY, value_text="v"))
        got = await stub.Get(pb.GetRequest(key=KEY, get=pb.Get(level=2), token=put.header.token))

        assert (put.header.node, put.header.level) == (1, 0)
        assert (got.header.level, got.item.value) == (2, b"v")
        assert got.header.applied_index >= put.header.applied_index > 0
        assert got.header.token.cluster_id == "test"

    on_node(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "request_message", "code", "reason", "field"),
    [
        ("Get", pb.GetRequest(), grpc.StatusCode.INVALID_ARGUMENT, Reason.INVALID, "key"),
        (
            "Put",
            pb.PutRequest(key=KEY, put=pb.Put(ttl_ms=1)),
            grpc.StatusCode.INVALID_ARGUMENT,
            Reason.INVALID,
            "put.ttl_ms",
        ),
        (
            "Get",
            pb.GetRequest(key=pb.Key(namespace="nope", key=b"k")),
            grpc.StatusCode.NOT_FOUND,
            Reason.UNKNOWN_NAMESPACE,
            "namespace",
        ),
        (
            "CompareAndSet",
            pb.CompareAndSetRequest(key=KEY, compare_and_set=pb.CompareAndSet(revision=99)),
            grpc.StatusCode.FAILED_PRECONDITION,
            Reason.CONDITION_FAILED,
            "",
        ),
        (
            "Put",
            pb.PutRequest(
                key=KEY, request_id=pb.RequestId(session=bytes(16), sequence=1, not_after_ms=2**62)
            ),
            grpc.StatusCode.INVALID_ARGUMENT,
            Reason.INVALID,
            "request_id.not_after_ms",
        ),
        (
            "Txn",
            pb.TxnRequest(txn=pb.Txn(compares=[pb.Compare(key=key, exists=True) for key in (b"a", b"z")])),
            grpc.StatusCode.INVALID_ARGUMENT,
            Reason.CROSS_SHARD,
            "",
        ),
    ],
)
def test_an_error_is_complete(
    tmp_path: Path, method: str, request_message: Any, code: grpc.StatusCode, reason: Reason, field: str
) -> None:
    """The status is set, and the trailers contain reason, field and outcome."""

    async def scenario(stub: Any) -> None:
        found, problem = await refusal(getattr(stub, method)(request_message))

        assert (found, problem.reason, problem.field, problem.outcome) == (code, reason, field, 1)

    on_node(tmp_path, scenario, namespaces=[{"name": "default", "splits": ["m"]}])


@pytest.mark.slow
def test_any_node_answers_a_unary_call(tmp_path: Path) -> None:
    """A follower forwards a write to the leader. Every node can read it afterwards."""

    async def main() -> None:
        ports = free_ports(6)
        nodes = [
            {"id": i + 1, "address": f"127.0.0.1:{ports[i]}", "http": f"127.0.0.1:{ports[3 + i]}"}
            for i in range(3)
        ]
        async with AsyncExitStack() as stack:
            starts = [
                stack.enter_async_context(one_node(config_of(tmp_path / str(i), node=i, nodes=nodes)))
                for i in (1, 2, 3)
            ]
            channels = [await start for start in starts]
            stubs = [CacheStub(channel) for channel in channels]
            await led(channels[0])
            leader = 0
            async with waiting_until("the shard has a leader"):
                while not leader:
                    shards = (await PlacementStub(channels[1]).GetMap(placement.GetMapRequest())).map.shards
                    leader = shards[0].leader
            followers = [i for i in range(3) if i + 1 != leader]
            put = await stubs[followers[0]].Put(pb.PutRequest(key=KEY, value_text="v"))
            values = [(await stub.Get(pb.GetRequest(key=KEY))).item.value for stub in stubs]

            assert put.header.node == leader
            assert values == [b"v"] * 3

    asyncio.run(main())


def test_responses_contain_text_on_request(tmp_path: Path) -> None:
    """People can use text in requests and responses, without base64."""

    async def scenario(stub: Any) -> None:
        txn = ParseDict(
            {
                "txnText": {
                    "compares": [{"keyText": "t/a", "exists": False}],
                    "then": [
                        {"keyText": "t/a", "valueText": "grün"},
                        {"keyText": "t/b", "put": {"ttlMs": 60_000}, "valueText": "2"},
                        {"keyText": "t/a", "get": {}},
                    ],
                },
                "text": True,
            },
            pb.TxnRequest(),
        )
        done = await stub.Txn(txn)
        page = (await stub.Scan(pb.ScanRequest(prefix_text="t/", text=True))).page
        names = await stub.Scan(pb.ScanRequest(start_text="t/", text=True, scan=pb.Scan(keys_only=True)))
        put = await stub.Put(
            pb.PutRequest(
                key=pb.Key(key_text="t/a"), value_text="x", put=pb.Put(return_previous=True), text=True
            )
        )
        plain = await stub.Get(pb.GetRequest(key=pb.Key(key_text="t/a")))
        gone = await stub.Delete(pb.DeleteRequest(prefix_text="t/"))

        assert done.result.results[2].value_text == "grün"
        assert [(item.key_text, item.value_text) for item in page.items] == [("t/a", "grün"), ("t/b", "2")]
        assert not any(item.HasField("value_text") for item in names.page.items)
        assert put.previous_text == "grün"
        assert not plain.item.HasField("value_text")
        assert gone.deleted == 2

    on_node(tmp_path, scenario)


def test_a_session_read_without_a_token_is_linearizable(tmp_path: Path) -> None:
    """Without a token the node does not know which state the caller has seen."""

    async def scenario(stub: Any) -> None:
        got = await stub.Get(pb.GetRequest(key=KEY, get=pb.Get(level=2)))
        page = await stub.Scan(pb.ScanRequest(scan=pb.Scan(level=2)))
        seen = await stub.Get(pb.GetRequest(key=KEY, get=pb.Get(level=2), token=got.header.token))

        assert (got.header.level, page.header.level, seen.header.level) == (1, 1, 2)

    on_node(tmp_path, scenario)


def test_a_write_under_a_request_id_takes_effect_once(tmp_path: Path) -> None:
    """A repetition gets the first result.

    Another write with the same id is refused. An expired one may have taken effect.
    """

    async def scenario(stub: Any) -> None:
        stamp_ms = (await stub.Get(pb.GetRequest(key=KEY))).header.stamp_ms
        name = pb.RequestId(session=bytes(16), sequence=7, not_after_ms=stamp_ms + 60_000)
        request = pb.IncrementRequest(key=KEY, increment=pb.Increment(by=5), request_id=name)
        first, second = await stub.Increment(request), await stub.Increment(request)
        request.increment.by = 6
        _, reused = await refusal(stub.Increment(request))
        name.not_after_ms = stamp_ms - 1
        _, late = await refusal(stub.Put(pb.PutRequest(key=KEY, value_text="x", request_id=name)))

        assert stamp_ms
        assert (first.number, second.number, second.revision) == (5, 5, first.revision)
        assert (reused.reason, reused.outcome) == (Reason.SEQUENCE_REUSED, Outcome.REFUSED)
        assert (late.reason, late.outcome) == (Reason.TOO_LATE, Outcome.UNKNOWN)
        assert late.field == "request_id.not_after_ms"
        assert "each row of a PutMany" in reused.message
        assert "ms since 1970" in late.message

    on_node(tmp_path, scenario)


def test_a_duplicate_of_an_answered_write_is_neither_applied_nor_reported_as_refused(tmp_path: Path) -> None:
    """The shard has dropped its record. The write at the mark still gets its first result."""

    async def scenario(stub: Any) -> None:
        until = (await stub.Get(pb.GetRequest(key=KEY))).header.stamp_ms + 60_000

        def increment(sequence: int, answered_below: int = 0) -> Any:
            name = pb.RequestId(
                session=bytes(16), sequence=sequence, not_after_ms=until, answered_below=answered_below
            )
            return stub.Increment(pb.IncrementRequest(key=KEY, increment={"by": 1}, request_id=name))

        for sequence, answered_below in ((1, 0), (2, 1), (3, 2)):
            await increment(sequence, answered_below)
        _, late = await refusal(increment(1))

        assert (late.reason, late.outcome) == (Reason.SEQUENCE_REUSED, Outcome.UNKNOWN)
        assert "answered_below must not pass" in late.message
        assert (await increment(2, 2)).number == 2
        assert (await increment(4)).number == 4

    on_node(tmp_path, scenario)


def test_a_caller_that_reports_its_answers_never_fills_the_table_of_repeats(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One that does not is refused BUSY."""
    monkeypatch.setattr(limits, "REPEAT_TABLE_BYTES_MAX", 20 * limits.REPEAT_RECORD_BYTES)

    async def scenario(stub: Any) -> None:
        until = (await stub.Get(pb.GetRequest(key=KEY))).header.stamp_ms + 60_000

        async def count(sequences: range, *, reports: bool) -> None:
            for sequence in sequences:
                name = pb.RequestId(session=bytes(16), sequence=sequence, not_after_ms=until)
                name.answered_below = sequence if reports else 0
                await stub.Increment(pb.IncrementRequest(key=KEY, increment={"by": 0}, request_id=name))

        await count(range(1, 30), reports=True)
        assert (await refusal(count(range(30, 60), reports=False)))[1].reason == Reason.BUSY
        await count(range(60, 61), reports=True)

    on_node(tmp_path, scenario)


def test_a_repeated_put_many_gets_the_first_results(tmp_path: Path) -> None:
    """So does a row that is repeated as a Put. A call in which all conditions fail is still OK."""

    async def scenario(stub: Any) -> None:
        until = (await stub.Get(pb.GetRequest(key=KEY))).header.stamp_ms + 60_000
        name = pb.RequestId(session=bytes(16), sequence=7, not_after_ms=until)
        rows = [pb.PutRow(key_text=key, value_text=key, put={"if_absent": True}) for key in ("a", "z", "y")]
        first = await stub.PutMany(pb.PutManyRequest(rows=rows, request_id=name))
        second = await stub.PutMany(pb.PutManyRequest(rows=rows, request_id=name))
        name.sequence = 9
        alone = await stub.Put(
            pb.PutRequest(key={"key": b"y"}, value_text="y", put=rows[2].put, request_id=name)
        )
        unnamed = await stub.PutMany(pb.PutManyRequest(rows=rows))
        got = await stub.GetMany(pb.GetManyRequest(keys_text=["y", "none", "a", "y"], text=True))

        assert [result.error.reason for result in first.results] == [0, Reason.CONDITION_FAILED, 0]
        assert second.results == first.results
        assert alone.revision == first.results[2].revision
        assert [result.error.revision for result in unnamed.results] == [r.revision for r in first.results]
        assert [result.value_text for result in got.results] == ["y", "", "a", "y"]
        assert (got.failed, got.results[1].HasField("value"), got.header.level) == (0, False, 1)

    on_node(tmp_path, scenario, namespaces=[{"name": "default", "splits": ["m"]}])


def test_a_repeat_by_the_grpc_client_needs_a_request_id(tmp_path: Path) -> None:
    """Otherwise a write could count twice. The port recognises the repeat by gRPC's own header."""
    policy = {
        "maxAttempts": 2,
        "initialBackoff": "0.01s",
        "maxBackoff": "0.01s",
        "backoffMultiplier": 1,
        "retryableStatusCodes": ["FAILED_PRECONDITION"],
    }
    options = [("grpc.service_config", json.dumps({"methodConfig": [{"name": [{}], "retryPolicy": policy}]}))]
    request = pb.CompareAndSetRequest(key=KEY, compare_and_set=pb.CompareAndSet(revision=99))

    async def main() -> Any:
        config = config_of(tmp_path)
        async with (
            one_node(config) as channel,
            grpc.aio.insecure_channel(config.address, options) as repeating,
        ):
            await led(channel)
            return (await refusal(CacheStub(repeating).CompareAndSet(request)))[1]

    problem = asyncio.run(main())

    assert (problem.field, problem.outcome) == ("request_id", Outcome.UNKNOWN)


@pytest.mark.slow
def test_refused_calls_are_freed_without_the_garbage_collector(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They hold their requests and the port's buffers, so a flood would cause long pauses."""
    nowhere = pb.Key(namespace="nope", key=b"k")
    kinds = (Call, StatusError, HoldfastError)
    # Those of earlier tests must not become garbage meanwhile.
    _kept = [each for each in gc.get_objects() if issubclass(type(each), kinds)]

    async def main() -> list[str]:
        async with one_node(config_of(tmp_path)) as channel:
            await led(channel)
            stub: Any = CacheStub(channel)
            gc.collect()
            gc.set_debug(gc.DEBUG_SAVEALL)
            await refusal(channel.unary_unary("/holdfast.v1.Cache/Putt")(b""))
            await refusal(stub.Get(pb.GetRequest()))
            await refusal(stub.Get(pb.GetRequest(key=nowhere)))
            await refusal(stub.Put(pb.PutRequest(key=nowhere)))
            await refusal(stub.Put(pb.PutRequest(key=KEY, put=pb.Put(if_revision=99))))
            with monkeypatch.context() as patch:
                patch.setattr(limits, "NODE_IN_FLIGHT_BYTES_MAX", 0)
                await refusal(stub.Get(pb.GetRequest(key=KEY)))
                await refusal(stub.Put(pb.PutRequest(key=KEY)))
            await led(channel)
            gc.collect()
            return [repr(each) for each in gc.garbage if isinstance(each, kinds)]

    try:
        assert asyncio.run(main()) == []
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
