"""How the SDK's channels connect to nodes."""

import asyncio
import contextlib
import logging
import socket

import grpc
import h2.config
import h2.connection
import h2.events
import holdfast
import pytest
from holdfast._admin.connection import Connection
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.python_channel import Patience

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


def test_a_connection_whose_peer_answers_no_ping_ends():
    """The peer's kernel still acknowledges, as that of a proxy does."""

    async def hang(reader, writer):
        writer.write(b"\0\0\0\4\0\0\0\0\0" + b"\0\0\0\4\1\0\0\0\0")  # SETTINGS, and the answer to theirs
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            await reader.read()

    async def run():
        async with await asyncio.start_server(hang, "127.0.0.1", 0) as server:
            pool = Channels(patience=Patience(connect_s=15, ping_s=0.05, silence_s=0.05))
            with pytest.raises(grpc.aio.AioRpcError) as ended:
                await pool.call(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", "/any/Method", b"", 15)
            await pool.close()
            return ended.value

    failure = asyncio.run(run())

    assert failure.code() is grpc.StatusCode.UNAVAILABLE
    assert "ping" in failure.details()


def test_a_call_after_the_close_opens_no_connection():
    """It may have been waiting for a lookup. Nobody would close that connection."""

    async def run():
        async with ScriptedCluster() as cluster:
            pool = Channels()
            await pool.close()
            with pytest.raises(grpc.aio.AioRpcError, match="the client is closed"):
                await pool.get_map(cluster.endpoints[0], 15)

    asyncio.run(run())


async def retiring(reader, writer):
    """Waits for two calls, says GOAWAY, and then answers the first with its header `echo`, as nginx may."""
    peer, asked = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False)), []
    peer.initiate_connection()
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while len(asked) < 2:
            writer.write(peer.data_to_send())
            events = peer.receive_data(await reader.read(1 << 16))
            asked += [dict(each.headers) for each in events if isinstance(each, h2.events.RequestReceived)]
        writer.write(b"\0\0\x08\7\0\0\0\0\0" + b"\0\0\0\1\0\0\0\0")  # GOAWAY after stream 1
        peer.send_headers(1, [(":status", "200")])
        peer.send_data(1, b"\0" + len(asked[0][b"echo"]).to_bytes(4) + asked[0][b"echo"])
        peer.send_headers(1, [("grpc-status", "0")], end_stream=True)
        writer.write(peer.data_to_send())
        await reader.read()


def two_calls(header):
    """What two calls to `retiring` return or raise."""

    async def run():
        async with await asyncio.start_server(retiring, "127.0.0.1", 0) as server:
            pool, address = Channels(), f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            calls = [pool.call(address, "/any/Method", b"", None, (("echo", header),)) for _ in range(2)]
            results = await asyncio.gather(*calls, return_exceptions=True)
            await pool.close()
            return results

    return asyncio.run(run())


def test_a_goaway_lets_accepted_calls_finish_and_refuses_the_others():
    """A proxy retires connections in normal operation. No outcome becomes unknown by that."""
    accepted, later = two_calls("x")

    assert accepted == b"x"
    assert later.details().startswith("failed to connect to all addresses")


@pytest.mark.parametrize("length", [0, 126, 127, 128, 254, 255, 256, 4000])
def test_a_header_of_any_length_arrives(length):
    """Its length takes another byte at 127 and at 255."""
    assert two_calls("s" * length)[0] == b"s" * length


def test_no_header_that_is_sent_is_logged(caplog):
    """It may be the API token. What the peer of this test decodes is its own affair."""
    with caplog.at_level(logging.DEBUG):
        two_calls("secret")

    assert "Decoded" in caplog.text
    assert [text for text in caplog.messages if "secret" in text and not text.startswith("Decod")] == []
