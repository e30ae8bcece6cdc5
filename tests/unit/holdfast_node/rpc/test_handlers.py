"""The wrapper of unary handlers: errors become statuses, defects are logged, time is measured."""

from __future__ import annotations

import asyncio
import gc
import json
import logging
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from holdfast.errors import Reason, error
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.requests.context import NodeContext
from holdfast_node.rpc import errors
from holdfast_node.rpc.handlers import Guard

from tests.one_node import error_of, free_ports

PUT = pb.PutRequest(key=pb.Key(key=b"k"))
NAME = pb.RequestId(session=bytes(16), sequence=1, not_after_ms=1)
RETRY_ONCE = {
    "name": [{}],
    "retryPolicy": {
        "maxAttempts": 2,
        "initialBackoff": "0.01s",
        "maxBackoff": "0.01s",
        "backoffMultiplier": 1,
        "retryableStatusCodes": ["UNAVAILABLE"],
    },
}


def call(
    traffic: Traffic,
    *fails: Exception,
    method: str = "Put",
    repeats: bool = False,
    request: pb.PutRequest = PUT,
) -> Any:
    """Fails with these errors in order, then succeeds.

    repeats: the client repeats the call once by itself.
    """
    failures = list(fails)

    async def put(_: pb.PutRequest, __: Any) -> pb.PutResponse:
        if failures:
            raise failures.pop(0)
        return pb.PutResponse(revision=1)

    async def main() -> Any:
        served = NodeContext("test", 1, None, traffic, float, int, str)
        config = SimpleNamespace(
            tls=None, audit=SimpleNamespace(always=False), open_health=True, open_reflection=True
        )
        server = grpc.aio.server(interceptors=(Guard(served, config),))
        handler = grpc.unary_unary_rpc_method_handler(
            put, pb.PutRequest.FromString, pb.PutResponse.SerializeToString
        )
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("holdfast.v1.Cache", {"Put": handler}),)
        )
        address = f"127.0.0.1:{free_ports(1)[0]}"
        server.add_insecure_port(address)
        await server.start()
        try:
            config = json.dumps({"methodConfig": [RETRY_ONCE] if repeats else []})
            options = [("grpc.service_config", config)]
            async with grpc.aio.insecure_channel(address, options=options) as channel:
                ask = channel.unary_unary(
                    f"/holdfast.v1.Cache/{method}", pb.PutRequest.SerializeToString, pb.PutResponse.FromString
                )
                return await ask(request)
        finally:
            await server.stop(None)

    return asyncio.run(main())


def test_a_success_passes_and_is_timed() -> None:
    """The response is unchanged, and the call is counted by method."""
    traffic = Traffic()

    assert call(traffic).revision == 1
    assert traffic.calls["Cache/Put"].total == 1


def test_an_error_of_ours_becomes_status_and_details() -> None:
    """The caller gets the status and the full error. It is counted by reason."""
    traffic = Traffic()

    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(traffic, error(Reason.BUSY, "full", retry_after_ms=9))

    assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert error_of(caught.value).retry_after_ms == 9
    assert traffic.errors == {Reason.BUSY: 1}


def test_a_defect_is_internal_and_its_outcome_unknown(caplog: pytest.LogCaptureFixture) -> None:
    """The handler may have done part of its work. The log contains the stack."""
    with caplog.at_level(logging.ERROR), pytest.raises(grpc.aio.AioRpcError) as caught:
        call(Traffic(), ZeroDivisionError("on purpose"))

    problem = error_of(caught.value)
    assert (problem.reason, problem.outcome) == (Reason.INTERNAL, Outcome.UNKNOWN)
    assert "on purpose" not in problem.message
    assert "on purpose" in caplog.text


def test_an_unknown_method_is_refused_by_name() -> None:
    """The status is UNIMPLEMENTED, with a typed error."""
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(Traffic(), method="Putt")

    problem = error_of(caught.value)
    assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
    assert (problem.field, problem.outcome) == ("method", Outcome.REFUSED)
    assert "Cache/Putt" in problem.message


@pytest.mark.parametrize(
    ("reason", "outcome"), [(Reason.NO_QUORUM, Outcome.UNKNOWN), (Reason.INVALID, Outcome.REFUSED)]
)
def test_a_refused_repeat_leaves_the_outcome_unknown(reason: Reason, outcome: Outcome) -> None:
    """gRPC repeats calls by itself and returns only the last error.

    The status is unchanged, so retries continue.
    """
    last = error(reason, "the last")

    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(Traffic(), error(Reason.NO_QUORUM, "the first"), last, repeats=True)

    assert caught.value.code() is errors.code_of(last)
    assert error_of(caught.value).message == "the last"
    assert error_of(caught.value).outcome == outcome


def test_a_write_whose_repeat_would_be_refused_is_not_repeated() -> None:
    """Otherwise the caller would see an error about a missing request id instead of the original one."""
    once = pb.Put(if_absent=True)
    lost = error(Reason.NO_QUORUM, "the first")

    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(Traffic(), lost, repeats=True, request=pb.PutRequest(key=PUT.key, put=once))
    named = call(Traffic(), lost, repeats=True, request=pb.PutRequest(key=PUT.key, put=once, request_id=NAME))

    problem = error_of(caught.value)
    assert (problem.reason, problem.outcome) == (Reason.NO_QUORUM, Outcome.REFUSED)
    assert named.revision == 1


@pytest.mark.parametrize("method", ["Put", "Unknown"])
def test_a_refused_call_is_freed_without_the_garbage_collector(method):
    """It holds the request and gRPC's buffers."""
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        with pytest.raises(grpc.RpcError):
            call(Traffic(), error(Reason.BUSY, "later"), method=method)
        gc.collect()
        assert not [each for each in gc.garbage if type(each) is grpc.aio.AbortError]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
