"""Requests in JSON are read exactly or refused, and responses are those of protobuf's printer."""

from __future__ import annotations

import json

import pytest
from google.protobuf.json_format import MessageToDict
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import devices_pb2, placement_pb2, rollouts_pb2
from holdfast.v1.access_pb2 import Right
from holdfast.v1.rollouts_pb2 import RolloutPlan
from holdfast_node.web.json_mapping import STEP_BYTES, Printer, parsed


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("", "not JSON"),
        ("[]", "must be a JSON object"),
        ('{"kee":1}', "kee is not a field of PutRequest"),
        ('{"valueText":"a","value_text":"b"}', "value_text is given twice"),
        ('{"key":{"key":"YQ==","keyText":"a"}}', "key.key_text excludes key"),
        ('{"put":{"value":"hello world"}}', "put.value must be base64"),
        ('{"put":{"value":"off"}}', "put.value must be base64"),
        ('{"put":{"ifRevision":9007199254740993}}', "must be in quotes"),
        ('{"put":{"ttlMs":1.5}}', "must be an integer"),
        ('{"put":{"ttlMs":true}}', "must be a number"),
        ('{"valueText":"\\ud800"}', "surrogate"),
        pytest.param("[" * 99_000, "levels", id="deep"),
        ('{"put":{"ttlMs":NaN}}', "must be a number"),
        ('{"put":{"ttlMs":1e999}}', "must be an integer"),
        ('{"valueText":7}', "must be a string, in quotes, is 7"),
        ('{"valueText":{"on":true}}', "is an object; write JSON as a string"),
        ('{"key":"mode"}', 'is "mode"; its fields are: namespace, key, keyText'),
        ('{"put":{"ifRevision":null}}', "put.if_revision is null"),
        ('{"\\u001b[2J":1}', r"\\x1b\[2J is not a field"),
        pytest.param("[" + "0," * 100_000 + "0]", "100000 values", id="long"),
        pytest.param(
            '["' + "\\\\" * 99_999 + '",' + "0," * 100_000 + "0]", "100000 values", id="after escapes"
        ),
        pytest.param('{"put":{"ttlMs":' + "9" * 9999 + "}}", "40 digits", id="huge"),
    ],
)
def test_a_doubtful_request_is_refused(body, words):
    """The message names the field and the rule."""
    with pytest.raises(HoldfastError, match=words):
        parsed(pb.PutRequest, body.encode())


@pytest.mark.parametrize(
    ("kind", "name"),
    [(pb.PutRequest, "valueText"), (pb.DeleteRequest, "startText"), (pb.DeleteRequest, "endText")],
)
def test_a_text_that_is_null_is_refused(kind, name):
    """jq gives null for the text of a binary key or value. It would empty a value, or widen a delete."""
    with pytest.raises(HoldfastError, match="_text is null"):
        parsed(kind, json.dumps({name: None}).encode())


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (pb.DeleteRequest, '{"delete":{"range":{"start":"Yg==","end":null}}}'),
        (RolloutPlan, '{"selection":{"prefix":null}}'),
        (RolloutPlan, '{"selection":{"labels":null}}'),
        (Right, '{"namespace":"shop","prefix":null}'),
    ],
)
def test_null_does_not_widen_a_range_a_selection_or_a_right(kind, body):
    """A script that has failed to look up a prefix must not reach all keys or devices."""
    with pytest.raises(HoldfastError, match="is null, which would cover more"):
        parsed(kind, body.encode())


def test_large_integers_are_exact():
    """Also in the notation with an exponent."""
    request = parsed(pb.PutRequest, b'{"put":{"if_revision":"9.007199254740993e15","value":"YQ"}}')

    assert request.put == pb.Put(if_revision=2**53 + 1, value=b"a")


def test_commas_and_quotes_in_a_text_are_no_values():
    """Wherever the pieces in which they are counted end."""
    for shift in range(3):
        text = "x" * shift + '",' * 300_000

        assert parsed(pb.PutRequest, json.dumps({"valueText": text}).encode()).value_text == text


@pytest.mark.parametrize(
    "request_",
    [
        pb.GetRequest(key={"key": b"\xff\xfe"}, get={}),
        pb.TxnRequest(
            txn={"then": [{"get": {}}, {"put": {"if_revision": 0}}], "compares": [{"exists": False}]}
        ),
        pb.IncrementRequest(increment={"by": -(2**63)}),
        pb.ScanRequest(scan={"level": "LEVEL_ANY", "from": b"a"}),
        placement_pb2.SetNodeRequest(set_labels={"": "", "__proto__": "\u202e"}),
        devices_pb2.DevicesFindRequest(selection={"labels": {"site": "7"}}),
        devices_pb2.DevicesImportRequest(document={"desired": {"fields": [{}]}}),
        rollouts_pb2.RolloutsStartRequest(plan={"growth": 1e-7, "rate": float("inf")}),
    ],
    ids=lambda request: request.DESCRIPTOR.name,
)
def test_what_protobuf_prints_is_read(request_):
    """With both spellings of names, and with nulls. Empty messages and optional zeros stay present."""
    for options in ({}, {"preserving_proto_field_name": True, "use_integers_for_enums": True}):
        assert parsed(type(request_), json.dumps(MessageToDict(request_, **options)).encode()) == request_
    assert parsed(pb.PutRequest, b'{"key":{"key":null,"keyText":"a"},"put":null}') == pb.PutRequest(
        key={"key_text": "a"}
    )


def printed(response):
    printer = Printer(type(response), response.SerializeToString())
    while not printer.is_done:
        printer.step()
    return printer.parts


@pytest.mark.slow
@pytest.mark.parametrize(
    "response",
    [
        pb.ScanResponse(
            page={"items": [{"key": b"%d" % n, "value": bytes(99)} for n in range(999)], "next": b"z"}
        ),
        pb.ManyResults(revisions=range(2**60, 2**60 + 9999)),
        placement_pb2.ListReplicasRequest(digest_at=dict.fromkeys(range(9999), 2**60)),
        placement_pb2.SampleChunk(
            shards={n: placement_pb2.SampledShard() for n in range(2**60, 2**60 + 9999)}
        ),
    ],
    ids=["messages", "numbers", "map of numbers", "map of messages"],
)
def test_a_large_response_is_printed_in_small_steps(response):
    """The result is that of protobuf's printer."""
    parts = printed(response)

    assert json.loads(b"".join(parts)) == MessageToDict(response)
    assert max(map(len, parts)) < 3 * STEP_BYTES


def test_invisible_characters_are_escaped():
    """They would control a terminal, or end a line of a stream. Other text stays readable."""
    (line,) = printed(pb.KeyValue(key_text="\x1b\x7f\x9b\u2028\u202e\u2066é"))

    assert line.decode() == r'{"keyText":"\u001b\u007f\u009b\u2028\u202e\u2066é"}'
