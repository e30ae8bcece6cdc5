"""The ports for clients: addresses in use, and connections beyond the limit."""

from __future__ import annotations

import asyncio
import contextlib
import socket

import grpc
import pytest
from holdfast_node import limits
from holdfast_node.network import listener, server
from holdfast_node.network.listener import PortInUseError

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
