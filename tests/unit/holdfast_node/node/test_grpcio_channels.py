"""How a node's channels connect to other nodes."""

import asyncio
import contextlib
from pathlib import Path

import pytest
from grpc._cython import cygrpc
from holdfast._shared.network.channels import TIMEOUTS, Channels
from holdfast._shared.network.python_channel import Timeouts
from holdfast._shared.network.transport_error import TransportError
from holdfast_node.node.grpcio_channels import GrpcioChannel, options_of


def test_grpc_knows_every_option():
    """It ignores other names in silence."""
    library = Path(cygrpc.__file__).read_bytes()

    assert [name for name in options_of(TIMEOUTS) if f"{name}\0".encode() not in library] == []


def test_a_connection_whose_peer_answers_no_ping_ends():
    """The peer's kernel still acknowledges, as that of a proxy does. Pings take a fiftieth of our times."""

    async def hang(reader, writer):
        writer.write(b"\0\0\0\4\0\0\0\0\0" + b"\0\0\0\4\1\0\0\0\0")  # SETTINGS, and the answer to theirs
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            await reader.read()

    async def run():
        async with await asyncio.start_server(hang, "127.0.0.1", 0) as server:
            patience = Timeouts(connect_s=15, ping_s=0.1, silence_s=0.2)
            pool = Channels(factory=GrpcioChannel, timeouts=patience)
            with pytest.raises(TransportError, match=r"(?s)UNAVAILABLE.*ping"):
                await pool.call(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", "/any/Method", b"", 15)
            await pool.close()

    asyncio.run(run())
