"""Errors of unary calls: their status, their trailers, and errors received from other nodes."""

from __future__ import annotations

from urllib.parse import quote

import grpc
import pytest
from grpc.aio import Metadata
from holdfast._shared.network.transport_error import TransportError, error_of
from holdfast._shared.protocol import wire
from holdfast.errors import Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard
from holdfast.types import Outcome
from holdfast.v1 import types_pb2 as types
from holdfast_node.requests import messages
from holdfast_node.requests.call import Code
from holdfast_node.rpc import errors
from holdfast_node.v1 import frame_pb2 as private
from holdfast_node.web.calls import error_json


def failure(code: grpc.StatusCode, *metadata: tuple[str, bytes]) -> TransportError:
    return TransportError.from_grpcio(grpc.aio.AioRpcError(code, Metadata(), Metadata(*metadata), "words"))


@pytest.mark.parametrize("reason", list(Reason))
def test_every_reason_has_a_status(reason: Reason) -> None:
    """It has the number that gRPC gives it, and is never OK."""
    code = errors.code_of(error(reason, "m"))

    assert code == grpc.StatusCode[code.name].value[0] != 0


@pytest.mark.parametrize("reason", list(Reason))
def test_an_unknown_outcome_is_never_returned_as_unavailable(reason: Reason) -> None:
    """Generic clients retry UNAVAILABLE by themselves, so a write could take effect twice."""
    exc = error(reason, "m", outcome=Outcome.UNKNOWN)

    assert errors.code_of(exc) is not Code.UNAVAILABLE


def test_an_error_of_another_node_is_passed_on() -> None:
    """Reason, outcome and hints are preserved."""
    sent = error(Reason.NOT_LEADER, "m", leader="127.0.0.1:9")

    got = error_of(
        failure(grpc.StatusCode.UNAVAILABLE, *errors.status_of(sent).trailers), "node:1", is_write=True
    )

    assert (got.reason, got.outcome, got.leader) == (Reason.NOT_LEADER, Outcome.REFUSED, "127.0.0.1:9")


@pytest.mark.parametrize("code", [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED])
def test_a_broken_connection_leaves_a_write_unknown(code: grpc.StatusCode) -> None:
    """Without an answer a write may have taken effect. A read is refused."""
    assert error_of(failure(code), "node:1", is_write=True).outcome is Outcome.UNKNOWN
    assert error_of(failure(code), "node:1", is_write=False).outcome is Outcome.REFUSED


def test_an_unreadable_error_counts_as_none() -> None:
    """Invalid bytes in the trailers are not a refusal."""
    got = error_of(
        failure(grpc.StatusCode.INTERNAL, (errors.ERROR_KEY, b"\xff\xff")), "node:1", is_write=True
    )

    assert got.outcome is Outcome.UNKNOWN


def long_shard(group: int) -> Shard:
    """A map entry with the longest possible keys."""
    first, last = b"\xfe" * 1023 + b"\x01", b"\xff" * 1024
    replicas = tuple(Replica(node, f"node-{node}.cache.example.internal:7400") for node in range(1, 6))
    return Shard("n" * 64, KeyRange(first, last), group, 3, replicas, 2)


@pytest.mark.parametrize(
    ("message", "shards"),
    [
        ("m", tuple(map(long_shard, range(40)))),
        ("ä\n%" * 2000, tuple(map(long_shard, range(3)))),
        ("\x00" * 5000, ()),
        ("x" * 9000, ()),
    ],
)
def test_trailers_stay_below_the_client_limit(message: str, shards: tuple[Shard, ...]) -> None:
    """Above 8 KiB a client would get neither reason nor outcome."""
    exc = error(Reason.CROSS_SHARD, message, shards=shards)

    pairs = dict(errors.status_of(exc).trailers)
    binary = sum(len(key) + 4 * (len(value) // 3 + 1) + 32 for key, value in pairs.items())
    percent_encoded = len(quote(errors.status_of(exc).message, safe=" ")) + 64
    told = types.Error.FromString(pairs[errors.ERROR_KEY])  # type: ignore[arg-type]  # bytes by its name

    assert binary + percent_encoded < 7500
    assert (told.reason, told.outcome) == (Reason.CROSS_SHARD, Outcome.REFUSED)
    assert bool(told.shards) == bool(shards)
    (detail,) = private.RpcStatus.FromString(pairs[errors.DETAILS_KEY]).details
    forwarded = errors.encode_within(wire.failure(told), errors.DETAIL_BYTES_MAX)
    for each in (told, *map(types.Error.FromString, (detail.value, forwarded))):
        assert len(each.shards) + each.shards_omitted == len(shards)


@pytest.mark.parametrize("text", ["wait...", "x" * 400, "x" * 401, *("x" * n + "𝄞" * 200 for n in range(4))])
def test_an_error_says_whether_its_text_is_cut(text: str) -> None:
    """Also after another node has passed it on, and in JSON."""
    first = errors.status_of(error(Reason.INVALID, text))
    passed_on = errors.status_of(
        error_of(failure(grpc.StatusCode.ABORTED, *first.trailers), "node:1", is_write=False)
    )

    for status in (first, passed_on):
        told = error_json(status)["details"][0]["debug"]
        assert told.get("textTruncated", False) == (told["message"] != text)


@pytest.mark.parametrize(
    ("problem", "may_repeat", "pushback"),
    [
        (error(Reason.BUSY, "m", retry_after_ms=70), True, "70"),
        (error(Reason.BUSY, "m", retry_after_ms=70), False, "-1"),
        (error(Reason.BUSY, "m", retry_after_ms=70, field="cached"), True, "-1"),
        (error(Reason.OUT_OF_SPACE, "m"), True, "-1"),
        (error(Reason.NO_QUORUM, "m"), True, None),
        (error(Reason.STOPPED, "m", outcome=Outcome.UNKNOWN), False, "-1"),
    ],
)
def test_pushback_names_the_wait_or_stops_a_useless_retry(problem, may_repeat, pushback) -> None:
    """Without it, the client chooses its pause."""
    trailers = dict(errors.status_of(problem, may_repeat=may_repeat).trailers)

    assert trailers.get("grpc-retry-pushback-ms") == pushback


def test_trailers_hold_a_google_rpc_status() -> None:
    """Its details contain code, message and the error with its type URL."""
    exc = error(Reason.BUSY, "full")

    details = private.RpcStatus.FromString(dict(errors.status_of(exc).trailers)[errors.DETAILS_KEY])

    detail = details.details[0]
    assert (details.code, detail.type_url) == (8, "type.googleapis.com/holdfast.v1.Error")
    assert types.Error.FromString(detail.value) == messages.error_message(exc)


def test_a_refusal_of_another_node_contains_the_present_revision() -> None:
    """Without it the caller would treat the key as absent."""
    sent = error(Reason.CONDITION_FAILED, "m", revision=7)

    got = error_of(
        failure(grpc.StatusCode.ABORTED, *errors.status_of(sent).trailers), "node:1", is_write=True
    )

    assert got.revision == 7
