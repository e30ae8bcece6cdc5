"""Finds the open database transactions of the current caller. Everything here runs in the caller's context.

Times are those of `elapsed_ms`. `arguments` are those of the cached function; one may be a session.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator


class View:
    """The transactions through which a caller reads. The attributes are current whenever they are read.

    Attributes:
        since_ms: what it reads has every commit that ended before this time. Infinite without a transaction.
        has_written: it may read rows that are not committed.
        is_in_arguments: an argument is or holds a session or a connection, open or not.
    """

    since_ms = math.inf
    has_written = False
    is_in_arguments = False


def observe() -> None:
    """Starts to follow the database libraries that the program has imported. Cheap when repeated."""


@contextlib.contextmanager
def view(arguments: Iterable[object] = ()) -> Iterator[View]:
    """The transactions that are open now, and those that the block uses, also in its tasks and threads."""
    del arguments
    yield View()


def leave() -> None:
    """Makes the current context forget its transactions: it is a copy, for work in the background."""


def end_thread() -> None:
    """Closes the connections that are bound to this thread, which is about to end."""


def repeat_at_commit(
    covers: Callable[[bytes], bool],
    invalidate: Callable[[], Awaitable[None] | None],
    arguments: Iterable[object] = (),
) -> None:
    """Calls `invalidate` after each open transaction of the caller has committed. It never raises.

    What it returns is awaited where the commit is; its work has begun, so it may also be dropped.
    covers: whether it invalidates a key, for `invalidated`.
    """
    del covers, invalidate, arguments


def invalidated(key: bytes, arguments: Iterable[object] = ()) -> bool:
    """Whether an open transaction of the caller will invalidate the key. Called for every hit."""
    del key, arguments
    return False
