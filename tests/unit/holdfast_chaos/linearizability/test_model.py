"""The sequential model of a key, step by step."""

from __future__ import annotations

import pytest
from holdfast_chaos.linearizability.model import (
    ABSENT,
    ANY_VALUE,
    PRESENT,
    UNKNOWN,
    ModelOp,
    State,
    any_state,
    order_of,
    step,
)

pytestmark = pytest.mark.extended

A5 = State("a", 5, 5)
MAYBE = State("a", UNKNOWN, 6)
GONE = State(None, 0, 5)


def refusal(revision: int, expect: int | str | None = None) -> ModelOp:
    return ModelOp("refusal", revision=revision, expect=expect)


def test_a_read_shows_an_unknown_revision():
    """It must not be below the revisions of earlier writes."""
    assert step(MAYBE, ModelOp("get", "a", 9)) == (State("a", 9, 9),)
    assert step(MAYBE, ModelOp("get", "a", 5)) == ()
    assert step(MAYBE, ModelOp("get", "a", None)) == (MAYBE,)


def test_a_write_has_a_greater_revision():
    """If its revision is unknown, it is at least one more."""
    assert step(A5, ModelOp("put", "b", 7)) == (State("b", 7, 7),)
    assert step(A5, ModelOp("put", "b", 5)) == ()
    assert step(A5, ModelOp("put", "b", is_known=False)) == (State("b", UNKNOWN, 6),)
    assert step(A5, ModelOp("delete", revision=6, deleted=True)) == (State(None, 0, 6),)
    assert step(A5, ModelOp("delete", is_known=False)) == (State(None, 0, 6),)


@pytest.mark.parametrize(
    ("state", "op", "fits"),
    [
        (A5, refusal(5, 4), True),
        (A5, refusal(5, 5), False),
        (A5, refusal(5, ABSENT), True),
        (A5, refusal(5, PRESENT), False),
        (A5, refusal(4, 3), False),
        (A5, refusal(0, PRESENT), False),
        (GONE, refusal(0, PRESENT), True),
        (GONE, refusal(0, 5), True),
        (GONE, refusal(0, ABSENT), False),
        (GONE, refusal(0, 0), False),
        (GONE, refusal(5, 4), False),
        (A5, refusal(5), True),
    ],
)
def test_a_refusal_fits_the_state_or_not(state, op, fits):
    """The key has the reported revision, and the condition does not accept it."""
    assert step(state, op) == ((state,) if fits else ())


def test_a_perishable_key_may_be_gone():
    """Every operation may find it or not. Its revision does not decrease."""
    perishable = A5._replace(perishable=True)

    assert step(perishable, ModelOp("get", None, 0)) == (GONE,)
    assert set(step(perishable, ModelOp("delete", is_known=False))) == {State(None, 0, 6)}
    assert step(perishable, ModelOp("put", "b", 6, expect=ABSENT)) == (State("b", 6, 6),)
    assert step(perishable, ModelOp("put", "b", 4, expect=ABSENT)) == ()


def test_a_touch_keeps_value_and_revision():
    """It raises the lower bound for revisions, and changes the time to live."""
    assert step(A5, ModelOp("touch", revision=8, ttl_ms=50)) == (State("a", 5, 8, perishable=True),)
    assert step(A5, ModelOp("touch", revision=5, ttl_ms=50)) == ()
    assert step(MAYBE, ModelOp("touch", revision=8)) == (MAYBE,)
    assert step(GONE, ModelOp("touch", revision=0)) == (GONE,)


def test_increments_need_a_number():
    """Text is refused as WRONG_TYPE, so no answer fits. An unknown value may be any number."""
    assert step(A5, ModelOp("increment", by=1, is_known=False)) == ()
    assert step(State(ANY_VALUE, UNKNOWN, 0), ModelOp("increment", "7", 9, by=1)) == (State("7", 9, 9),)
    assert (
        step(State(ANY_VALUE, UNKNOWN, 0), ModelOp("increment", by=1, is_known=False))[0].value == ANY_VALUE
    )


def test_any_state_accepts_every_first_operation():
    """For a part of a record that does not start at the beginning."""
    for op in (ModelOp("get", "x", 3), ModelOp("get", None, 0), refusal(7, 2), ModelOp("put", "y", 1)):
        assert any(step(state, op) for state in any_state(perishable=False))


def test_a_write_comes_before_the_reads_of_its_revision():
    """Operations without a revision have no fixed place."""
    ops = [ModelOp("put", "a", 1), ModelOp("get", "a", 1), ModelOp("put", "b", 2), refusal(2, 1)]
    orders = [order_of(op) for op in ops]

    assert orders == [2, 3, 4, 5]
    assert [
        order_of(a) for a in (ModelOp("get", None, 0), ModelOp("touch", revision=9), ModelOp("put", "c"))
    ] == [None] * 3
