"""Connects to the first of several addresses at which a peer answers (RFC 8305).

An accepted connection is not enough: the kernel of a frozen node accepts too, and so does a port forwarder
whose node is gone.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, cast

from holdfast._shared.network import direct

HEAD_START_S: Final = 0.25
"""How long an attempt runs without an answer before the next address is tried as well."""

Dial = Callable[..., Awaitable[object]]
"""The loop's `create_connection`, with its address given."""


class Race:
    """Dials several addresses with a greeting, and gives `protocol` the first connection to answer.

    Attributes:
        accepted: A dial that has produced a connection, including the TLS handshake if there is one.
        alpn: The protocol that the peer chose in that handshake.
    """

    def __init__(self, protocol: asyncio.Protocol, greeting: bytes, step_s: float) -> None:
        """Prepares a connection race that allows `step_s` for each dial, and again for the peer's answer."""
        self.protocol = protocol
        self.greeting = greeting
        self.winner: _Attempt | None = None
        self.accepted: Dial | None = None
        self.alpn: str | None = None
        self._step_s = step_s

    async def run(self, dials: Sequence[Dial]) -> None:
        """Starts the dials one after another, and returns as soon as a peer answers.

        If all fail, it raises the OSError of the first peer that was reached, or else that of the first dial.
        """
        tasks: list[asyncio.Task[OSError | None]] = []
        try:
            while len(tasks) < len(dials) or not all(task.done() for task in tasks):
                if len(tasks) < len(dials):
                    tasks.append(asyncio.create_task(self._try(dials[len(tasks)])))
                ended, _ = await asyncio.wait(
                    [task for task in tasks if not task.done()],
                    timeout=HEAD_START_S if len(tasks) < len(dials) else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                if any(task.result() is None for task in ended):
                    return
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        errors = [error for task in tasks if (error := task.result())]
        raise max(errors, key=lambda error: isinstance(error, ssl.SSLError | ConnectionResetError))

    async def _try(self, dial: Dial) -> OSError | None:
        attempt = _Attempt(self, dial)
        try:
            async with asyncio.timeout(self._step_s):
                await dial(lambda: attempt)
            async with asyncio.timeout(self._step_s):
                await attempt.is_decided.wait()
        except OSError as error:
            attempt.error = error  # a busy loop may find the answer together with the timeout
        finally:
            if self.winner is not attempt:
                attempt.give_up()
        return None if self.winner is attempt else attempt.error


class _Attempt(asyncio.Protocol):
    """One of several competing connection attempts. The winner passes its events to the race's protocol."""

    def __init__(self, race: Race, dial: Dial) -> None:
        self.is_decided = asyncio.Event()
        self.error: OSError = ConnectionResetError("Socket closed")
        self._race = race
        self._dial = dial
        self._transport: asyncio.Transport | None = None

    def give_up(self) -> None:
        if self._transport is not None:
            self._transport.abort()
            self._transport = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._race.accepted = self._dial
        if (tls := transport.get_extra_info("ssl_object")) is not None:
            self._race.alpn = tls.selected_alpn_protocol()
        direct.tune(transport.get_extra_info("socket"))
        self._transport.write(self._race.greeting)

    def data_received(self, data: bytes) -> None:
        if self._race.winner is None and self._transport is not None:
            self._race.winner = self
            self._race.protocol.connection_made(self._transport)
            self.is_decided.set()
        if self._race.winner is self:
            self._race.protocol.data_received(data)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        if self._race.winner is self:
            self._race.protocol.connection_lost(error)
        elif isinstance(error, OSError):
            self.error = error
        self.is_decided.set()
