"""Describes an error in a log without the keys and values that its message may quote.

Invariants:
- A HoldfastError quotes a key, a value or a device's name only with a reason in `QUOTING_REASONS`.
- The other exceptions that nodes and Raft define quote none.
- An error that must quote them nonetheless is an ExplainedError, and has a second text for logs.
"""

from __future__ import annotations

import re
import traceback
from typing import Final

from holdfast.errors import HoldfastError, MethodNotSupportedError, Reason, TlsError

QUOTING_REASONS: Final = frozenset(
    {Reason.INVALID, Reason.CONDITION_FAILED, Reason.WRONG_TYPE, Reason.NOT_STORED}
)
_FIELD_TAIL: Final = re.compile(r"\W.*", re.DOTALL)  # a path may continue with the keys of a document
# In nodes and workers, these speak of files, addresses and names in the code.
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
    """Returns what a log may show of any error, even of one that an application has raised.

    That is the message or reason of an error of ours, and otherwise its class and the line that raised it.
    """
    if isinstance(error, ExplainedError):
        return error.logged
    if isinstance(error, HoldfastError):
        is_about_setup = isinstance(error, TlsError | MethodNotSupportedError)
        if is_about_setup or error.reason not in QUOTING_REASONS:
            return str(error)
        field = _FIELD_TAIL.sub("", error.field)
        return f"{error.reason.name}: {field}" if field else error.reason.name
    name = type(error).__name__
    frames = list(traceback.walk_tb(error.__traceback__))
    if not frames:
        return name
    frame, line = frames[-1]
    return f"{name} at {frame.f_code.co_filename}:{line}"


def logged_traceback(error: BaseException) -> str:
    """Returns the stacks of an error, its causes and its members. It is only for nodes and workers."""
    parts: list[str] = []
    waiting, seen = [("", error)], set[int]()
    while waiting:
        heading, each = waiting.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        stack = "".join(traceback.format_tb(each.__traceback__))
        parts.append(f"{heading}Traceback (most recent call last):\n{stack}{_last_line(each)}")
        if each.__cause__ is not None:
            waiting.append(("Caused by:\n", each.__cause__))
        elif each.__context__ is not None and not each.__suppress_context__:
            waiting.append(("While handling:\n", each.__context__))
        if isinstance(each, BaseExceptionGroup):
            waiting += [("In the group:\n", member) for member in reversed(each.exceptions)]
    return "\n".join(parts)


def _last_line(error: BaseException) -> str:
    kind = type(error)
    if isinstance(error, ExplainedError | HoldfastError):
        return f"{kind.__name__}: {logged_error(error)}"
    if isinstance(error, _HARMLESS_TYPES) or kind.__module__.startswith(_HARMLESS_PACKAGES):
        return f"{kind.__name__}: {error}"
    return kind.__name__
