"""When the work of a TLS connection is done, if many open or close together."""

from __future__ import annotations

import asyncio
import math
import ssl
from types import SimpleNamespace

from holdfast_node.network.connection import Connection
from holdfast_node.network.pacer import Pacer


def test_lost_tls_connections_are_freed_over_several_passes() -> None:
    """Ten thousand in one pass caused elections."""

    async def scenario() -> None:
        pacer, lost = Pacer(0.0001), []
        port = SimpleNamespace(is_local=False, pacer=pacer, handshake_pacer=pacer)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        connections = [Connection(port, tls, math.inf, lost.append) for _ in range(1000)]

        for connection in connections:
            connection.connection_lost(None)
        await asyncio.sleep(0)
        assert len(lost) < len(connections)

        async with asyncio.timeout(20):
            while len(lost) < len(connections):  # noqa: ASYNC110 - counts passes of the loop
                await asyncio.sleep(0)
        assert lost == connections

    asyncio.run(scenario())
