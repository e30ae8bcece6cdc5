"""Describes an error in a log without the keys and values that its message may quote.

Invariant: a HoldfastError quotes a key, a value or a device's name only with a reason in `QUOTING_REASONS`.
The one exception is the deadline of `changes.wait`, which neither nodes nor workers call.
"""

from __future__ import annotations

import traceback
from typing import Final

from holdfast.errors import HoldfastError, MethodNotSupportedError, Reason, TlsError

QUOTING_REASONS: Final = frozenset(
    {Reason.INVALID, Reason.CONDITION_FAILED, Reason.WRONG_TYPE, Reason.NOT_STORED}
)
# These speak of files, addresses and names in the code. KeyError, ValueError and many others quote data.
_HARMLESS_TYPES: Final = (OSError, ImportError, AttributeError, NameError, MemoryError, RecursionError)
_HARMLESS_PACKAGES: Final = ("holdfast_raft.", "holdfast_node.")


class ExplainedError(Exception):
    """An error whose message is written for an operator.

    Attributes:
        logged: What a log shows. Pass it if the message may quote a key or a value.
    """

    def __init__(self, message: str = "", *, logged: str = "") -> None:
        super().__init__(message)
        self.logged = logged or message


def logged_error(error: BaseException) -> str:
    """Returns the error's message if it cannot quote a key or a value, and otherwise its reason or type."""
    kind = type(error)
    if isinstance(error, ExplainedError):
        return error.logged
    if isinstance(error, HoldfastError):
        is_about_setup = isinstance(error, TlsError | MethodNotSupportedError)
        if is_about_setup or error.reason not in QUOTING_REASONS:
            return str(error)
        return f"{error.reason.name}: {error.field}" if error.field else error.reason.name
    if isinstance(error, _HARMLESS_TYPES) or kind.__module__.startswith(_HARMLESS_PACKAGES):
        return f"{kind.__name__}: {error}"
    return kind.__name__


def logged_traceback(error: BaseException) -> str:
    """Returns the stacks of an error, its causes and its members, each followed by its `logged_error`."""
    parts: list[str] = []
    waiting, seen = [("", error)], set[int]()
    while waiting:
        heading, each = waiting.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        stack = "".join(traceback.format_tb(each.__traceback__))
        parts.append(f"{heading}Traceback (most recent call last):\n{stack}{logged_error(each)}")
        if each.__cause__ is not None:
            waiting.append(("Caused by:\n", each.__cause__))
        elif each.__context__ is not None and not each.__suppress_context__:
            waiting.append(("While handling:\n", each.__context__))
        if isinstance(each, BaseExceptionGroup):
            waiting += [("In the group:\n", member) for member in reversed(each.exceptions)]
    return "\n".join(parts)
