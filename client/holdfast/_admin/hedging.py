"""Tries several addresses in turn, without letting a silent one hold up the others."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from holdfast._shared import system
from holdfast._shared.network.transport_error import TransportError

HEDGE_S: Final = 0.25
"""How long an attempt runs alone before the next address is tried as well."""
RETRY_S: Final = 2.0
"""The delay before an address that refused the connection is retried while another is silent."""


class Hedge[T]:
    """Finds the first address at which an attempt succeeds."""

    def __init__(
        self,
        addresses: list[str],
        attempt: Callable[[str], Awaitable[T]],
        on_failure: Callable[[str, TransportError], None],
    ) -> None:
        """Prepares a search for an address that succeeds, which removes failed ones from `addresses`.

        `on_failure` may raise an exception to end the search.
        """
        self._addresses = addresses
        self._attempt = attempt
        self._on_failure = on_failure
        self._waiting = list(addresses)
        self._running: dict[asyncio.Future[T], str] = {}
        self._retry_at: dict[str, float] = {}

    async def first(
        self, timeout_s: float, gives_up: Callable[[Collection[str]], bool]
    ) -> tuple[str, T] | None:
        """Returns the first address that succeeds and its result, or None if all of them fail.

        Args:
            timeout_s: The time after which no address is retried. Attempts have their own timeouts.
            gives_up: Decides whether to stop waiting for the addresses that are still silent.
        """
        deadline = system.monotonic() + timeout_s
        try:
            while self._waiting or (self._running and not gives_up(self._running.values())):
                self._start_next(may_retry=system.monotonic() < deadline)
                await asyncio.wait(self._running, timeout=HEDGE_S, return_when=asyncio.FIRST_COMPLETED)
                if success := self._collect():
                    return success
        finally:
            for task in self._running:
                if not task.cancel() and not task.cancelled():
                    task.exception()  # or asyncio logs that it was never retrieved
        return None

    def _start_next(self, *, may_retry: bool) -> None:
        for address, due in list(self._retry_at.items()):
            if may_retry and due <= system.monotonic():
                del self._retry_at[address]
                self._addresses.append(address)
                self._waiting.append(address)
        if self._waiting:
            address = self._waiting.pop(0)
            self._running[asyncio.ensure_future(self._attempt(address))] = address

    def _collect(self) -> tuple[str, T] | None:
        for task in [task for task in self._running if task.done()]:
            address = self._running.pop(task)
            try:
                return address, task.result()
            except TransportError as failure:
                self._addresses.remove(address)
                self._on_failure(address, failure)
                if isinstance(failure.cause, ConnectionError):
                    self._retry_at[address] = system.monotonic() + RETRY_S
        return None
