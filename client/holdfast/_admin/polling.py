"""Polls for work that the cluster does by itself, such as a plan. Giving up does not stop that work."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from holdfast._admin.failures import HandshakeError
from holdfast._shared import retry, system
from holdfast.errors import HoldfastError

POLL_S: Final = 0.2
UNANSWERED_S_MAX: Final = 60.0
"""How long polling tolerates failures.

This is longer than any election, so that a wait survives a change of the placement leader.
"""


async def poll[T](
    read: Callable[[], Awaitable[T]],
    has_ended: Callable[[T], bool],
    on_outage: Callable[[HoldfastError], None] = lambda _: None,
    *,
    timeout_s: float = 0.0,
) -> T:
    """Repeats a query until its result satisfies `has_ended`, which may also display progress.

    `on_outage` is called with the first error of each series of failures.

    Raises HoldfastError if the query is refused permanently, or has been failing for `UNANSWERED_S_MAX` or
    `timeout_s`, whichever is longer.
    """
    answered_at, is_outage = system.monotonic(), False
    while True:
        try:
            result = await read()
        except HoldfastError as error:
            # A handshake also fails while a node restarts.
            is_transient = retry.is_transient(error.reason) or isinstance(error, HandshakeError)
            if not is_transient or system.monotonic() - answered_at > max(UNANSWERED_S_MAX, timeout_s):
                raise
            if not is_outage:
                on_outage(error)
            is_outage = True
        else:
            if has_ended(result):
                return result
            answered_at, is_outage = system.monotonic(), False
        await asyncio.sleep(POLL_S)


async def until_answered[T](call: Callable[[], Awaitable[T]]) -> T:
    """Retries an idempotent call while nodes restart or elect a leader. Raises as `poll` does."""
    return await poll(call, lambda _: True)
