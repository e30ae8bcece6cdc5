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
        ("jobs", "job list"), ("plans", "plan list"), ("restore x", "backup restore"),
        ("use x", "context use"), ("namesapce list", "namespace"),
        ("whoami", "auth whoami"), ("mqtt list", "job list"), ("plan split 2", "shard split"),
        ("consumer delete x", "consumer drop"), ("shard transfer 2", "shard transfer-leader"),
    ],
)  # fmt: skip
def test_a_wrong_command_names_the_right_one(typed, meant):
    """Verbs of Redis, etcd and kubectl, and misspelt ones."""
    result = Console().run(*typed.split())

    assert result.exit_code == 2
    assert f"Did you mean `holdfast {meant}`" in result.stderr


@pytest.mark.parametrize(
    "typed",
    ["node restart 3", "node resume 3", "node rename 3", "shard remove 2", "shard stop 2", "backup remove x",
     "role unrevoke x", "mirror revert x", "context revoke x", "namespace release x"],
)  # fmt: skip
def test_a_word_that_only_looks_like_a_command_gets_the_list_and_no_guess(typed):
    """`node resume` must not suggest `node remove`."""
    said = Console().run(*typed.split()).stderr

    assert "Did you mean" not in said
    assert f"`holdfast {typed.split()[0]}` has: " in said


def test_a_verb_of_several_nouns_names_them_all():
    """`pause` alone may be meant for a job, the planner or a rollout."""
    said = Console().run("pause").stderr

    assert "`holdfast job pause` or `holdfast plan pause` or `holdfast rollout pause`?" in said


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
