"""Decides the type of a reply from how the SDK call ended: `ok`, `fail` or `info`.

A failed read is always `fail`, because reads have no effect. A failed write is `fail` only if the SDK proves
that it has no effect, now or later (RefusedError). Every other exception, including bugs and cancellation,
leaves the outcome unknown: `info`. PREVIOUS_NOT_KEPT means that the write took effect exactly once.

Source: Jepsen's tutorial, chapter 6; the SDK's error model (`holdfast.errors`): refused or unknown.
"""

from __future__ import annotations

from holdfast.errors import HoldfastError, Reason, RefusedError
from holdfast.types import Outcome

from holdfast_chaos.history.record import Type


def closing_type(failure: BaseException, *, is_write: bool) -> Type:
    """Returns the type of reply to record for a call that raised `failure`."""
    if not is_write:
        return Type.FAIL
    if isinstance(failure, HoldfastError):
        if failure.reason is Reason.PREVIOUS_NOT_KEPT and failure.outcome is None:
            return Type.OK
        if isinstance(failure, RefusedError) and failure.outcome is Outcome.REFUSED:
            return Type.FAIL
    return Type.INFO


def reason_text(failure: BaseException) -> str:
    """Returns the reply's `error` field: the SDK's reason, or else the exception's class name."""
    return failure.reason.name if isinstance(failure, HoldfastError) else type(failure).__name__


def present_revision(failure: BaseException) -> int | None:
    """Returns the key's current revision as reported by a failed condition, or None."""
    if isinstance(failure, HoldfastError) and failure.reason is Reason.CONDITION_FAILED:
        return failure.revision
    return None
