"""holdfast_cli.output: bytes for people and for programs."""

from __future__ import annotations

import pytest
from holdfast_cli.output import (
    bytes_field,
    bytes_text,
    parse_bytes,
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


@pytest.mark.parametrize(("count", "text"), [(0, "0 B"), (2048, "2.0 KiB"), (5 << 30, "5.0 GiB")])
def test_sizes_have_a_suitable_unit(count, text):
    """B, KiB, MiB or GiB."""
    assert size_text(count) == text


def test_unknown_facts_about_a_read_are_marked():
    """They are null in JSON, and text for people."""
    assert served_fields(None)["level"] is None
    assert served_text(None) == "node not known"
