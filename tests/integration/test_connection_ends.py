"""Connections that a node ends by its own timers: vanished clients, expired certificates, age."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl

import pytest
from holdfast_node import limits
from holdfast_node.network import connection
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.requests.caller import proof_of
from holdfast_raft.transport.tls import TlsSession

from bench import raw_http2 as h2
from tests.certificates import Certificates
from tests.observed_node import observed_node, reached
from tests.one_node import config_of
from tests.wall_clock import system_ahead

pytestmark = pytest.mark.slow

WATCH_HEALTH = h2.call_block("/grpc.health.v1.Health/Watch"), h2.message(b"")


@pytest.fixture
def secured(tmp_path):
    """Gives the configuration of a node that also takes plaintext, and the context of a client."""
    certificates = Certificates(tmp_path / "certs")
    files, context = certificates.client(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(files[0])
    context.load_cert_chain(files[1], files[2])
    tls = {**certificates.node(), "mode": "allow"}
    return lambda **more: (config_of(tmp_path / "node", tls=tls | more), context)


def let_certificates_expire(monkeypatch):
    monkeypatch.setattr(connection, "system", system_ahead(101 * 24 * 3600))


def test_a_silent_client_is_pinged_and_at_last_closed(tmp_path, monkeypatch):
    """One that answers stays. One at a breakpoint has minutes; the kernel finds a lost host by the pings."""
    interval_s = limits.CHECK_S

    async def main():
        async with observed_node(config_of(tmp_path)) as node:
            assert node.port.ping_after_checks * interval_s < 10 < 120 < limits.SILENT_CHECKS_MAX * interval_s
            vanished, idle = await node.connect(), await node.connect()
            vanished.answers = False
            vanished.start(*WATCH_HEALTH)
            await vanished.settle()
            monkeypatch.setattr(limits, "CHECK_S", 0.014)
            await vanished.until()
            await idle.until(lambda: len(idle.pings) > len(vanished.pings) + 2)
            monkeypatch.undo()
            assert len(vanished.pings) >= limits.SILENT_CHECKS_MAX // node.port.ping_after_checks - 1
            assert not idle.is_closed
            await reached(lambda: not node.port.calls.open)

    asyncio.run(main())


def test_a_certificate_that_expires_ends_its_open_connection(secured, monkeypatch):
    """Even while its input waits for the pacer. Connections without that certificate stay."""
    config, context = secured()

    async def main():
        async with observed_node(config) as node:
            client, plain = await node.connect(tls=context), await node.connect()
            client.start(*WATCH_HEALTH)
            await node.check(client)
            assert not client.is_closed
            let_certificates_expire(monkeypatch)
            node.connection_of(client)._waiting = b"input"
            node.connection_of(client).check()
            await node.check(plain)
            await asyncio.wait_for(client.until(), 30)
            assert not plain.is_closed
            await node.serve_another()

    asyncio.run(main())


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_resumed_session_does_not_outlive_its_certificate(secured, monkeypatch, version):
    """TLS checks no certificate when it resumes. The node's own checks are off here."""
    monkeypatch.setattr(limits, "CHECK_S", 1e6)
    config, context = secured()
    context.maximum_version = version
    host, port = config.address.split(":")

    def resume():
        def dial(session=None):
            plain = socket.create_connection((host, int(port)), 30)
            return context.wrap_socket(plain, server_hostname=host, session=session)

        with dial() as first:
            first.sendall(h2.preface())
            assert first.recv(100)
            let_certificates_expire(monkeypatch)
            with dial(first.session) as second, contextlib.suppress(ConnectionError, ssl.SSLError):
                second.sendall(h2.preface())
                assert second.recv(100) == b""

    async def main():
        async with observed_node(config) as node:
            await asyncio.to_thread(resume)
            await node.serve_another()

    asyncio.run(main())


def test_a_resumed_session_has_the_certificate_of_the_first(secured):
    """TLS 1.2 can resume, and then shows no CAs. They must count all the same, as for a revocation."""
    config, context = secured()
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    host, port = config.address.split(":")

    def dial(session=None):
        found = context.wrap_socket(
            socket.create_connection((host, int(port)), 30), server_hostname=host, session=session
        )
        found.sendall(h2.preface())
        assert found.recv(100)
        return found

    async def main():
        async with observed_node(config) as node:
            with (
                await asyncio.to_thread(dial) as first,
                await asyncio.to_thread(dial, first.session) as second,
            ):
                shown = [
                    each.credentials for each in node.server._connections() if each.credentials.certificate
                ]
                assert second.session_reused
                assert [(each.holder.name, len(each.certificate.keys)) for each in shown] == [
                    ("tester", 4)  # its key, that of its CA, the time of issue, and its names
                ] * 2

    asyncio.run(main())


def test_a_session_is_resumed_after_its_last_connection_has_closed(secured):
    """nginx does this after an idle minute."""
    config, context = secured(mode="require")
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    certificates, session, users = NodeCertificates(config), None, []

    for _ in range(2):
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(incoming, outgoing, server_hostname="127.0.0.1", session=session)
        server = TlsSession(certificates.serving_context(), incoming.write)
        for _ in range(3):
            with contextlib.suppress(ssl.SSLWantReadError):
                client.do_handshake()
            server.receive(outgoing.read(), bytearray())
        users.append((client.session_reused, certificates.holder(certificates.read(server.chain)).name))
        session = client.session
        server.end()

    assert users == [(False, "tester"), (True, "tester")]


def test_a_connection_ends_with_the_secret_of_a_node(tmp_path):
    """Without client certificates, nothing else shows that it was that of a removed member."""

    async def main():
        async with observed_node(config_of(tmp_path)) as node:
            removed, other = await node.connect(), await node.connect()
            removed.start(
                h2.call_block("/grpc.health.v1.Health/Watch", {"holdfast-node": "secret"}), h2.message(b"")
            )
            await removed.settle()
            node.server.review({proof_of("secret")})
            await asyncio.wait_for(removed.until(), 5)
            await node.check(other)
            assert not other.is_closed

    asyncio.run(main())


def test_an_old_connection_is_asked_to_leave_and_then_closed(secured):
    """A stream that never ends does not keep it open."""
    config, context = secured(connection_age_ms=1000)

    async def main():
        async with observed_node(config) as node:
            client = await node.connect(tls=context)
            client.start(*WATCH_HEALTH)
            await client.until()
            assert client.goaways[0][:2] == (2**31 - 1, h2.NO_ERROR)
            assert not client.responses[1].is_over

    asyncio.run(main())
