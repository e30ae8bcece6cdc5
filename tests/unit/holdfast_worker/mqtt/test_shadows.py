"""Payloads that AWS rejects, and the shape of metadata."""

from __future__ import annotations

import pytest
from holdfast_worker.mqtt import shadows


@pytest.mark.parametrize(
    ("payload", "code", "message"),
    [
        (b"", 400, "Invalid JSON"),
        (b"[1]", 400, "Invalid JSON"),
        (b'{"state": {"reported": {"a": NaN}}}', 400, "Invalid JSON"),
        (b'{"state": {"reported": {"a": 1, "a": 2}}}', 400, "Invalid JSON"),
        (b'{"clientToken": "\\ud800"}', 400, "Invalid JSON"),
        (b'{"a":' * 20_000, 400, "too many levels"),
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


def test_habits_of_firmware_are_accepted():
    """The end of a C string, a deletion with any content, a state of null, and an uptime as timestamp."""
    assert shadows.request_of("get", b'{"clientToken": "t"}\0').token == "t"
    assert shadows.request_of("delete", b"now").token is None
    assert shadows.request_of("delete", b'{"clientToken": "t", "version": "x"}').token == "t"
    assert shadows.request_of("update", b'{"state": null}').state == {"desired": None, "reported": None}
    assert shadows.request_of("update", b'{"state": {}, "timestamp": 86400000}').sequence == 0


def test_metadata_has_the_shape_of_the_state():
    """Each element of an array has a time, and so has a deletion."""
    body = shadows.accepted({"reported": {"a": [1, {"b": 2}], "c": None}}, 3)
    time = body["metadata"]["reported"]["c"]
    assert body["metadata"] == {"reported": {"a": [time, {"b": time}], "c": time}}
