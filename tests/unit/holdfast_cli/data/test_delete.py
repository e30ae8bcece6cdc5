"""holdfast_cli.data.delete: one key, a range, or a whole namespace when its name is repeated."""

from __future__ import annotations

import itertools

import pytest
from holdfast._session.call import WRITE
from holdfast.errors import Reason, error
from holdfast_cli import confirmation

from tests.unit.holdfast_cli.console import Console


@pytest.fixture
def console():
    return Console()


def test_del_deletes_one_key_or_a_range(console):
    for key in ("a/1", "a/2", "b"):
        console.run("put", key, "x")

    assert console.run("del", "b").stdout == "deleted 1\n"
    assert console.json("del", "--prefix", "a/") == {"deleted": 2}
    assert console.json("scan", "--count") == {"count": 0}


@pytest.mark.parametrize(
    "bounds",
    [("--prefix", ""), ("--start", ""), ("--start", "", "--end", ""), ("--prefix", "base64:")],
)
def test_all_keys_are_only_deleted_when_the_namespace_is_named(console, bounds):
    """A shell variable that is not set must not empty a namespace."""
    console.run("put", "k", "1")

    for confirm in ((), ("--confirm", "other")):
        assert console.run("del", *bounds, "--paged", *confirm).exit_code == 2
    assert console.json("scan", "--count") == {"count": 1}
    assert console.run("del", *bounds, "--paged", "--confirm", "default").stdout == "deleted 1\n"


def test_on_a_terminal_del_asks_for_the_name_of_the_namespace(console, monkeypatch):
    """Only for a range that covers all keys."""
    monkeypatch.setattr(confirmation, "is_interactive", lambda: True)
    console.run("put", "k", "1")

    assert console.run("del", "--prefix", "x").exit_code == 0
    assert console.run("del", "--prefix", "", stdin="no\n").exit_code == 2
    assert console.run("del", "--prefix", "", stdin="default\n").stdout == "deleted 1\n"


def test_a_dry_run_counts_the_keys(console):
    """It needs no confirmation, and deletes nothing."""
    console.run("load", "-", stdin="".join(f'{{"key":"k{i}","value":""}}\n' for i in range(1200)))

    assert console.run("del", "--prefix", "", "--dry-run").stdout == "would delete 1200 keys\n"
    assert console.json("del", "k7", "--dry-run") == {"would_delete": 1, "dry_run": True}
    assert console.json("scan", "--count") == {"count": 1200}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failing", "status", "says"), [(1, 3, "nothing was changed"), (2, 4, "1000 keys were")]
)
def test_a_deletion_in_pages_tells_whether_keys_are_deleted(console, monkeypatch, failing, status, says):
    """If a later page fails, the earlier ones remain deleted."""
    console.run("load", "-", stdin="".join(f'{{"key":"k{i}","value":""}}\n' for i in range(1200)))
    submit, calls = console.fake.backend.submit, itertools.count(1)

    async def fail_once(*arguments, **options):
        if WRITE in arguments and next(calls) == failing:
            raise error(Reason.NO_QUORUM, "no majority")
        return await submit(*arguments, **options)

    monkeypatch.setattr(console.fake.backend, "submit", fail_once)
    result = console.run("del", "--prefix", "k", "--paged")

    assert (result.exit_code, says in result.stderr) == (status, True)
