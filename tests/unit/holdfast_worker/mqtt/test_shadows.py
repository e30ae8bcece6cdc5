"""Payloads that AWS rejects, and the shape of metadata."""

from __future__ import annotations

import json

import pytest
from holdfast._shared.documents.document import Document
from holdfast_worker.mqtt import shadows


@pytest.mark.parametrize(
    ("payload", "code", "message"),
    [
        (b"", 400, "Invalid JSON"),
        (b"[1]", 400, "Invalid JSON"),
        (b'{"state": {"reported": {"a": NaN}}}', 400, "Invalid JSON"),
        (b'{"state": {"reported": {"a": 1, "a": 2}}}', 400, "Invalid JSON"),
        (b'{"clientToken": "\\ud800"}', 400, "Invalid JSON"),
        (b'{"a":' * 20_000 + b"1" + b"}" * 20_000, 400, "too many levels"),
        (
            b'{"state": {"reported":' + b'{"a":' * 31 + b"1" + b"}" * 33,
            400,
            "levels of nesting; maximum is 30",
        ),
        (b'{"version": ' + b"9" * 5000 + b"}", 400, "Invalid JSON"),
        ('{"state": {}}'.encode("utf-16"), 415, "Unsupported"),
        (b'{"reported": {}}', 400, "Missing required node: state"),
        (b'{"state": []}', 400, "State node must be an object"),
        (b'{"state": {"reported": [1]}}', 400, "Reported node must be an object"),
        (b'{"state": {"labels": {}}}', 400, "State contains an invalid node"),
        (b'{"state": {}, "version": true}', 400, "Invalid version"),
        (b'{"state": {}, "version": 4294967296}', 400, "Invalid version"),
        (b'{"state": {}, "clientToken": 7}', 400, "Invalid clientToken"),
        (b'{"state": {}, "clientToken": "' + b"x" * 65 + b'"}', 400, "Invalid clientToken"),
    ],
    ids=lambda value: str(value)[:50],
)
def test_a_bad_update_gets_the_rejection_of_aws(payload, code, message):
    """No payload raises anything else."""
    with pytest.raises(shadows.Rejected, match=message) as raised:
        shadows.request_of("update", payload)
    assert raised.value.body["code"] == code


def test_usual_firmware_quirks_are_accepted():
    """The end of a C string, a deletion with any content, a state of null, and any timestamp."""
    assert shadows.request_of("get", b'{"clientToken": "t"}\0').token == "t"
    assert shadows.request_of("delete", b"now").token is None
    assert shadows.request_of("delete", b'{"clientToken": "t", "version": "x"}').token == "t"
    assert shadows.request_of("update", b'{"state": null}').state == {"desired": None, "reported": None}
    assert shadows.request_of("update", b'{"state": {}, "timestamp": "noon"}').state == {}


def test_metadata_has_the_shape_of_the_state():
    """Each element of an array has a time, and so has a deletion."""
    body = json.loads(shadows.encoded(shadows.accepted({"reported": {"a": [1, {"b": 2}], "c": None}}, 3)))
    time = body["metadata"]["reported"]["c"]
    assert body["metadata"] == {"reported": {"a": [time, {"b": time}], "c": time}}


def test_each_field_has_its_own_time():
    """An array and an empty object are one field each. A record and its message give the same."""
    document = Document("d", b"", 0, 1000)
    document.patch("desired", {"a": {"b": [1], 'c"': {}}, "gone": 1}, replace=False)
    document = Document("d", document.encoded(), 1, 2000)
    document.patch("desired", {"gone": None, "z": 1}, replace=False)
    document = Document("d", document.encoded(), 2, 3000)
    for view in (shadows.view_of(document), shadows.view_of_message(document.message(with_fields=True))):
        metadata = {"a": {"b": [{"timestamp": 1}], 'c"': {}}, "z": {"timestamp": 2}}
        assert json.loads(shadows.encoded(shadows.snapshot(view)))["metadata"] == {"desired": metadata}
        assert json.loads(shadows.encoded(shadows.delta(view, {"z": 1})))["metadata"] == {"z": metadata["z"]}


def test_any_name_may_be_in_the_metadata():
    """That of a section without objects is filled into a form."""
    view = shadows.View("d", 1, {"reported": ('{"%d":1,"\\"":2}', (5, 6, 7))})
    metadata = json.loads(shadows.encoded(shadows.snapshot(view)))["metadata"]
    assert metadata == {"reported": {"%d": {"timestamp": 5}, '"': {"timestamp": 6}}}
