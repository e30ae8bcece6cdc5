"""Lookups of host names with a name server that is slow or fails, and the connections that depend on them."""

from __future__ import annotations

import asyncio
import socket
import threading
from pathlib import Path

import pytest
from holdfast._shared.link.direct_dial import DirectDialer
from holdfast._shared.network import lookups
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.credentials import CredentialFiles
from holdfast._shared.network.lookups import Lookups
from holdfast._shared.network.python_channel import PythonChannel
from holdfast._shared.protocol import wire
from holdfast_node.node.grpcio_channels import GrpcioChannel

from tests.certificates import Certificates
from tests.one_node import config_of, one_node

HOST = "cache-1.invalid"


class NameServer:
    """Takes the place of the system's resolver for HOST."""

    def __init__(self) -> None:
        self.answer: list[str] | OSError = ["127.0.0.1"]
        self.answers = threading.Event()
        self.answers.set()
        self.queries = 0
        self._system = socket.getaddrinfo

    def __call__(self, host, *arguments, **named):
        if host != HOST:
            return self._system(host, *arguments, **named)
        self.queries += 1
        self.answers.wait()
        if isinstance(self.answer, OSError):
            raise self.answer
        return [(0, 0, 0, "", (address, 0)) for address in self.answer]


@pytest.fixture
def server(monkeypatch):
    found = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", found)
    monkeypatch.setattr(lookups, "FRESH_S", -1.0)
    monkeypatch.setattr(lookups, "SLOW_S", 60.0)
    yield found
    found.answers.set()


def test_a_changed_address_is_used_at_once(server):
    """While the name server answers, nothing comes from earlier lookups."""

    async def run():
        names = Lookups()
        await names.addresses(HOST)
        server.answer = ["127.0.0.2"]
        assert await names.addresses(HOST) == ("127.0.0.2",)
        assert names.fallback(HOST) == ()

    asyncio.run(run())


def test_a_silent_name_server_holds_up_nobody_who_has_an_address(server, monkeypatch, caplog):
    """All callers share one lookup. When it ends, the log names it and its answer counts."""

    async def run():
        names = Lookups()
        await names.addresses(HOST)
        server.answers.clear()
        server.answer = ["127.0.0.2"]
        monkeypatch.setattr(lookups, "SLOW_S", 0.0)
        assert {await names.addresses(HOST) for _ in range(50)} == {("127.0.0.1",)}
        running = [thread for thread in threading.enumerate() if thread not in before]
        server.answers.set()
        for thread in running:
            thread.join()
        assert server.queries == 2
        assert names.fallback(HOST) == ("127.0.0.2",)

    before = threading.enumerate()
    asyncio.run(run())
    assert f"dns.lookup_slow host={HOST}" in caplog.text


def test_only_a_name_that_does_not_exist_loses_its_address(server):
    """That address may belong to another machine by now."""

    async def run():
        names = Lookups()
        await names.addresses(HOST)
        server.answer = socket.gaierror(socket.EAI_NONAME, "unknown")
        with pytest.raises(socket.gaierror, match="unknown"):
            await names.addresses(HOST)
        server.answer = ["127.0.0.2"]
        await names.addresses(HOST)
        server.answer = socket.gaierror(socket.EAI_AGAIN, "later")
        assert await names.addresses(HOST) == ("127.0.0.2",)

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("kind", [PythonChannel, GrpcioChannel])
def test_both_paths_connect_while_lookups_fail(server, kind, has_tls: bool, tmp_path: Path):
    """They try each of the last addresses, and check the certificate against the name."""
    files = Certificates(tmp_path / "certs")
    tls = {
        "tls": dict(
            zip(
                ("ca_file", "cert_file", "key_file"),
                files.client("holdfast-node", 0, (HOST, "127.0.0.1"))[:3],
                strict=True,
            )
        )
    }
    config = config_of(tmp_path / "data", **(tls if has_tls else {}))
    port = int(config.address.rpartition(":")[2])
    address, hello = f"{HOST}:{port}", wire.hello(bytes(16), "test")

    async def run():
        channels = Channels(CredentialFiles(files.client()).reload if has_tls else None, factory=kind)
        server.answer = ["127.0.0.2", "127.0.0.1"]
        await channels.lookups.addresses(HOST)
        server.answer = socket.gaierror(socket.EAI_AGAIN, "later")
        await channels.lookups.addresses(HOST)
        async with one_node(config):
            try:
                stream = channels.open_stream(address)
                await stream.write(hello)
                welcome = wire.StreamResponse.FromString(await stream.read()).welcome
                dialer = DirectDialer(channels)
                direct = await dialer.dial(dialer.target(address, hello, welcome)._replace(host=HOST))
                assert direct is not None
                direct.cancel()
            finally:
                await channels.close()

    asyncio.run(run())
