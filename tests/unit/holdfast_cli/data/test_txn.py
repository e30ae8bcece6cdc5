"""holdfast_cli.data.txn: reads a transaction from JSON and names the place of a mistake."""

from __future__ import annotations

import json

import pytest

from tests.unit.holdfast_cli.console import Console

SWAP = {
    "compares": [{"key": "k", "revision": 1}],
    "then": [
        {"put": {"key": "k", "value": "on", "ttl": "1h", "previous": True}},
        {"increment": {"key": "n", "by": 2}},
        {"get": {"key": "n"}},
        {"delete": {"key": "n"}},
    ],
    "otherwise": [{"get": {"key": "k"}}],
}


def test_then_runs_if_all_compares_are_true():
    """There is one result for each step, in order."""
    console = Console()
    console.run("put", "k", "off")

    found = json.loads(console.run("txn", "-", stdin=json.dumps(SWAP)).stdout)

    assert found["succeeded"] is True
    assert [step["step"] for step in found["results"]] == ["put", "increment", "get", "delete"]
    assert found["results"][0]["previous"] == "off"
    assert found["results"][2]["value"] == "2"
    assert console.json("get", "k")["ttl_ms"] == 3_600_000


def test_otherwise_runs_if_a_compare_is_false():
    """Exit code 1 shows a script which branch ran."""
    console = Console()

    result = console.run("txn", "-", stdin=json.dumps(SWAP))

    assert (result.exit_code, json.loads(result.stdout)["succeeded"]) == (1, False)


@pytest.mark.parametrize(
    ("document", "says"),
    [
        ("", "stdin: it is empty"),
        ("{'then': []}", "line 1, column 2: not JSON"),
        ('{"then": [],\n "then": []}', "line 2, column 2: then is given twice"),
        ("[" * 200 + "]" * 200, "more than 100 levels"),
        ("[]", "line 1, column 1: must be an object with compares, then, otherwise, not []"),
        ("{}", "no compares and no steps"),
        ('{"Than": []}', "Than: unknown field; did you mean then?"),
        ('{"then": {}}', "then: must be a list"),
        ('{"then": ["x"]}', "then[0]: must be an object with one of get, put"),
        ('{"then": [{"set": {}}]}', "then[0].set: unknown field; the valid fields are get, put"),
        ('{"then": [{"put": {"key": "a"}}]}', "then[0].put: value is missing"),
        ('{"then": [{"put": {"value": "a"}}]}', "then[0].put: key is missing"),
        ('{"then": [{"get": {"key": ""}}]}', "then[0].get: a key must have 1..1024 bytes"),
        ('{"then": [{"get": {"key": 1.50}}]}', "then[0].get.key: must be text in quotes, not 1.50"),
        ('{"then": [{"get": {"key": "\\udcff"}}]}', "then[0].get.key"),
        ('{"then": [{"get": {"key": "base64:?"}}]}', "then[0].get.key: 'base64:?' is not base64"),
        ('{"then": [\n{"touch":\n {"key": "a", "ttl": 0}}]}', "line 3, column 22: then[0].touch.ttl: '0' is"),
        ('{"then": [{"increment": {"key": "a", "by": 1e2}}]}', "by: must be a whole number, not 1e2"),
        ('{"then": [{"delete": {"key": "a", "previous": "yes"}}]}', "previous: must be true or false, not"),
        ('{"compares": [{"key": "a"}]}', "compares[0]: give either revision or exists"),
        ('{"compares": [{"key": "a", "revision": -1}]}', "compares[0]: "),
    ],
)  # fmt: skip
def test_a_mistake_is_refused_with_its_place_and_value(document, says):
    """Exit code 2, and no request is sent."""
    console = Console()

    result = console.run("txn", "-", stdin=document)

    assert says in result.stderr
    assert (result.exit_code, console.asked) == (2, [])


def test_values_keep_their_bytes_and_numbers_their_digits():
    """A value that is not a string is stored as JSON, as `load` does. --dry-run prints what would be sent."""
    steps = [
        {"put": {"key": "n", "value": 20.50, "ttl": None}},
        {"put": {"key_b64": "/w==", "value_b64": "YmFzZTY0OkE=", "ttl_ms": 5000}},
        {"increment": {"key": "c", "by": 0, "minimum": 0}},
    ]
    document = json.dumps({"then": steps}).replace("20.5", "20.50")
    console = Console()

    shown = console.run("txn", "-", "--dry-run", stdin=document).stdout
    assert console.json("scan", "--count") == {"count": 0}
    assert console.run("txn", "-", stdin=shown).exit_code == 0

    assert json.loads(shown)["then"][0] == {"put": {"key": "n", "value": "20.50"}}
    assert console.run("get", "n").stdout == "20.50\n"
    assert console.json("get", "base64:/w==")["value"] == "base64:A"
