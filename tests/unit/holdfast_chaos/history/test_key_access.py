"""Splitting operations into reads and writes of keys."""

from __future__ import annotations

import pytest
from holdfast_chaos.history.key_access import KeyRead, KeyWrite, puts_of, reads_of, writes_of

from tests.unit.holdfast_chaos.records import Script

pytestmark = pytest.mark.extended

ASK = {
    "then": [["put", "x", "a"], ["get", "x"], ["get", "y"], ["delete", "z"]],
    "otherwise": [["put", "w", "b"]],
}
DONE = {"succeeded": True, "results": [[4, None], [4, "a"], [2, "old"], [0, None]]}


def test_a_transaction_shows_the_reads_of_its_branch():
    """Except for keys that it changed before."""
    (txn,) = Script().op("txn", ASK, at=(0, 1), revision=4, result=DONE).operations

    assert reads_of(txn) == (KeyRead("y", "old", 2),)


def test_a_transaction_shows_the_writes_of_its_branch():
    """Deleting an absent key removes nothing. If the outcome is unknown, both branches count."""
    (txn,) = Script().op("txn", ASK, at=(0, 1), revision=4, result=DONE).operations
    (maybe,) = Script().op("txn", ASK, at=(0, None)).operations

    assert writes_of(txn) == (KeyWrite("x", "a", 4), KeyWrite("z", None, 0, removes=False))
    assert [(change.key, change.removes) for change in writes_of(maybe)] == [
        ("x", False),
        ("z", True),
        ("w", False),
    ]
    assert puts_of(txn) == (("x", "a"), ("w", "b"))


def test_a_refused_write_changed_nothing():
    """But it is known what it tried to write."""
    (put,) = Script().refused("put", "a", at=(0, 1)).operations

    assert writes_of(put) == ()
    assert puts_of(put) == (("k", "a"),)
