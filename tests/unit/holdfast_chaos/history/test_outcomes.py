"""Deciding whether a failed call may have taken effect."""

from __future__ import annotations

import asyncio

import pytest
from holdfast.errors import Reason, error
from holdfast.types import Outcome
from holdfast_chaos.history.outcomes import closing_type, present_revision, reason_text
from holdfast_chaos.history.record import Type

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("reason", list(Reason))
def test_a_write_fails_only_on_proof(reason):
    """A refused write has no effect, now or later. Otherwise the outcome is unknown."""
    if reason is not Reason.PREVIOUS_NOT_KEPT:
        assert closing_type(error(reason, ""), is_write=True) is Type.FAIL
    assert closing_type(error(reason, "", outcome=Outcome.UNKNOWN), is_write=True) is Type.INFO


@pytest.mark.parametrize("failure", [TimeoutError(), asyncio.CancelledError(), KeyError("x")])
def test_other_exceptions_leave_a_write_unknown(failure):
    """Cancellation and bugs prove nothing."""
    assert closing_type(failure, is_write=True) is Type.INFO
    assert reason_text(failure) == type(failure).__name__


def test_a_lost_previous_value_is_a_success():
    """PREVIOUS_NOT_KEPT means that the write took effect, unless another outcome contradicts it."""
    kept_not = error(Reason.PREVIOUS_NOT_KEPT, "", outcome=None)

    assert closing_type(kept_not, is_write=True) is Type.OK
    assert closing_type(kept_not.under(Outcome.UNKNOWN), is_write=True) is Type.INFO
    assert closing_type(kept_not.under(Outcome.REFUSED), is_write=True) is Type.INFO  # a contradiction


@pytest.mark.parametrize("outcome", list(Outcome))
def test_a_failed_read_is_a_failure(outcome):
    """A read has no effect that could be unknown."""
    assert closing_type(error(Reason.DEADLINE, "", outcome=outcome), is_write=False) is Type.FAIL


def test_a_failed_condition_has_the_current_revision():
    """Other failures have not read the key."""
    assert present_revision(error(Reason.CONDITION_FAILED, "", revision=7)) == 7
    assert present_revision(error(Reason.BUSY, "")) is None
    assert present_revision(TimeoutError()) is None
