"""The latest connection failure of a session, for its errors. Finds out whether TLS is the cause."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from holdfast._session.channels import Channels
from holdfast._session.session_log import SessionLog
from holdfast._session.stream_pool import Spawn
from holdfast.errors import Reason, TlsError

DIAGNOSE_EVERY_S: Final = 1.0  # for each address


class ConnectionFailures:
    """See the module docstring."""

    def __init__(self, channels: Channels, spawn: Spawn, log: SessionLog) -> None:
        self.latest = ""
        self._channels = channels
        self._spawn = spawn
        self._log = log
        self._causes: dict[str, str] = {}  # by address: why TLS prevents a connection
        self._diagnose_at: dict[str, float] = {}
        self._diagnosed = asyncio.Event()

    def __str__(self) -> str:
        """What helps most."""
        return next((f"{address}: {why}" for address, why in self._causes.items()), self.latest)

    def connected(self, address: str) -> None:
        """The node at the address has answered."""
        self._causes.pop(address, None)
        self._diagnose_at.pop(address, None)

    def not_connected(self, address: str, why: str) -> None:
        """An attempt to connect has failed."""
        self._log.not_connected(address, self._causes.get(address, why))
        now = asyncio.get_running_loop().time()
        if now >= self._diagnose_at.get(address, now):
            self._diagnose_at[address] = now + DIAGNOSE_EVERY_S
            self._spawn(self._diagnose(address, why))

    async def _diagnose(self, address: str, why: str) -> None:
        cause = await self._channels.diagnose(address, why)
        self._causes.pop(address, None)
        if cause and address in self._diagnose_at:
            self._causes[address] = cause
            self._diagnosed.set()

    async def all_rejected(self, addresses: Sequence[str]) -> None:
        """Returns when TLS prevents connections to all these addresses."""
        while not self._causes.keys() >= set(addresses):
            self._diagnosed.clear()
            await self._diagnosed.wait()

    def tls_error(self) -> TlsError:
        """The error for a session that `all_rejected`."""
        return TlsError(Reason.INVALID, f"cannot connect to {self}")
