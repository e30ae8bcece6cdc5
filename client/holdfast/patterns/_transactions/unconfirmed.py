"""Postpones the error of an unconfirmed invalidation until raising it can undo nothing.

Inside a database transaction, the error would cause a rollback. During a commit, it would skip the other
callbacks, or leave a session half closed. So the transaction keeps it, and passes it on when it ends. Every
commit runs in a `raising` block, whose end raises it. After a rollback, it is only logged, because handlers
take the error to mean that the rows are committed.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar

from holdfast.patterns._transactions import records
from holdfast.patterns._transactions.failures import Failure, Failures

_block: ContextVar[Failures | None] = ContextVar("holdfast_unconfirmed", default=None)
# Each postpones a failure to the end of a commit that began before the hooks, or returns False.
unhooked_commits: list[Callable[[Failure], bool]] = []


def postpone(failure: Failure) -> bool:
    """Leaves a failure to the enclosing block or the caller's transaction. Returns False if there is none."""
    block = _block.get()
    if block is not None and block.is_open:
        block.add(failure)
        return True
    for record in records.used.get():
        if record.is_at_stake:
            record.failures.add(failure)
            return True
    return any(postpone_there(failure) for postpone_there in unhooked_commits)


def pass_on(failures: Failures) -> None:
    """Postpones the failures of a transaction that has ended, or else logs the first. Never raises."""
    if left := _not_postponed(failures):
        records.log.warning("%s", left[0].error)


def log_failures(under_way: list[Awaitable[None]]) -> None:
    """Logs the failures of invalidations that nobody waits for, as a plain commit on an event loop cannot."""

    def log_failure(done: asyncio.Future[None]) -> None:
        if not done.cancelled() and (error := done.exception()):
            records.log.warning("%s", error)

    for each in under_way:
        asyncio.ensure_future(each).add_done_callback(log_failure)


def _not_postponed(failures: Failures) -> list[Failure]:
    return [each for each in failures.take() if not postpone(each)]


@contextlib.contextmanager
def raising() -> Iterator[None]:
    """Keeps the failures of the block, and raises the first at its end unless it must be postponed again."""
    failures = Failures()
    token = _block.set(failures)
    try:
        try:
            yield
        finally:
            failures.is_open = False
            with contextlib.suppress(ValueError):  # an abandoned coroutine is closed in any context
                _block.reset(token)
    except BaseException:
        pass_on(failures)
        raise
    if left := _not_postponed(failures):
        raise left[0].error
