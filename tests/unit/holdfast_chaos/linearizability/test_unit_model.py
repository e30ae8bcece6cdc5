"""The sequential model of a unit of keys."""

from __future__ import annotations

import pytest
from holdfast_chaos.linearizability.model import ModelOp, State
from holdfast_chaos.linearizability.unit_model import UnitOp, UnitState, step

pytestmark = pytest.mark.extended

X1 = UnitState((("x", State("a", 1, 1)),), 1)
READ_Y = ("y", ModelOp("get", None, 0))


def test_a_transaction_may_change_a_key_twice():
    """The second step sees the first one and has the same revision."""
    steps = (("x", ModelOp("put", "b", 2)), ("x", ModelOp("get", "b", 2)), ("x", ModelOp("put", "c", 2)))

    (after,) = step(X1, UnitOp((), steps, (), True, 2))
    assert after.of("x") == State("c", 2, 2)
    assert after.floor == 2


def test_a_unit_has_one_counter_for_revisions():
    """A transaction on another key gets a greater revision too."""
    assert step(X1, UnitOp((), (("y", ModelOp("put", "b", 2)),), (), True, 2))
    assert step(X1, UnitOp((), (("y", ModelOp("put", "b", 1)),), (), True, 1)) == ()


def test_an_unknown_transaction_may_delete_an_absent_key():
    """Its other steps still take effect."""
    steps = (("y", ModelOp("delete", is_known=False)), ("x", ModelOp("put", "b", is_known=False)))

    (after,) = step(X1, UnitOp((), steps, (), None, None))
    assert after.of("x").value == "b"


def test_a_scan_shows_every_key():
    """An existing key that is missing makes the answer impossible."""
    assert step(X1, UnitOp((), (("x", ModelOp("get", "a", 1)),), (), True, 0, is_scan=True)) == (X1,)
    assert step(X1, UnitOp((), (), (), True, 0, is_scan=True)) == ()


def test_one_failed_compare_selects_the_other_branch():
    """If none fails, the answer is impossible."""

    def failed(*compares: tuple[str, int | str]) -> bool:
        return bool(step(X1, UnitOp(compares, (), (READ_Y,), False, 0)))

    assert failed(("x", "present"), ("y", "present"))
    assert failed(("x", 2))
    assert not failed(("x", "present"), ("x", 1), ("y", "absent"))
    assert not failed()


def test_all_compares_must_hold_for_the_first_branch():
    def held(*compares: tuple[str, int | str]) -> bool:
        return bool(step(X1, UnitOp(compares, (READ_Y,), (), True, 0)))

    assert held(("x", "present"), ("x", 1), ("y", "absent"))
    assert not held(("x", "present"), ("y", "present"))
