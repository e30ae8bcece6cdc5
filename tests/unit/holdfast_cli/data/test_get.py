"""holdfast_cli.data.get: values as lines, as JSON and as exact bytes."""

from __future__ import annotations

import os

import pytest
from holdfast_cli.data import get

from tests.unit.holdfast_cli.console import Console


@pytest.fixture
def console():
    return Console()


def test_get_prints_the_value_and_nothing_else_on_stdout(console):
    """The output can be piped. The node that answered and the age go to stderr."""
    console.run("put", "k", "80")

    result = console.run("get", "k")

    assert result.stdout == "80\n"
    assert "LINEARIZABLE from node 1" in result.stderr
    assert result.exit_code == 0


def test_get_as_json_has_the_promised_fields(console):
    """`get -o json` gives key value revision ttl_ms level served_by applied_index age_ms by_lease."""
    console.run("put", "k", "80", "--ttl", "1m")

    assert console.json("get", "k") == {
        "key": "k",
        "value": "80",
        "revision": 1,
        "ttl_ms": 60_000,
        "level": "LINEARIZABLE",
        "served_by": 1,
        "by_lease": False,
        "applied_index": 1,
        "age_ms": 0,
    }


def test_an_absent_key_is_exit_code_1(console):
    """A script can distinguish an absent key from an empty value."""
    result = console.run("get", "nothing")

    assert (result.stdout, result.exit_code) == ("", 1)
    assert console.json("get", "nothing")["value"] is None


def test_raw_writes_exactly_the_stored_bytes(console):
    """No line break is added, however fresh the read is."""
    console.run("put", "k", "--file", "-", stdin=b"\xff\r\n")

    assert console.run("get", "k", "--raw").stdout_bytes == b"\xff\r\n"
    assert console.run("get", "k", "--raw", "--bound", "1s").stdout_bytes == b"\xff\r\n"


def test_several_keys_are_printed_with_their_names(console):
    """The form is that of `scan`. A key that does not exist is named on stderr, and the exit code is 1."""
    console.run("put", "a", "1")
    console.run("put", "b", "2")

    result = console.run("get", "b", "nothing", "a")

    assert (result.stdout, result.exit_code) == ("b\t2\na\t1\n", 1)
    assert "key nothing does not exist" in result.stderr


def test_a_new_file_gets_no_line_break(tmp_path):
    """`get KEY > FILE` stores the value exactly. `>>` and pipes get lines."""
    for mode, is_new in (("w", True), ("a", False)):
        with (tmp_path / "out").open(mode) as output:
            assert get._is_new_file(output) == is_new
    with os.fdopen(os.pipe()[1], "w") as pipe:
        assert not get._is_new_file(pipe)
