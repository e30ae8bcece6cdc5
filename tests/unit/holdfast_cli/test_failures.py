"""holdfast_cli.failures: with `-o json`, a failure is one object on stderr."""

from __future__ import annotations

import json

import pytest
from holdfast_cli.failures import asks_for_json

from tests.unit.holdfast_cli.console import Console


def test_a_failed_condition_has_its_reason_and_the_present_revision():
    """A script needs no second request to try again."""
    console = Console()
    revision = console.json("put", "k", "1")["revision"]

    failed = console.run("put", "k", "2", "--if-revision", "99", "-o", "json")

    fields = json.loads(failed.stderr)
    assert fields.pop("error")
    assert fields == {
        "reason": "CONDITION_FAILED", "outcome": "REFUSED", "exit_code": 3, "revision": revision,
    }  # fmt: skip
    assert failed.exit_code == 3


@pytest.mark.parametrize("words", [("get",), ("gett", "k"), ("get", "--oops"), ("touch", "k", "--ttl", "x")])
def test_a_usage_error_is_json_too(words):
    """Even if the command line cannot be parsed."""
    failed = Console().run("-o", "json", *words)

    fields = json.loads(failed.stderr)
    assert fields.pop("error")
    assert fields == {"reason": None, "outcome": None, "exit_code": 2}
    assert failed.exit_code == 2


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("get k -o json", True), ("get k -ojson", True), ("--output=json get k", True),
        ("get k --output json", True), ("get k -o json -o table", False), ("put k -- -o json", False),
        ("", False),
    ],
)  # fmt: skip
def test_the_format_is_read_from_the_words(line, wanted):
    """The last -o counts, and words after -- are values."""
    assert asks_for_json(line.split()) is wanted
