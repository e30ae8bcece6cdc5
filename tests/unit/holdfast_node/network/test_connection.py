"""How TLS handshakes and closes are scheduled when many connections open or close together."""

from __future__ import annotations

import asyncio
import math
import ssl
from types import SimpleNamespace

from holdfast_node import limits
from holdfast_node.network.connection import Connection
from holdfast_node.network.pacer import Pacer
from holdfast_raft.transport.tls import TlsSession

from tests.certificates import Certificates


def test_lost_tls_connections_are_freed_over_several_passes() -> None:
    """Closing thousands in one pass of the loop would delay heartbeats and cause elections."""

    async def scenario() -> None:
        pacer, lost = Pacer(0.0001), []
        port = SimpleNamespace(now=float, is_local=False, pacer=pacer, handshake_pacer=pacer)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        connections = [Connection(port, None, tls, math.inf, lost.append) for _ in range(1000)]

        for connection in connections:
            connection.connection_lost(None)
        await asyncio.sleep(0)
        assert len(lost) < len(connections)

        async with asyncio.timeout(20):
            while len(lost) < len(connections):  # noqa: ASYNC110 - counts passes of the loop
                await asyncio.sleep(0)
        assert lost == connections

    asyncio.run(scenario())


class Wire(asyncio.Transport):
    """Keeps what a connection writes."""

    def __init__(self) -> None:
        super().__init__()
        self.written, self.is_aborted = bytearray(), False
        self.write, self.pause_reading, self.resume_reading = self.written.extend, bool, bool

    def is_closing(self) -> bool:
        return self.is_aborted

    def abort(self) -> None:
        self.is_aborted = True


async def greeted(folder):
    """A connection that has received a ClientHello while its port has no time for handshakes."""
    files = Certificates(folder).node()
    serving, hello = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), bytearray()
    serving.load_cert_chain(files["cert_file"], files["key_file"])
    TlsSession(ssl.create_default_context(cafile=files["ca_file"]), hello.extend, "127.0.0.1").receive(
        b"", hello
    )
    pauses = SimpleNamespace(check=float, total_s=0.0)
    port = SimpleNamespace(now=float, is_local=False, pauses=pauses, pacer=Pacer(1), handshake_pacer=Pacer(1))
    port.handshake_pacer.spend(2)
    connection, wire = Connection(port, None, serving, math.inf, print), Wire()
    connection.connection_made(wire)
    connection.get_buffer(-1)[: len(hello)] = hello
    connection.buffer_updated(len(hello))
    assert not wire.written
    await asyncio.sleep(0)
    return port, connection, wire


def test_an_answered_handshake_does_not_wait_behind_new_ones_again(tmp_path) -> None:
    """Its client would give up meanwhile."""

    async def scenario() -> None:
        port, connection, wire = await greeted(tmp_path)
        assert wire.written
        assert connection._pacer is port.pacer

    asyncio.run(scenario())


def test_a_handshake_that_has_waited_too_long_costs_nothing(tmp_path, monkeypatch) -> None:
    """Its client is about to give up."""
    monkeypatch.setattr(limits, "HANDSHAKE_WAIT_S", -1)

    _, _, wire = asyncio.run(greeted(tmp_path))

    assert (wire.written, wire.is_aborted) == (b"", True)
