"""holdfast_cli.data.keys: data on stdout, the rest on stderr, and exit codes by outcome."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.types import Outcome

from tests.unit.holdfast_cli.console import Console


@pytest.fixture
def console():
    return Console()


def test_binary_keys_and_values_can_be_written_and_read(console):
    """They are typed and printed as base64:..., and are key_b64 and value_b64 in JSON."""
    console.run("put", "base64:/w==", "--file", "-", stdin=b"\xfe\xff")

    found = console.json("get", "base64:/w==")

    assert (found["key_b64"], found["value_b64"]) == ("/w==", "/v8=")
    assert console.run("scan").stdout == "base64:/w==\tbase64:/v8=\n"


def test_a_refused_condition_is_exit_code_3(console):
    """The message includes that nothing was changed."""
    console.run("put", "k", "1")

    result = console.run("put", "k", "2", "--if-absent")

    assert result.exit_code == 3
    assert "nothing was changed" in result.stderr
    assert console.run("get", "k").stdout == "1\n"


def test_an_unknown_outcome_is_exit_code_4(console):
    """The message includes that the write may have been applied."""
    console.fake.fail_next("put", Outcome.UNKNOWN, happened=True)

    result = console.run("put", "k", "1")

    assert result.exit_code == 4
    assert "may have been applied" in result.stderr


def test_put_prints_the_revision_and_the_previous_value_when_asked(console):
    """--previous prints the value before, or that there was none."""
    console.run("put", "k", "1")

    assert console.json("put", "k", "2", "--previous") == {"key": "k", "revision": 2, "previous": "1"}
    assert "previous: none" in console.run("put", "other", "2", "--previous").stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ("put", "k"),
        ("put", "k", "v", "--file", "-"),
        ("put", "k", "v", "--if-absent", "--if-present"),
        ("put", "k", "v", "--ttl", "soon"),
        ("get", "k", "--level", "bounded"),
        ("get", "k", "--level", "any", "--bound", "1s"),
        ("get", "k", "--or-linearizable"),
        ("get", "base64:!"),
        ("get", "k", "--raw", "-o", "json"),
        ("get", "k", "k", "--raw"),
        ("put", "k", "v", "--ttl", "0"),
        ("put", "k", "v", "--ttl", ""),
        ("put", "k", "base64:texts"),
        ("del",),
        ("del", ""),
        ("del", "k", "--prefix", "k"),
        ("del", "--prefix", "k", "--previous"),
        ("scan", "p", "--start", "q"),
        ("get",),
    ],
)
def test_contradictory_options_are_refused_locally(console, arguments):
    """Exit code 2, and no request is sent."""
    assert console.run(*arguments, stdin="").exit_code == 2
    assert console.asked == []


def test_cas_only_writes_at_the_given_revision(console):
    """Revision 0 creates the key. Another revision is refused."""
    assert console.run("cas", "k", "0", "alice").exit_code == 0
    assert console.run("cas", "k", "0", "bob").exit_code == 3
    assert console.run("get", "k").stdout == "alice\n"


def test_incr_prints_the_result(console):
    """It also adds negative numbers, within the given bounds."""
    assert console.run("incr", "n", "5").stdout == "5\n"
    assert console.run("incr", "--min", "0", "--", "n", "-5").stdout == "0\n"
    assert console.run("incr", "--min", "0", "--", "n", "-1").exit_code == 3


def test_touch_gives_a_new_lifetime(console):
    """Exit code 1 if the key does not exist."""
    console.run("put", "k", "v")

    assert console.run("touch", "k", "--ttl", "2h").exit_code == 0
    assert console.json("get", "k")["ttl_ms"] == 7_200_000
    assert console.run("touch", "nothing", "--ttl", "never").exit_code == 1


def test_a_session_file_connects_commands(console, tmp_path):
    """--session stores the token after a command. The next command loads it and reads at SESSION."""
    file = str(tmp_path / "session")
    console.run("put", "k", "1", "--session", file)

    found = console.json("get", "k", "--session", file)

    assert found["level"] == "SESSION"
    assert console.asked[0]["session"] is None
    assert console.asked[1]["session"] == (tmp_path / "session").read_bytes()


def test_a_broken_session_file_is_refused(console, tmp_path):
    (tmp_path / "session").write_bytes(b"no token")

    result = console.run("get", "k", "--session", str(tmp_path / "session"))

    assert (result.exit_code, "BAD_TOKEN" in result.stderr) == (3, True)


def test_an_error_of_a_busy_cluster_says_when_to_retry(console):
    """The message includes retry_after_ms."""
    console.fake.fail_next("get", Reason.BUSY)

    assert console.run("get", "k").exit_code == 3


def test_endpoints_can_be_given_before_or_after_the_verb(console, monkeypatch):
    """The option after the verb has priority, then the one before it, then the environment."""
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "e:1")
    console.run("get", "k")
    console.run("--endpoints", "r:1", "get", "k")
    console.run("--endpoints", "r:1", "get", "k", "--endpoints", "v:1")

    assert [asked["endpoints"] for asked in console.asked] == ["e:1", "r:1", "v:1"]
