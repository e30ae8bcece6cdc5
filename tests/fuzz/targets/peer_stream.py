"""Bytes at the peer port: WireError or envelopes, the same in one piece, in several, and inside TLS."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from holdfast_node.network.certificates import NodeCertificates
from holdfast_raft.transport.handshake_codec import WireError
from holdfast_raft.transport.stream import PREAMBLES, PeerStream
from holdfast_raft.transport.tls import TlsSession

from tests.certificates import Certificates
from tests.fuzz.protobufs import pack, unpack
from tests.fuzz.served import in_loop
from tests.one_node import config_of

SEEDS = [pack(preamble, b"\0\0\0\5hel", b"lo\0\0\0\0\0\0", b"\0\2ab") for preamble in PREAMBLES.values()]


class _Accepted(asyncio.Transport):
    """An accepted stream with its transport in memory."""

    def __init__(self, tls: NodeCertificates | None) -> None:
        super().__init__({"socket": SimpleNamespace(setsockopt=lambda *_: None)})
        self.sent = bytearray()
        self.envelopes: list[bytes] = []
        self._is_paused = False
        self.stream = PeerStream(accepted=lambda _: None, tls=tls)
        self.stream.connection_made(self)

    def write(self, data: bytes) -> None:
        self.sent += data

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False

    async def feed(
        self, parts: list[bytes], send: Callable[[bytes], None] | None = None
    ) -> tuple[list[bytes], bool]:
        """The envelopes so far, and whether the stream has failed."""
        for part in filter(None, parts):
            (send or self.stream.data_received)(part)
            if self._is_paused:
                self.envelopes.append(await self.stream.first_envelope())
                self.stream.deliver_to(self.envelopes.append)
        lost = self.stream.lost
        assert not lost.done() or isinstance(lost.result(), WireError)
        return list(self.envelopes), lost.done()


@asynccontextmanager
async def _certificates(folder: Path) -> AsyncIterator[NodeCertificates]:
    yield NodeCertificates(config_of(folder / "data", tls=Certificates(folder / "ca").node()))


async def _damage_handshake(tls: NodeCertificates, data: bytes) -> None:
    """Writes the input over a real ClientHello, at a position that depends on the input."""
    hello = bytearray()
    TlsSession(tls.dialling_context(), hello.extend, "127.0.0.1").receive(b"", bytearray())
    at = sum(data) % len(hello)
    hello[at : at + len(data)] = data
    assert not (await _Accepted(tls).feed([bytes(hello), data]))[0]


async def check(tls: NodeCertificates, data: bytes) -> bool:
    parts = unpack(data)
    envelopes, has_failed = plain = await _Accepted(None).feed(parts)
    assert await _Accepted(None).feed([b"".join(parts)]) == plain
    assert not (await _Accepted(tls).feed(parts))[0], "accepted without a certificate"
    await _damage_handshake(tls, parts[-1])
    server = _Accepted(tls)
    client = TlsSession(tls.dialling_context(), server.stream.data_received, "127.0.0.1")
    while client.chain is None:
        answer, server.sent = bytes(server.sent), bytearray()
        client.receive(answer, bytearray())
    assert await server.feed(parts, client.write) == plain
    assert (await server.feed(parts))[0] == envelopes, "accepted plaintext within a TLS session"
    return bool(envelopes) and not has_failed


running = partial(in_loop, _certificates, check)
