"""The ports for clients: addresses in use, and connections beyond the limit."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import resource
import socket

import grpc
import pytest
from holdfast_chaos.cluster.layout import free_ports
from holdfast_node import limits
from holdfast_node.network import listener, server
from holdfast_node.network.listener import PortInUseError, bind

from tests.one_node import config_of, led, one_node
from tests.sockets import PREFACE


def test_a_taken_port_is_named_and_a_free_one_stays_free() -> None:
    """The check does not occupy the port."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(PortInUseError, match=f"{address} for gRPC"):
            server.check_free(address)
    for _ in range(2):
        server.check_free(address)
    with socket.create_server(("127.0.0.1", int(address.rpartition(":")[2]))):
        pass


@pytest.mark.slow
def test_silent_and_surplus_connections_are_closed(tmp_path, monkeypatch) -> None:
    """A surplus one gets no byte. When the silent ones have timed out, clients are served again."""
    monkeypatch.setattr(listener, "SILENT_S", 1.0)
    monkeypatch.setattr(limits, "CHECK_S", 0.25)
    config = config_of(tmp_path, connections_max=16)

    async def received(first: bytes) -> bytes:
        reader, writer = await asyncio.open_connection(*config.address.split(":"))
        with contextlib.closing(writer), contextlib.suppress(ConnectionResetError):
            writer.write(first)
            return await reader.read()
        return b""

    async def main() -> None:
        async with one_node(config) as channel:
            assert not any(await asyncio.gather(*(received(b"") for _ in range(40))))
            answers = await asyncio.gather(*(received(PREFACE) for _ in range(40)))
            assert 0 < sum(map(bool, answers)) <= 16
            monkeypatch.undo()
            await channel.channel_ready()
            await led(channel)
            with pytest.raises(grpc.RpcError, match="RESOURCE_EXHAUSTED"):
                await channel.unary_unary("/holdfast.v1.Placement/GetMap")(
                    b"", metadata=[("a", "b" * 17_000)]
                )

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize(("connections_max", "served"), [(100, 30), (40, 24)])
def test_a_client_may_open_many_connections_before_it_writes(tmp_path, monkeypatch, connections_max, served):
    """A busy gateway does. When they were closed, it was too busy with its retries to ever get through."""
    monkeypatch.setattr(server, "SILENT_MAX", 4)
    monkeypatch.setattr(listener, "SILENT_S", 100)
    config = config_of(tmp_path, connections_max=connections_max)

    async def is_served(reader, writer) -> bool:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            writer.write(PREFACE)
            return bool(await reader.read(1))
        return False

    async def main() -> list[bool]:
        async with one_node(config):
            opened = [await asyncio.open_connection(*config.address.split(":")) for _ in range(30)]
            return [await is_served(*each) for each in reversed(opened)]

    assert asyncio.run(main()) == [True] * served + [False] * (30 - served)


def has_ipv6() -> bool:
    with contextlib.suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        return True
    return False


@pytest.mark.slow
@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")
def test_all_interfaces_of_ipv4_include_only_the_loopback_of_ipv6(tmp_path) -> None:
    """For many clients, localhost is ::1. A firewall may have no rules for the other addresses."""
    (port,) = free_ports(1)
    config = config_of(tmp_path, address=f"0.0.0.0:{port}", insecure=True)
    with contextlib.ExitStack() as stack:
        bound = map(stack.enter_context, bind("0.0.0.0", port, "gRPC", adds_ipv6=True))
        assert {each.getsockname()[0] for each in bound} == {"0.0.0.0", "::1"}

    async def main() -> None:
        async with one_node(config):
            for host in ("127.0.0.1", "::1"):
                reader, writer = await asyncio.open_connection(host, port)
                with contextlib.closing(writer):
                    writer.write(PREFACE)
                    assert await reader.read(1)

    asyncio.run(main())


def test_a_port_without_file_descriptors_warns_once_and_serves_later(caplog, monkeypatch) -> None:
    """The connection waits in the kernel. An attempt in each pass of the loop would fill the log."""
    monkeypatch.setattr(listener, "RETRY_S", 0)
    files = resource.getrlimit(resource.RLIMIT_NOFILE)

    async def main() -> None:
        served, sockets = asyncio.Queue(), listener.bind("127.0.0.1", 0, "a test")
        port = listener.Listener(sockets, lambda connection, _: served.put_nowait(connection))
        with contextlib.closing(port), socket.create_connection(sockets[0].getsockname()) as client:
            client.send(b"x")
            resource.setrlimit(resource.RLIMIT_NOFILE, (0, files[1]))
            try:
                for _ in range(20):
                    await asyncio.sleep(0)
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, files)
            with await asyncio.wait_for(served.get(), 30) as connection:
                assert connection.recv(1) == b"x"

    asyncio.run(main())
    (record,) = (each for each in caplog.records if each.levelno >= logging.WARNING)
    assert "Too many open files" in record.getMessage()
