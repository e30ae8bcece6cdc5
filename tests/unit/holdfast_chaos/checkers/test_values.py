"""The checker of values: every value that is read was written."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers import values

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended


def violations(script: Script) -> list[str]:
    return rules(values.check(script.operations))


@pytest.mark.parametrize("level", ["LINEARIZABLE", "SESSION", "BOUNDED", "ANY"])
def test_every_value_read_must_have_been_written(level):
    """A value without a write, or with a refused one, is a violation at every level. An old value is not."""
    good = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 3), revision=2)
    stranger = Script().put("a", at=(0, 1), revision=1).get("x", at=(2, 3), revision=2, level=level)
    refused = Script().refused("put", "a", at=(0, 1)).get("a", at=(2, 3), revision=1, level=level)

    assert violations(good.get("a", at=(4, 5), revision=1, level=level)) == []
    assert violations(stranger) == ["never written"]
    assert violations(refused) == ["refused"]


def test_a_value_was_written_to_the_same_key():
    """A value of another key is a violation."""
    script = Script().put("a", at=(0, 1), revision=1, key="other").get("a", at=(2, 3), revision=1)

    assert violations(script) == ["never written"]


def test_a_write_of_unknown_outcome_may_be_read():
    """At any time after it began, but not before."""
    good = Script().put("a", at=(0, None)).get("a", at=(5, 6), revision=1, level="ANY")
    early = Script().get("a", at=(5, 6), revision=1, level="ANY").put("a", at=(7, None))

    assert violations(good) == []
    assert violations(early) == ["from the future"]


def test_a_write_has_one_revision():
    """If a retry was applied again, the value appears at two revisions."""
    read = Script().put("a", at=(0, 1), revision=1).get("a", at=(2, 3), revision=2, level="ANY")
    twice = Script().put("a", at=(0, None)).get("a", at=(2, 3), revision=2).get("a", at=(4, 5), revision=3)

    assert violations(read) == ["ran twice"]
    assert violations(twice) == ["ran twice"]


def test_a_revision_of_a_key_has_one_value():
    """Two values at one revision mean that replicas differ."""
    script = Script().put("a", at=(0, None)).put("b", at=(0, None))
    script.get("a", at=(2, 3), revision=1, level="ANY").get("b", at=(2, 3), revision=1, level="ANY")

    assert violations(script) == ["two values"]


def test_incremented_keys_are_left_out():
    """No client wrote their values."""
    script = Script().op("increment", 3, at=(0, 1), revision=1, result=3).get("3", at=(2, 3), revision=1)

    assert violations(script) == []


def test_values_in_transactions_count():
    """A value that a transaction wrote may be read; a value that it read must have been written."""
    ask = {"then": [["put", "u/x", "a"], ["get", "u/y"]]}
    good = Script("u/").op(
        "txn", ask, at=(0, 1), revision=1, result={"succeeded": True, "results": [[1, None], [0, None]]}
    )
    good.op("scan", at=(2, 3), result=[["u/x", "a", 1]])
    bad = Script("u/").op(
        "txn", ask, at=(0, 1), revision=1, result={"succeeded": True, "results": [[1, None], [1, "z"]]}
    )

    assert violations(good) == []
    assert violations(bad) == ["never written"]
