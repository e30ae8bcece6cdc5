"""What surrounds every handler: errors become statuses, defects are logged, time is measured."""

from __future__ import annotations

import asyncio
import logging
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Method
from holdfast_node.requests.request import Success
from holdfast_node.rpc import errors
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.handlers import Handlers
from holdfast_node.shard.origin import Origin

KEY = pb.Key(key=b"k")
PUT = pb.PutRequest(key=KEY).SerializeToString()
NAME = pb.RequestId(session=bytes(16), sequence=1, not_after_ms=1)
CONFIG = SimpleNamespace(
    tls=None, audit=SimpleNamespace(always=False), open_health=True, open_reflection=True
)


class AwaitedCall(Call):
    """A call without a port. outcome: what its port would send."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context.caller(Credentials()), 0.0)
        self.outcome: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def finish(self, outcome: bytes | StatusError | None) -> None:
        self.outcome.set_result(outcome)


def formed_context(traffic: Traffic) -> NodeContext:
    context = NodeContext("test", 1, None, traffic, float, int, str, incarnation=1)
    context.authorizer.is_known.set()
    return context


def serve(
    traffic: Traffic,
    exc: Exception | None,
    *,
    method: str = "Put",
    is_repeated: bool = False,
    data: bytes = PUT,
) -> Any:
    """The response or status of a call of Cache, on a node whose gateway fails with this error."""

    def submit(_asked: Any, _call: Call, done: Any, _key: bytes = b"") -> None:
        if exc is not None and not isinstance(exc, HoldfastError):
            raise exc
        asyncio.get_running_loop().call_soon(done, exc or Success(Origin(1), pb.Result(revision=1)))

    async def main() -> Any:
        context = formed_context(traffic)
        service = CacheService(context, SimpleNamespace(submit=submit), None)
        methods = service.methods()
        handlers, call = Handlers(context, CONFIG, methods), AwaitedCall(context)
        call.is_repeated = is_repeated
        handlers.start(handlers.find(f"/holdfast.v1.Cache/{method}".encode()), data, call)
        return await call.outcome

    return asyncio.run(main())


def refused(traffic: Traffic, exc: Exception | None, **named: Any) -> tuple[StatusError, types.Error]:
    status = serve(traffic, exc, **named)
    assert isinstance(status, StatusError)
    return status, types.Error.FromString(dict(status.trailers)[errors.ERROR_KEY])


def test_a_success_passes_and_is_timed() -> None:
    """The response is unchanged, and the call is counted by method."""
    traffic = Traffic()

    assert pb.PutResponse.FromString(serve(traffic, None)).revision == 1
    assert traffic.calls["Cache/Put"].total == 1


def test_an_error_of_ours_becomes_status_and_details() -> None:
    """The caller gets the status and the full error. It is counted by reason."""
    traffic = Traffic()

    status, problem = refused(traffic, error(Reason.BUSY, "full", retry_after_ms=9))

    assert (status.code, problem.retry_after_ms) == (grpc.StatusCode.RESOURCE_EXHAUSTED.value[0], 9)
    assert traffic.errors == {Reason.BUSY: 1}


def test_a_defect_is_internal_and_its_outcome_unknown(caplog: pytest.LogCaptureFixture) -> None:
    """The handler may have done part of its work. The log contains the stack."""
    with caplog.at_level(logging.ERROR):
        _, problem = refused(Traffic(), ZeroDivisionError("on purpose"))

    assert (problem.reason, problem.outcome) == (Reason.INTERNAL, Outcome.UNKNOWN)
    assert "on purpose" not in problem.message
    assert "on purpose" in caplog.text


def test_an_unknown_method_is_refused_by_name() -> None:
    """The status is UNIMPLEMENTED, with a typed error."""
    status, problem = refused(Traffic(), None, method="Putt")

    assert status.code == grpc.StatusCode.UNIMPLEMENTED.value[0]
    assert (problem.field, problem.outcome) == ("method", Outcome.REFUSED)
    assert "Cache/Putt" in problem.message


def test_bytes_that_are_no_request_are_refused() -> None:
    """That is the caller's mistake, not a defect."""
    assert refused(Traffic(), None, data=b"\xff\xff")[1].reason == Reason.INVALID


@pytest.mark.parametrize(
    ("reason", "outcome"), [(Reason.NO_QUORUM, Outcome.UNKNOWN), (Reason.INVALID, Outcome.REFUSED)]
)
def test_a_refused_repeat_leaves_the_outcome_unknown(reason: Reason, outcome: Outcome) -> None:
    """gRPC repeats calls by itself and returns only the last error.

    The status is unchanged, so retries continue.
    """
    last = error(reason, "the last")

    status, problem = refused(Traffic(), last, is_repeated=True)

    assert status.code == errors.code_of(last)
    assert (problem.message, problem.outcome) == ("the last", outcome)


def test_a_write_whose_repeat_would_be_refused_is_not_repeated() -> None:
    """Otherwise the caller would see an error about a missing request id instead of the original one."""
    once = pb.PutRequest(key=KEY, put=pb.Put(if_absent=True)).SerializeToString()
    named = once + pb.PutRequest(request_id=NAME).SerializeToString()

    status, problem = refused(Traffic(), error(Reason.NO_QUORUM, "m"), data=once)

    assert (problem.reason, problem.outcome) == (Reason.NO_QUORUM, Outcome.REFUSED)
    assert ("grpc-retry-pushback-ms", "-1") in status.trailers
    assert ("grpc-retry-pushback-ms", "-1") not in refused(
        Traffic(), error(Reason.NO_QUORUM, "m"), data=named
    )[0].trailers
    assert isinstance(serve(Traffic(), None, data=named, is_repeated=True), bytes)


def test_a_quick_method_waits_until_the_cluster_has_formed() -> None:
    """Before that, the node knows neither the rights nor the incarnation for its tokens."""

    async def main() -> None:
        context = formed_context(Traffic())
        context.authorizer.is_known.clear()
        method = Method(
            path="/holdfast.v1.Cache/Put",
            serve=lambda _request, _call, done: done(b"formed" if context.is_formed else b"early"),
            request=pb.PutRequest,
            takes_stream=False,
            gives_stream=False,
            is_quick=True,
        )
        call = AwaitedCall(context)
        Handlers(context, CONFIG, [method]).start(method, PUT, call)
        asyncio.get_running_loop().call_soon(context.authorizer.is_known.set)

        assert await call.outcome == b"formed"

    asyncio.run(main())


def test_a_handler_is_cancelled_when_its_call_ends() -> None:
    """Nothing is sent then. Otherwise the watches of lost clients would stay."""

    async def main() -> None:
        context, started = formed_context(Traffic()), asyncio.Event()

        async def forever(_request: Any, _call: Call) -> None:
            started.set()
            await asyncio.Event().wait()

        method = Method("/holdfast.v1.Cache/Stream", forever, None, takes_stream=True, gives_stream=True)
        handlers, call = Handlers(context, CONFIG, [method]), AwaitedCall(context)
        handlers.start(method, b"", call)
        await started.wait()
        call.end()
        await asyncio.wait_for(handlers.close(), 20)

        assert not call.outcome.done()

    asyncio.run(main())
