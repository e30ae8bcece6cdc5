"""holdfast_cli.files.json_rows: every object gives a row or an error with its line."""

from __future__ import annotations

import json
from unittest.mock import Mock

import pytest
from holdfast_cli.files import json_rows
from holdfast_cli.files.rows import Row

from tests.unit.holdfast_cli.files.reading import Read


def test_what_scan_prints_is_copied_exactly():
    """Binary keys and values, times to live, blanks, and text that looks like base64:..."""
    read = Read(
        '{"key_b64": "/w==", "value_b64": "AP8=", "revision": 7, "ttl_ms": 3, "level": "LINEARIZABLE"}\n'
        '{"key": " a ", "value": "base64:AP8=", "revision": 8, "ttl_ms": 0, "served_by": 1}\n'
        '{"key": "b", "value": "", "revision": 9, "ttl_ms": 3600000, "age_ms": 0, "by_lease": false}\n'
    )

    assert read.rows == [
        Row(1, b"\xff", b"\x00\xff", 10),
        Row(2, b" a ", b"base64:AP8=", None),
        Row(3, b"b", b"", 3_600_000),
    ]
    assert (read.bad, read.remarks) == ({}, [])


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        ("1.10", "1.10"),
        ("12345678901234567890123", "12345678901234567890123"),
        ("1e3", "1e3"),
        ("true", "true"),
        ('{"on": [1.0, null, "ü"]}', '{"on":[1.0,null,"ü"]}'),
    ],
)
def test_a_value_that_is_no_text_is_stored_as_json(value, stored):
    """Compact, with all digits that the file has."""
    assert Read(f'{{"key":"a","value":{value}}}').keys == {"a": stored}


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("nope", "not JSON"),
        ('{"key":"a","value":"1",}', "comma too many, column 2"),
        ("{'key':'a','value':'1'}", "double quotes, column 2"),
        ('{"key":"a","value":"1","value":"2"}', "field twice"),
        ('{"key":"a","value":{"b":1,"b":2}}', "field twice"),
        ("[1]", "not an object"),
        ('{"key":"a"}', 'value: give either value or value_b64: not {"key":"a"}'),
        ('{"key":"","value":"1"}', "the key is empty"),
        ('{"key":7,"value":"1"}', "key: must be text"),
        ('{"key":"a","value":null}', "null"),
        ('{"key":"a","value":"1","tll":5}', "tll: unknown column"),
        ('{"key":"a","value":"1","ttl":"soon"}', "'soon'"),
        ('{"key":"a","value":"1","ttl":true}', "ttl: must be"),
        ('{"key":"a","value":"1","ttl":0}', "never"),
        ('{"key":"a","value":"1","ttl":0.001}', "a time to live must be"),
        ('{"key":"a","value":"1","ttl_ms":-2}', "ttl_ms"),
        ('{"key_b64":"!","value":"1"}', "key_b64: not base64"),
        ('{"key":"a","value":"\\ud800"}', "surrogate"),
        ('{"key":"a","value":"base64:AP8="}', "value_b64"),
        ('{"key":"a","value":"x', "not JSON"),
        ("[" * 100_000, "too many levels"),
        ('{"key":"a","value":' + "[" * 2000 + "]" * 2000 + "}", "too many levels"),
    ],
)
def test_a_bad_line_is_reported_and_the_others_are_loaded(line, problem):
    """With its number."""
    good = '{"key":"a","value":"1"}'
    read = Read(f"{good}\n{line}\n{good}\n")

    assert ([row.line for row in read.rows], list(read.bad)) == ([1, 3], [2])
    assert problem in read.bad[2]


def test_an_array_continues_after_a_mistake():
    """At the next line that begins with an object. A file that was cut off is reported."""
    read = Read(
        '[{"key":"a","value":"1"},\n{"key":"b","value":"2},\n{"key":"c",\n"value":"3"},\n{"key":"d","va'
    )

    assert ([row.line for row in read.rows], sorted(read.bad)) == ([1, 3], [2, 5])
    assert "cut off" in read.bad[5]


def test_a_long_line_of_many_rows_is_read_in_pieces():
    """As programs write arrays: the line may be longer than a row may be."""
    rows = ",".join(f'{{"key":"lamp/{n}","value":"{"x" * 100}"}}' for n in range(5000))

    assert len(Read(f"[{rows}]").rows) == 5000


def test_a_value_of_many_lines_is_not_parsed_again_for_each(monkeypatch):
    """That would take hours for 1 MiB. Yet the row is yielded with its last line, for slow pipes."""
    text = json.dumps({"key": "a", "value": [{"x": "{"}] * 2000}, indent=2) + "\n"
    decoder = Mock(wraps=json.JSONDecoder())
    monkeypatch.setattr(json_rows, "_DECODER", decoder)
    lines = iter([*text.splitlines(keepends=True), "later"])

    assert next(json_rows.across_lines(lines)) == (1, json.loads(text))
    assert list(lines) == ["later"]
    assert decoder.raw_decode.call_count < 50


@pytest.mark.parametrize("broken", ["b", "c"])
def test_objects_inside_a_broken_row_are_no_rows(broken):
    """Such as the tags of AWS, which have a key and a value too."""
    rows = [{"key": key, "value": [{"Key": "tag", "Value": "1"}] * 2} for key in "abc"]
    read = Read(json.dumps(rows, indent=2).replace(f'"{broken}",', f'"{broken}"'))

    assert (set(read.keys), len(read.bad)) == (set("abc") - {broken}, 1)


def test_joined_files_may_each_have_a_byte_order_mark():
    """As in `cat *.jsonl | holdfast load -`."""
    assert len(Read('\ufeff{"key":"a","value":"1"}\n' * 2).rows) == 2
