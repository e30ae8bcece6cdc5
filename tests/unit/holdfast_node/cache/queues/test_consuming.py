"""No write is acknowledged that would hide an earlier one from a consumer that stores."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.units import EVERYWHERE
from holdfast_node.cache.keyspace.pages import Pages
from holdfast_node.cache.op import TAKE, Op, Take
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_node.cache.state import State

from tests.entries import STAMP, apply, operation, put

DATABASE = Consumer(1, "database", b"row", stores=True, copies=False)
STEPS = {
    "write": {"put": {"value": b"1"}},
    "increment": {"increment": {"by": 1}},
    "remove": {"delete": {"removes": True}},
    "delete": {"delete": {}},
    "mark": {"put": {"value": b"0", "cached": True, "if_absent": True}},
    "fill": {"put": {"value": b"0", "cached": True}},
}


@pytest.fixture
def state() -> State:
    return State(Policy(consumers=(DATABASE,)))


def transact(state, names, key=b"row"):
    (result,) = apply(state, operation("txn", then=[{"key": key, **STEPS[name]} for name in names.split()]))
    return result


def queued(state):
    page = state.read(Op(0, TAKE, b"", range=EVERYWHERE, limit=10, feature=Take(DATABASE.id))).changes
    return [change.value for change in page.changes]


@pytest.mark.parametrize("is_rewritten", [False, True])
@pytest.mark.parametrize(("reason", "verdict"), [("too long", "too long"), ("not yet: locked", None)])
def test_a_refusal_ends_a_wait_unless_it_says_not_yet(state, reason, verdict, is_rewritten):
    """The consumer will try such a change again soon."""
    put(state, b"row", b"new")
    if is_rewritten:
        put(state, b"row", b"newer")
    state.queues[DATABASE.id].set_aside(Pages(), {b"row": reason}, 1, 3)
    state.queues[DATABASE.id].confirm(EVERYWHERE, 1, {b"row": reason}, (STAMP, 3))

    assert state.verdicts(b"row", 1) == {"database": verdict}


def test_a_mark_waits_for_a_write_whose_key_is_due(state):
    """The key still exists when the mark arrives, but the condition `if_absent` holds."""
    put(state, b"row", b"new", ttl_ms=10)

    assert put(state, b"row", b"mark", STAMP + 10, cached=True, if_absent=True).error == Reason.BUSY


def test_a_mark_waits_for_a_write_that_its_own_transaction_deletes(state):
    """Its condition is judged after the steps before it."""
    put(state, b"row", b"new")

    assert transact(state, "delete mark").error == Reason.BUSY


@pytest.mark.parametrize("steps", ["write delete", "increment delete", "write fill", "remove fill"])
def test_a_transaction_that_hides_its_write_is_refused(state, steps):
    """The error names the consumer. Keys that no consumer stores are not concerned."""
    result = transact(state, steps)

    assert (result.error, result.field, state.revision) == (Reason.INVALID, "txn", 0)
    assert "consumer database" in result.message
    assert not transact(state, steps, b"other").error


@pytest.mark.parametrize(
    ("steps", "value"),
    [("write remove", None), ("remove delete", None), ("remove write", b"1"), ("fill write", b"1")],
)
def test_the_last_write_of_a_transaction_is_queued(state, steps, value):
    """A removal has no value."""
    assert not transact(state, steps).error
    assert queued(state) == [value]
