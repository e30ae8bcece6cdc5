"""The latest connection failure of a session, for its errors. Finds out whether TLS is the cause."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from holdfast._session.session_log import SessionLog
from holdfast._session.streams.stream_pool import Spawn
from holdfast._shared.network.channels import Channels
from holdfast.errors import HoldfastError, Reason, TlsError, error

DIAGNOSE_EVERY_S: Final = 1.0  # for each address


class ConnectionFailures:
    """See the module docstring."""

    def __init__(self, channels: Channels, spawn: Spawn, log: SessionLog) -> None:
        self.latest = ""
        self.first: asyncio.Future[HoldfastError | None] = asyncio.get_running_loop().create_future()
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

    async def _all_rejected(self, addresses: Sequence[str]) -> None:
        while not self._causes.keys() >= set(addresses):
            self._diagnosed.clear()
            await self._diagnosed.wait()

    def end_first_wait(self, problem: HoldfastError | None = None) -> None:
        """Ends `wait_for_first`, if it has not ended: a node has answered."""
        if not self.first.done():
            self.first.set_result(problem)

    async def wait_for_first(self, endpoints: Sequence[str], timeout_s: float, source: str) -> None:
        """Waits for the first answer. Raises HoldfastError, at once if TLS fails at all endpoints."""
        rejected = self._spawn(self._all_rejected(endpoints))
        either: list[asyncio.Future[Any]] = [self.first, rejected]
        await asyncio.wait(either, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        if not self.first.done():
            if rejected.done():
                raise TlsError(Reason.INVALID, f"cannot connect to {self}")
            where = ", ".join(endpoints) + (f" ({source})" if source else "")
            why = f": {self}" if str(self) else ""
            raise error(Reason.DEADLINE, f"no node of {where} answered within {timeout_s:g} s{why}")
        if problem := self.first.result():
            raise problem
