"""The checker of bank accounts."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast_chaos.checkers import bank

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended


def moved(amount: int, *, at: tuple[float, float | None] = (0, 1), script: Script | None = None) -> Script:
    return (script or Script()).op("transfer", {"from": "a", "to": "b", "amount": amount}, at=at)


def violations(script: Script, **more: Any) -> list[str]:
    return rules(bank.check(script.operations, ("a", "b"), 10, **more))


def read(script: Script, held: dict[str, int], level: str = "LINEARIZABLE") -> Script:
    return script.op("read", at=(5, 6), result=held, level=level)


def test_the_total_never_changes():
    """At any level: a read may be old, but it is consistent."""
    assert violations(read(moved(3), {"a": 7, "b": 13})) == []
    assert violations(read(moved(3), {"a": 10, "b": 10}, "ANY")) == []
    assert violations(read(moved(3), {"a": 7, "b": 10}, "ANY")) == ["total"]


def test_a_transfer_takes_effect_once():
    """An acknowledged transfer is neither missing nor applied twice. An unknown one may be missing."""
    maybe = moved(3, at=(0, None))

    assert violations(read(moved(3), {"a": 10, "b": 10})) == ["balance", "balance"]
    assert violations(read(moved(3), {"a": 4, "b": 16})) == ["balance", "balance"]
    assert violations(read(read(maybe, {"a": 10, "b": 10}), {"a": 7, "b": 13})) == []


def test_accounts_are_neither_overdrawn_nor_missing():
    """The workload may allow overdrafts."""
    assert "overdrawn" in violations(read(moved(13), {"a": -3, "b": 23}))
    assert violations(read(moved(13), {"a": -3, "b": 23}), overdraft=True) == []
    assert violations(read(moved(3), {"a": 20})) == ["accounts"]
