"""holdfast_cli.data.scan: keys in order, one on each line."""

from __future__ import annotations

import json

import pytest

from tests.unit.holdfast_cli.console import Console


@pytest.fixture
def console():
    return Console()


def test_scan_reads_page_by_page_up_to_its_limit(console):
    """Keys are printed in order over all pages."""
    rows = "".join(f'{{"key":"k{i:04d}","value":"{i}"}}\n' for i in range(1500))
    console.run("load", "-", stdin=rows)

    assert console.run("scan", "--count").stdout == "1500\n"
    assert console.run("scan", "--limit", "1200", "--keys-only").stdout.split() == [
        f"k{i:04d}" for i in range(1200)
    ]
    assert console.run("scan", "k0007", "-o", "json").stdout.count('"value": "7"') == 1


def test_each_key_is_one_line_whatever_it_contains(console):
    """A TAB or line break in a key or value is in the base64 form, which every command reads back."""
    for key, value in (("a\tb", "x\ny"), ("c", "\x1b[2J"), ("d", "1\u20282\x9b")):
        console.run("put", key, value)

    lines = console.run("scan").stdout.splitlines()
    documents = console.run("scan", "-o", "json").stdout.splitlines()

    assert [line.split("\t")[0] for line in lines] == ["base64:YQli", "c", "d"]
    assert console.run("get", "base64:YQli").stdout == "x\ny\n"
    assert [json.loads(document)["value"] for document in documents] == ["x\ny", "\x1b[2J", "1\u20282\x9b"]
    assert not any("\x9b" in document for document in documents)


def test_a_pattern_is_recognised_as_a_mistake(console):
    """Keys are found by prefix, not by `device/*` as in Redis."""
    console.run("put", "device/1", "x")

    for command in (("scan",), ("del", "--prefix")):
        assert "is a prefix, not a pattern" in console.run(*command, "device/*").stderr
