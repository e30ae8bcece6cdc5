"""The format of records: round trips, errors, and compatibility with later versions."""

from __future__ import annotations

import json

import pytest
from holdfast_chaos.history.record import Event, Header, RecordError, Type, encode_event, encode_header, read

pytestmark = pytest.mark.extended

HEADER = Header(
    "0.1.0", 7, "register", ("kill-leader",), 3, "python -m holdfast_chaos run", settings={"slack_ms": 5}
)
PUT = Event(4, Type.INVOKE, "put", 1200, "k1", "v17", expect="absent", ttl_ms=50, session="s4")
OK = Event(4, Type.OK, "put", 5100, "k1", node=2, group=3, revision=12, applied_index=40)


def lines(*events: Event | str, header: str | None = None) -> list[str]:
    made = [encode_event(e) if isinstance(e, Event) else e for e in events]
    return [line + "\n" for line in [header or encode_header(HEADER), *made]]


def problem(*events: Event | str, header: str | None = None) -> str:
    with pytest.raises(RecordError) as found:
        read(lines(*events, header=header))
    return str(found.value)


def test_a_record_survives_a_round_trip():
    """Each event also gets its line number."""
    record = read(lines(PUT, OK))

    assert record.header == HEADER
    assert record.events == (PUT._replace(line=2), OK._replace(line=3))
    assert not record.torn


def test_unused_fields_are_left_out():
    """Lines stay short."""
    assert json.loads(encode_event(OK)) == {
        "process": 4, "type": "ok", "f": "put", "time_ns": 5100, "key": "k1", "node": 2, "group": 3,
        "revision": 12, "applied_index": 40,
    }  # fmt: skip


def test_unknown_fields_are_ignored():
    """A later version may add fields to the header and to events."""
    header = json.dumps({**json.loads(encode_header(HEADER)), "colour": "red"})
    event = json.dumps({**json.loads(encode_event(PUT)), "weight": 3})

    assert read(lines(event, header=header)).events == (PUT._replace(line=2),)


def test_changes_of_meaning_are_refused():
    """An unknown type of event, or another format."""
    header = json.dumps({**json.loads(encode_header(HEADER)), "record": 2})

    assert problem(encode_event(PUT).replace('"invoke"', '"maybe"')) == "line 2: unknown event type 'maybe'"
    assert problem(header=header) == "line 1: record format 2 is not supported, only 1"


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("{", "not valid JSON"),
        ("[1]", "not a JSON object"),
        ('{"process":1,"type":"ok","f":"get"}', "lacks 'time_ns'"),
        ('{"process":"1","type":"ok","f":"get","time_ns":9999}', "'process' is '1', not int"),
        ('{"process":true,"type":"ok","f":"get","time_ns":9999}', "'process' is True, not int"),
        ('{"process":1,"type":"ok","f":"get","time_ns":9999,"level":"STALE"}', "unknown level 'STALE'"),
        ('{"process":1,"type":"ok","f":"get","time_ns":9999,"expect":"green"}', "unknown condition 'green'"),
        (
            '{"process":1,"type":"ok","f":"get","time_ns":9999,"want_previous":1}',
            "'want_previous' is 1, not bool",
        ),
    ],
)
def test_an_invalid_line_is_reported(line, reason):
    """The error has the line number and the reason."""
    told = problem(PUT, line)

    assert told.startswith("line 3: ")
    assert reason in told


def test_time_does_not_decrease():
    """All times come from one clock. Two events may share a nanosecond."""
    read(lines(PUT, OK._replace(time_ns=1200)))

    assert problem(OK, PUT) == "line 3: time goes backwards, from 5100 to 1200"


def test_an_incomplete_last_line_is_dropped():
    """A recorder that was killed may leave one. Its request was never sent, or its outcome is unknown."""
    whole = lines(PUT, OK)
    record = read([*whole[:-1], whole[-1][:20]])

    assert record.torn
    assert record.events == (PUT._replace(line=2),)


def test_an_incomplete_line_in_the_middle_is_an_error():
    """Only the last line may be incomplete."""
    with pytest.raises(RecordError, match="line 2: only the last line may lack its newline"):
        read([encode_header(HEADER) + "\n", encode_event(PUT), encode_event(OK) + "\n"])


def test_a_record_needs_a_header():
    """An empty file, a file without a header, and an incomplete header are errors."""
    with pytest.raises(RecordError, match="line 1: the header is missing"):
        read([])
    with pytest.raises(RecordError, match="record format None"):
        read([encode_event(PUT) + "\n"])
    assert problem(header='{"record":1}') == "line 1: the header lacks 'version'"
    bad = json.dumps({**json.loads(encode_header(HEADER)), "nemeses": [1]})
    assert "'nemeses'" in problem(header=bad)
