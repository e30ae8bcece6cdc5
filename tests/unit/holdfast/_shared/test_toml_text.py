"""Errors in a TOML file name the line and the usual cause."""

from __future__ import annotations

import tomllib

import pytest
from holdfast._shared.toml_text import explain


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("zone = north", 'zone = "north"'),
        ("data_dir=/var/lib", 'data_dir = "/var/lib"'),
        ("segment_bytes = 64MiB", 'segment_bytes = "64MiB"'),
        ("zone = “a”", 'straight quotes: zone = "a"'),
        (r'data_dir = "C:\holdfast"', r"single quotes: data_dir = 'C:\holdfast'"),
        ('zone = "a', 'not closed: zone = "a"'),
        ("zone = 'a", "not closed: zone = 'a'"),
        ('zone = "a",', "Remove ','"),
        ('zone = "a" node = 1', "a line of its own"),
        ("zone = 1 node = 1", "a line of its own"),
        ("init = True", "init = true"),
        ("weight = 1,000", "weight = 1000"),
        ("weight = 007", "weight = 7"),
        ("weight = 7;", "Remove ';'"),
        ("zone = null", "remove the line"),
        ("zone =", "value is missing"),
        ("zone: north", "write = between"),
        ("log level = 1", "log_level"),
        ("; note", "starts with #"),
        ("weight = 1 // note", "starts with #"),
        ("zone\u00a0= 1", "looks like a blank"),
        ("splits = [a, b]", "text needs quotes"),
        ("splits = [“a”]", "straight quotes"),
        ("splits = [1, 2", "Unclosed array"),
        ("node = 2", "set twice"),
        ("[wal]", "[[nodes]]"),
    ],
)
def test_the_line_and_its_usual_cause_are_named(line: str, hint: str) -> None:
    """The parser itself often notices a mistake only some lines later."""
    text = f"node = 1\n[wal]\n{line}\n[raft]\n" if line == "[wal]" else f"node = 1\n\n{line}\nlast = 1\n"
    with pytest.raises(tomllib.TOMLDecodeError) as caught:
        tomllib.loads(text)

    explained = explain(text, str(caught.value))

    assert explained.startswith("line 3")
    assert hint.lower() in explained.lower()


@pytest.mark.parametrize(("text", "name"), [('{"node": 1}', "JSON"), ("---\nnode: 1", "YAML")])
def test_another_format_is_recognised(text: str, name: str) -> None:
    """The user chose the wrong file, or the wrong notation for all of it."""
    assert f"looks like {name}" in explain(text, "Invalid statement (at line 1, column 1)")
