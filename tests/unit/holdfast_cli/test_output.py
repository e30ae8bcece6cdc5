"""holdfast_cli.output: bytes for people and for programs."""

from __future__ import annotations

import json

import pytest
from holdfast_cli.commands import Options
from holdfast_cli.output import (
    bytes_field,
    bytes_text,
    parse_bytes,
    print_result,
    print_rows,
    print_table,
    served_fields,
    served_text,
    size_text,
)
from hypothesis import given
from hypothesis import strategies as st


@given(st.binary(max_size=40))
def test_printed_bytes_can_be_typed_again(data):
    """Any printed key or value can be copied into the next command."""
    assert parse_bytes(bytes_text(data)) == data
    assert "\n" not in bytes_text(data)


def test_the_json_field_depends_on_whether_bytes_are_text():
    """`key` for UTF-8, otherwise `key_b64`."""
    assert bytes_field("key", "é".encode()) == {"key": "é"}
    assert bytes_field("key", b"\xff") == {"key_b64": "/w=="}
    assert bytes_field("previous", None) == {"previous": None}


def test_a_table_is_aligned_and_shows_absence_as_a_dash(capsys):
    """An absent value and an empty list are a dash, zero is not."""
    print_table(("NODE", "LEADS"), [(1, None), (22, [1, 2]), (3, 0)])

    assert capsys.readouterr().out == "NODE  LEADS\n1     -\n22    1,2\n3     0\n"


def asking_for(output: str) -> Options:
    options = Options()
    options.given["output"] = output
    return options


def test_one_list_of_columns_gives_the_table_and_the_json(capsys):
    """JSON has all fields as they are. The table has some, as text, and null stays a dash."""
    columns = {"NAME": "name", "SIZE": ("bytes", size_text), "LETTERS": len}

    def fields(name):
        return {"name": name, "bytes": {"a": 2048, "bb": 0}.get(name), "hidden": True}

    print_rows(asking_for("table"), ["a", "bb", "c"], columns, fields)
    assert (
        capsys.readouterr().out
        == "NAME  SIZE     LETTERS\na     2.0 KiB  1\nbb    0 B      2\nc     -        1\n"
    )
    print_rows(asking_for("json"), ["a"], columns, fields)
    assert json.loads(capsys.readouterr().out) == [{"name": "a", "bytes": 2048, "hidden": True}]


@pytest.mark.parametrize(("output", "printed"), [("table", ("", "none\ndone\n")), ("json", ("[]\n{}\n", ""))])
def test_sentences_are_for_people_only(capsys, output, printed):
    """A program gets an empty list, and nothing on stderr."""
    print_rows(asking_for(output), [], {"NAME": "name"}, empty="none")
    print_result(asking_for(output), {}, "done", "", None)

    assert tuple(capsys.readouterr()) == printed


@pytest.mark.parametrize(("count", "text"), [(0, "0 B"), (2048, "2.0 KiB"), (5 << 30, "5.0 GiB")])
def test_sizes_have_a_suitable_unit(count, text):
    """B, KiB, MiB or GiB."""
    assert size_text(count) == text


def test_unknown_facts_about_a_read_are_marked():
    """They are null in JSON, and text for people."""
    assert served_fields(None)["level"] is None
    assert served_text(None) == "node not known"
