"""holdfast_cli.suggestions: what a wrong command line was meant to be."""

from __future__ import annotations

import subprocess

import pytest

from tests.unit.holdfast_cli.console import Console


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("set a b", "put"), ("keys", "scan"), ("ls", "scan"), ("rm a", "del"), ("list", "scan"),
        ("status", "cluster status"), ("gett a", "get"), ("Put a b", "put"), ("shard ls", "shard list"),
        ("namespace rm x", "namespace delete"), ("shard lsit", "shard list"),
        ("rollout rollback x", "rollout undo"), ("rollout cancel x", "rollout abort"),
    ],
)  # fmt: skip
def test_a_wrong_command_names_the_right_one(typed, meant):
    """Verbs of Redis, etcd and kubectl, and misspelt ones."""
    result = Console().run(*typed.split())

    assert result.exit_code == 2
    assert f"Did you mean `holdfast {meant}`" in result.stderr


def test_every_suggested_command_exists():
    """The table of other tools' verbs does not outlive a command."""
    from holdfast_cli.suggestions import _COMMANDS

    for command in _COMMANDS:
        assert Console().run(*command.split(), "--help").exit_code == 0, command


@pytest.mark.parametrize(
    ("words", "value"),
    [
        (("put", "k", "-5", "--ttl", "1h"), "-5"),
        (("--timeout", "3s", "put", "a key", "- it's"), "- it's"),
        (("put", "k", "-\udce9\n'"), "-\udce9\n'"),
        (("put", "-a", "-a"), "-a"),
    ],
)
def test_a_value_that_looks_like_an_option_comes_with_the_line_to_paste(words, value):
    """A shell reads the suggested line as the same words, and the command accepts them."""
    console = Console()
    refused = console.run(*words)
    assert refused.exit_code == 2

    line = refused.stderr.partition("write -- before the values: ")[2].strip()
    script = line.replace("holdfast", "printf '%s\\0'", 1)
    read = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout
    pasted = [word.decode(errors="surrogateescape") for word in read.split(b"\0")[:-1]]

    assert sorted(pasted) == sorted([*words, "--"])
    assert console.run(*pasted).exit_code == 0
    assert pasted[-1] == value


def test_a_number_that_is_no_value_gets_no_such_hint():
    """`shard split` takes a shard, which is never negative."""
    assert "write --" not in Console().run("shard", "split", "-5").stderr
