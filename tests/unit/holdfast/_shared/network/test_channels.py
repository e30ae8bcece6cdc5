"""How the SDK's channels connect to nodes."""

import asyncio
import contextlib
import re
import socket
from pathlib import Path

import grpc
import holdfast
import pytest
from grpc._cython import cygrpc
from holdfast._admin.connection import CHANNEL_OPTIONS, Connection
from holdfast._shared.network.channel_pool import ChannelPool
from holdfast._shared.network.channels import OPTIONS

from tests.unit.holdfast.scripted_node import ScriptedCluster

VARIABLES = ("http_proxy", "https_proxy", "grpc_proxy", "all_proxy")


@pytest.fixture
def proxy(monkeypatch):
    """An address for all proxy variables, at which no proxy answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        for name in VARIABLES:
            for spelled in (name, name.upper()):
                monkeypatch.setenv(spelled, f"http://127.0.0.1:{listener.getsockname()[1]}")
        monkeypatch.delenv("no_proxy", raising=False)
        monkeypatch.delenv("NO_PROXY", raising=False)
        listener.setblocking(False)
        yield listener


def test_proxy_variables_do_not_divert_the_traffic(proxy):
    """Companies set them for the web. Neither the SDK nor the admin commands use the proxy."""

    async def run():
        async with ScriptedCluster() as cluster:
            async with holdfast.connect(cluster.endpoints, timeout_s=5) as client:
                await client.put("k", "v")
            async with Connection.to(f"http://{cluster.endpoints[0]}", 5.0) as calls:
                assert await calls._may_connect(cluster.endpoints[0])

    asyncio.run(run())
    with pytest.raises(BlockingIOError):
        proxy.accept()


of_sdk_and_command_line = pytest.mark.parametrize("options", [OPTIONS, CHANNEL_OPTIONS], ids=["sdk", "cli"])


@of_sdk_and_command_line
def test_grpc_knows_every_option(options):
    """It ignores other names in silence."""
    library = Path(cygrpc.__file__).read_bytes()

    assert [name for name, _ in ChannelPool(options)._options if f"{name}\0".encode() not in library] == []


@of_sdk_and_command_line
def test_a_connection_whose_peer_answers_no_ping_ends(options):
    """The peer's kernel still acknowledges, as that of a proxy does. The times are a fiftieth of ours."""
    quick = [(name, ms // 50 if re.search("(keepalive|ping).*_ms", name) else ms) for name, ms in options]

    async def hang(reader, writer):
        writer.write(b"\0\0\0\4\0\0\0\0\0" + b"\0\0\0\4\1\0\0\0\0")  # SETTINGS, and the answer to theirs
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            await reader.read()

    async def run():
        async with await asyncio.start_server(hang, "127.0.0.1", 0) as server:
            pool = ChannelPool(quick)
            channel = pool.channel(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
            with pytest.raises(grpc.aio.AioRpcError) as ended:
                await channel.unary_unary("/any/Method")(b"", timeout=15)
            await pool.close()
            return ended.value

    failure = asyncio.run(run())

    assert failure.code() is grpc.StatusCode.UNAVAILABLE
    assert "ping" in failure.details()
