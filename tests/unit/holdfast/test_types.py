"""The results of calls."""

import pytest
from holdfast import DeleteResult, Level, Mark, MarkKind, Reading, Served, TxnResult
from holdfast.units import Units

SERVED = Served(Level.LINEARIZABLE, 1, 1, None)


@pytest.mark.parametrize("units", [None, Units(1, b"/", hashed=True)])
def test_a_mark_accepts_keys_as_text_or_bytes(units):
    """A key in text is no other key."""
    mark = Mark(MarkKind.CAUGHT_UP, b"", b"", units)

    assert mark.holds("device/7")
    assert mark.holds(b"device/7")
    with pytest.raises(TypeError, match="str or bytes, not int"):
        mark.holds(7)


@pytest.mark.parametrize(
    ("answer", "is_true"),
    [
        (Reading(b"", 7, 0, SERVED), True),
        (Reading(None, 0, 0, SERVED), False),
        (DeleteResult(7, 1), True),
        (DeleteResult(0, 0), False),
        (TxnResult(True, 7, ()), True),
        (TxnResult(False, 0, ()), False),
    ],
)
def test_results_are_true_if_the_operation_succeeded(answer, is_true):
    """`if await client.txn(...)` does not take a lock that another client holds."""
    assert bool(answer) is is_true
