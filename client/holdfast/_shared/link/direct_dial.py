"""Opens the direct path to a node that has sent its welcome over gRPC.

Invariant: a connection is only used if the same node of the same cluster answers on it. Behind a tunnel, the
address that a node names may lead to another one.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from typing import Any, Final, NamedTuple

from holdfast._shared import host_port
from holdfast._shared.link import dial_slots
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.direct import EOF, DirectConnection
from holdfast._shared.network.transport_error import describe
from holdfast._shared.protocol import wire

log = logging.getLogger("holdfast")

DIAL_S: Final = 5.0
PAUSE_S_MIN: Final = 1.0  # between two attempts; doubles up to the maximum
PAUSE_S_MAX: Final = 300.0


class DirectTarget(NamedTuple):
    """The destination of a stream's direct path.

    Attributes:
        greeting: The first messages to send.
        identity: The cluster id, incarnation and node id that must answer.
    """

    host: str
    port: int
    greeting: tuple[bytes, bytes]
    identity: tuple[str, int, int]

    def check(self, first: Any) -> None:
        """Checks that the first message is the expected node's welcome, or raises ConnectionError."""
        if first is EOF:
            raise ConnectionError("closed before the welcome")
        if _identity(wire.StreamResponse.FromString(first).welcome) != self.identity:
            raise ConnectionError("another node answers there")


def _identity(welcome: Any) -> tuple[str, int, int]:
    return welcome.cluster_id, welcome.incarnation, welcome.node


class DirectDialer:
    """Opens a session's direct connections, backing off if a port is closed or they break quickly."""

    def __init__(self, channels: Channels) -> None:
        self._channels = channels
        self._attempts: dict[
            tuple[str, int], tuple[float, float]
        ] = {}  # the time of the latest attempt, and the pause after it

    def target(self, address: str, hello: bytes, welcome: Any) -> DirectTarget | None:
        """Returns the target of the direct path for the stream to `address`, or None if it has none."""
        host, port = host_port.split(welcome.direct_address)
        if not (self._channels.may_go_direct and port.isdecimal()) or address.startswith("unix:"):
            return None
        greeting = self._channels.direct_opening(address), hello
        return DirectTarget(host, int(port), greeting, _identity(welcome))

    def may_dial(self, target: DirectTarget, now: float) -> bool:
        """Returns whether the pause after the last attempt has ended, and if so records a new attempt."""
        last, pause = self._attempts.get(target[:2], (now, 0.0))
        if now < last + pause:
            return False
        pause = PAUSE_S_MIN if now > last + 8 * pause else min(max(2 * pause, PAUSE_S_MIN), PAUSE_S_MAX)
        self._attempts[target[:2]] = now, pause * random.uniform(0.8, 1.0)
        return True

    async def dial(self, target: DirectTarget) -> DirectConnection | None:
        """Connects and checks the welcome. Returns the connection, or None if either step fails."""
        context, name = self._channels.direct_tls(target.host)
        loop, connection = asyncio.get_running_loop(), DirectConnection()
        try:
            hosts = await self._channels.lookups.addresses(target.host)
            async with dial_slots.slots_of(host_port.join(target.host, target.port)), asyncio.timeout(DIAL_S):
                for host in hosts:
                    with contextlib.suppress(*(() if host == hosts[-1] else (OSError,))):
                        await loop.create_connection(
                            lambda: connection, host, target.port, ssl=context, server_hostname=name
                        )
                        break
                for message in target.greeting:
                    await connection.write(message)
                target.check(await connection.read())
        except BaseException as error:
            connection.cancel()  # if it is cancelled after a TLS handshake, asyncio only begins to close
            if not isinstance(error, Exception):
                raise
            log.info("no direct path to %s:%d (%s); using gRPC", target.host, target.port, describe(error))
            return None
        return connection
