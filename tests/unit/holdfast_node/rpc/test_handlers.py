"""What surrounds every handler: errors become statuses, defects are logged, time is measured."""

from __future__ import annotations

import asyncio
import logging
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from holdfast.errors import Reason, error
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.request import Answered
from holdfast_node.rpc import errors
from holdfast_node.rpc.cache.service import NO_REPEAT, CacheService
from holdfast_node.rpc.handlers import Handlers

KEY = pb.Key(key=b"k")
PUT = pb.PutRequest(key=KEY).SerializeToString()
NAME = pb.RequestId(session=bytes(16), sequence=1, not_after_ms=1)
CONFIG = SimpleNamespace(
    tls=None, audit=SimpleNamespace(always=False), open_health=True, open_reflection=True
)


def serve(
    traffic: Traffic,
    problem: Exception | None,
    *,
    method: str = "Put",
    is_repeated: bool = False,
    data: bytes = PUT,
) -> bytes | None:
    """Serves a call of Cache on a node whose gateway fails with this error."""

    async def ask(*_: Any) -> Answered:
        if problem is not None:
            raise problem
        return Answered(pb.Answers(), pb.Result(revision=1))

    context = NodeContext("test", 1, None, traffic, float, int, str)
    context.gate.is_known.set()
    handlers = Handlers(context, CONFIG, CacheService(context, SimpleNamespace(ask=ask), None).methods())
    call = Call(context.caller(Credentials()), 0.0, is_repeated=is_repeated)
    return asyncio.run(handlers.serve(handlers.find(f"/holdfast.v1.Cache/{method}"), data, call))


def refused(traffic: Traffic, problem: Exception | None, **named: Any) -> tuple[StatusError, types.Error]:
    with pytest.raises(StatusError) as caught:
        serve(traffic, problem, **named)
    return caught.value, types.Error.FromString(dict(caught.value.trailers)[errors.ERROR_KEY])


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

    assert status.code == errors.code_of(last).value[0]
    assert (problem.message, problem.outcome) == ("the last", outcome)


def test_a_write_whose_repeat_would_be_refused_is_not_repeated() -> None:
    """Otherwise the caller would see an error about a missing request id instead of the original one."""
    once = pb.PutRequest(key=KEY, put=pb.Put(if_absent=True)).SerializeToString()
    named = once + pb.PutRequest(request_id=NAME).SerializeToString()

    status, problem = refused(Traffic(), error(Reason.NO_QUORUM, "m"), data=once)

    assert (problem.reason, problem.outcome) == (Reason.NO_QUORUM, Outcome.REFUSED)
    assert NO_REPEAT[0] in status.trailers
    assert NO_REPEAT[0] not in refused(Traffic(), error(Reason.NO_QUORUM, "m"), data=named)[0].trailers
    assert serve(Traffic(), None, data=named, is_repeated=True)
