"""Unary requests become operations. Text and bytes exclude each other, and missing fields are named."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node import limits
from holdfast_node.requests.request import Request
from holdfast_node.rpc.cache import unary as requests

KEY = pb.Key(key=b"k")
TEXT_KEY = pb.Key(key_text="k")
LARGE = bytes(5 * limits.MIB)
NAME = pb.RequestId(session=bytes(16), sequence=3, not_after_ms=9)


def text_txn(**fields: Any) -> pb.TxnRequest:
    return pb.TxnRequest(txn_text=pb.TxnText(**fields))


@pytest.mark.parametrize(
    ("text", "plain"),
    [
        (
            pb.PutRequest(key=pb.Key(key_text="ä"), value_text="ö"),
            pb.PutRequest(key=pb.Key(key="ä".encode()), put=pb.Put(value="ö".encode())),
        ),
        (
            pb.CompareAndSetRequest(key=TEXT_KEY, value_text="v"),
            pb.CompareAndSetRequest(key=KEY, compare_and_set=pb.CompareAndSet(value=b"v")),
        ),
        (
            pb.ScanRequest(start_text="a", end_text="c"),
            pb.ScanRequest(scan=pb.Scan(range=pb.KeyRange(start=b"a", end=b"c"))),
        ),
        (
            pb.DeleteRequest(prefix_text="a", delete=pb.Delete(paged=True)),
            pb.DeleteRequest(delete=pb.Delete(range=pb.KeyRange(prefix=b"a"), paged=True)),
        ),
        (
            text_txn(
                compares=[pb.CompareText(key_text="a", revision=0), pb.CompareText(key=b"b", exists=True)],
                then=[
                    pb.TxnOperationText(key_text="a", put=pb.Put(ttl_ms=99), value_text="v"),
                    pb.TxnOperationText(key_text="b", value_text=""),
                ],
                otherwise=[pb.TxnOperationText(key=b"c", get=pb.Get())],
            ),
            pb.TxnRequest(
                txn=pb.Txn(
                    compares=[pb.Compare(key=b"a", revision=0), pb.Compare(key=b"b", exists=True)],
                    then=[
                        pb.TxnOperation(key=b"a", put=pb.Put(value=b"v", ttl_ms=99)),
                        pb.TxnOperation(key=b"b", put=pb.Put()),
                    ],
                    otherwise=[pb.TxnOperation(key=b"c", get=pb.Get())],
                )
            ),
        ),
    ],
)
def test_text_makes_the_same_operation_as_bytes(text: Any, plain: Any) -> None:
    """Other nodes and the log get the same bytes either way."""
    assert (
        requests.decode_request(text).operation.SerializeToString()
        == requests.decode_request(plain).operation.SerializeToString()
    )


@pytest.mark.parametrize(
    ("request_message", "field"),
    [
        (pb.GetRequest(key=pb.Key(namespace="a")), "key"),
        (pb.PutRequest(), "key"),
        (pb.PutRequest(key=KEY, put=pb.Put(value=b"v"), value_text="v"), "value_text"),
        (
            pb.CompareAndSetRequest(key=KEY, compare_and_set=pb.CompareAndSet(value=b"v"), value_text="v"),
            "value_text",
        ),
        (pb.DeleteRequest(), "key"),
        (pb.DeleteRequest(prefix_text=""), "prefix_text"),
        (pb.DeleteRequest(start_text="a", end_text=""), "end_text"),
        (pb.DeleteRequest(key=KEY, prefix_text="a"), "key"),
        (pb.DeleteRequest(key=KEY, delete=pb.Delete(range=pb.KeyRange(prefix=b"p"))), "key"),
        (pb.ScanRequest(prefix_text="a", end_text="b"), "prefix_text"),
        (pb.ScanRequest(start_text="a", scan=pb.Scan(range=pb.KeyRange(prefix=b"p"))), "start_text"),
        (pb.TxnRequest(), "txn"),
        (pb.TxnRequest(txn=pb.Txn(), txn_text=pb.TxnText()), "txn_text"),
        (text_txn(compares=[pb.CompareText(exists=True)]), "txn_text.compares[0].key"),
        (text_txn(then=[pb.TxnOperationText(value_text="v")]), "txn_text.then[0].key"),
        (
            text_txn(otherwise=[pb.TxnOperationText(key_text="a", get=pb.Get(), value_text="v")]),
            "txn_text.otherwise[0].value_text",
        ),
        (
            text_txn(then=[pb.TxnOperationText(key_text="a", put=pb.Put(value=b"v"), value_text="v")]),
            "txn_text.then[0].value_text",
        ),
        (pb.PutRequest(key=KEY, put=pb.Put(value=LARGE)), "put.value"),
        (pb.TouchRequest(key=pb.Key(key=LARGE)), "key"),
        (pb.TxnRequest(txn=pb.Txn(then=[pb.TxnOperation(key=b"k", put=pb.Put(value=LARGE))])), "txn"),
        (pb.TouchRequest(key=KEY, request_id=pb.RequestId(session=b"short")), "request_id.session"),
        (pb.TouchRequest(key=KEY, request_id=pb.RequestId(session=bytes(16))), "request_id.sequence"),
        (
            pb.TouchRequest(key=KEY, request_id=pb.RequestId(session=bytes(16), sequence=1)),
            "request_id.not_after_ms",
        ),
    ],
)
def test_missing_and_duplicate_fields_are_named(request_message: Any, field: str) -> None:
    """The error uses the name of the field in the request."""
    with pytest.raises(HoldfastError) as caught:
        Request(asked_of(request_message), None, None).decode(1, None)

    assert caught.value.field == field


def asked_of(request: Any) -> Any:
    is_get = isinstance(request, pb.GetRequest)
    return requests.get_of(request.SerializeToString())[0] if is_get else requests.decode_request(request)


def test_a_range_delete_takes_the_namespace_of_its_key() -> None:
    """The key itself is absent; its namespace still counts."""
    asked = requests.decode_request(pb.DeleteRequest(key=pb.Key(namespace="a"), prefix_text="p"))

    assert (asked.namespace, asked.operation.key, asked.operation.delete.range.prefix) == ("a", b"", b"p")


def test_a_request_id_names_the_operation() -> None:
    """Session, sequence and time are the caller's, so a repeat by any node is the same bytes."""
    asked = requests.decode_request(pb.IncrementRequest(key=KEY, request_id=NAME))

    assert (asked.session, asked.operation.sequence, asked.operation.not_after_ms) == (bytes(16), 3, 9)


def test_a_session_read_needs_a_token() -> None:
    """Without one the read is linearizable."""
    token = types.Token(cluster_id="c", entries=[types.TokenEntry(group=2, index=3)])
    request = pb.GetRequest(key=KEY, get=pb.Get(level=types.LEVEL_SESSION))

    assert asked_of(request).operation.get.level == types.LEVEL_LINEARIZABLE
    request.token.CopyFrom(token)
    assert asked_of(request).operation.get.level == types.LEVEL_SESSION


@pytest.mark.parametrize(
    ("operation", "may_repeat"),
    [
        (pb.Operation(get=pb.Get()), True),
        (pb.Operation(scan=pb.Scan()), True),
        (pb.Operation(touch=pb.Touch()), True),
        (pb.Operation(put=pb.Put()), True),
        (pb.Operation(delete=pb.Delete()), True),
        (pb.Operation(put=pb.Put(if_absent=True)), False),
        (pb.Operation(put=pb.Put(return_previous=True)), False),
        (pb.Operation(delete=pb.Delete(if_revision=3)), False),
        (pb.Operation(compare_and_set=pb.CompareAndSet()), False),
        (pb.Operation(increment=pb.Increment()), False),
        (pb.Operation(txn=pb.Txn()), False),
    ],
)
def test_only_idempotent_writes_can_be_repeated_without_a_request_id(
    operation: pb.Operation, may_repeat: bool
) -> None:
    """Others are refused with an unknown outcome, because the first attempt may have taken effect."""
    exc = requests.retry_error(operation)

    assert (exc is None) == may_repeat
    assert exc is None or exc.outcome is Outcome.UNKNOWN


@pytest.mark.parametrize(
    ("request_message", "field", "message", "told"),
    [
        (pb.PutRequest(request_id=NAME), "not_after_ms", "lies ahead", "request_id.not_after_ms"),
        (text_txn(), "txn.then[0].kind", "txn.then[0].kind is required", "txn_text.then[0].kind"),
        (pb.TxnRequest(txn=pb.Txn()), "txn.then[0].kind", "txn.then[0].kind is required", "txn.then[0].kind"),
        (pb.ScanRequest(end_text="a"), "scan.range.end", "scan.range.end lies before start", "end_text"),
        (pb.DeleteRequest(), "delete.range.end", "delete.range.end lies before start", "delete.range.end"),
    ],
)
def test_a_refusal_names_the_field_that_the_caller_gave(
    request_message: Any, field: str, message: str, told: str
) -> None:
    """Not the one that the operation made of it; the message begins with the same name."""
    given = requests.as_given(error(Reason.INVALID, message, field=field), request_message)

    assert given.field == told
    assert given.message.startswith(told + " ")


def test_other_refusals_stay_as_they_are() -> None:
    """Only INVALID names a field of the request."""
    exc = error(Reason.CONDITION_FAILED, "m", revision=4)

    assert requests.as_given(exc, pb.PutRequest(request_id=NAME)) is exc
