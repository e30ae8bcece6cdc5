"""Tracks why a session has no connection, and lets callers wait for the first connection.

A *mistake* is a configuration error that waiting does not fix: a node rejects the API token, belongs to
another cluster or is below the floor, or TLS fails or a proxy denies access at every endpoint. Before the
first connection, a mistake ends every wait immediately. The session keeps trying, so it connects once the
mistake is corrected.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
from collections.abc import Callable, Sequence
from typing import Final

from holdfast._session.session_log import SessionLog
from holdfast._session.streams.stream_pool import Spawn
from holdfast._shared.network.channels import Channels
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, TlsError, error

DIAGNOSE_EVERY_S: Final = 1.0  # for each address


class ConnectionFailures:
    """Records a session's failed connection attempts, so that its errors can explain them.

    Attributes:
        first_connection: An event that is set once a node has answered, and stays set.
    """

    def __init__(
        self, channels: Channels, spawn: Spawn, log: SessionLog, on_change: Callable[[], None]
    ) -> None:
        """Registers `on_change`, which is called on the first connection and on each mistake before it."""
        self.latest = ""
        self.first_connection = asyncio.Event()
        self._channels = channels
        self._spawn = spawn
        self._log = log
        self._on_change = on_change
        self._endpoints: Sequence[str] = ()
        self._source = ""
        self._rejections: dict[str, HoldfastError] = {}  # by address
        self._denials: dict[str, HoldfastError] = {}  # errors from proxies, by address
        self._causes: dict[str, str] = {}  # by address: why TLS prevents a connection
        self._refusals: dict[str, str] = {}  # by address: why a node that answers does not serve
        self._diagnose_at: dict[str, float] = {}
        self._changed = asyncio.Event()
        self._is_closed = False

    def __str__(self) -> str:
        """Describes the most telling failure: one of TLS, or a node's own refusal, or else the latest."""
        known = self._causes
        if not known and not self.first_connection.is_set():
            known = self._refusals
        return next((f"{address}: {why}" for address, why in known.items()), self.latest)

    def connected(self, address: str) -> None:
        """Records that the node at the address has answered."""
        self._denials.pop(address, None)
        self._causes.pop(address, None)
        self._diagnose_at.pop(address, None)
        if not self.first_connection.is_set():
            self.first_connection.set()
            self._announce()

    def not_connected(self, address: str, why: str, rejection: HoldfastError | None = None) -> None:
        """Records a failed connection attempt.

        If the node answered, `rejection` is the mistake that its answer revealed.
        """
        if rejection is not None and not self.first_connection.is_set():
            self._rejections[address] = rejection
            self._announce()
            return
        self._rejections.pop(address, None)
        if self.mistake() is None:
            self._log.not_connected(address, self._causes.get(address, why))
        now = asyncio.get_running_loop().time()
        if now >= self._diagnose_at.get(address, now):
            self._diagnose_at[address] = now + DIAGNOSE_EVERY_S
            self._spawn(self._diagnose(address))

    def record_refusal(self, address: str, why: str) -> None:
        """Remembers why the node itself has refused the latest attempt to connect, or "" if it has not."""
        self._refusals.pop(address, None)
        if why:
            self._refusals[address] = why

    def record_denial(self, address: str, denial: HoldfastError | None) -> None:
        """Remembers whether a proxy has denied the latest attempt to connect."""
        self._denials.pop(address, None)
        if denial is not None:
            self._denials[address] = denial
            if self.mistake() is not None:
                self._announce()

    def denial(self) -> HoldfastError | None:
        """Returns a new error if proxies deny access at all endpoints, or else None."""
        if self._endpoints and self._denials.keys() >= set(self._endpoints):
            return copy.copy(self._denials[self._endpoints[0]])
        return None

    async def _diagnose(self, address: str) -> None:
        cause = await self._channels.diagnose(address)
        self._causes.pop(address, None)
        if cause and address in self._diagnose_at:
            self._causes[address] = cause
            if self.mistake() is not None:
                self._announce()

    # ---- before the first connection ----

    def begin(self, endpoints: Sequence[str], source: str) -> None:
        """Records the endpoints that the session connects to, and their `source` for error messages."""
        self._endpoints, self._source = endpoints, source

    def mistake(self) -> HoldfastError | None:
        """Returns a new exception for the configuration error that prevents the first connection, if any."""
        if self.first_connection.is_set():
            return None
        if self._rejections:
            return copy.copy(next(iter(self._rejections.values())))
        if self._causes and self._causes.keys() >= set(self._endpoints):
            return TlsError(Reason.INVALID, f"cannot connect to {self}")
        return self.denial()

    def _announce(self) -> None:
        if mistake := self.mistake():
            self._log.mistake(mistake)
        self._changed.set()
        self._on_change()

    def no_answer(self, timeout_s: float) -> HoldfastError:
        """Returns the error to raise when the wait for the first connection times out."""
        where = ", ".join(self._endpoints) + (f" ({self._source})" if self._source else "")
        why = f": {self}" if str(self) else ""
        return error(Reason.DEADLINE, f"no node of {where} answered within {seconds_text(timeout_s)}{why}")

    async def wait_for_first(self, timeout_s: float | None) -> None:
        """Waits for the first connection. Raises HoldfastError (refused), immediately for a mistake."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not (self.first_connection.is_set() or self._is_closed or self.mistake()):
                    self._changed.clear()
                    await self._changed.wait()
        if self._is_closed:
            raise error(Reason.STOPPED, "the client was closed")
        if not self.first_connection.is_set():
            raise self.mistake() or self.no_answer(timeout_s or 0.0)

    def close(self) -> None:
        """Wakes the callers that wait for the first connection, which then fail with STOPPED."""
        self._is_closed = True
        self._changed.set()
