"""A client that closes while it opens a connection of its own."""

import asyncio
import itertools
import ssl
from functools import partial
from types import SimpleNamespace

import pytest
from holdfast._shared.link.direct_dial import DirectDialer, DirectTarget
from holdfast._shared.network.failures import speaks_tls
from holdfast._shared.network.lookups import Lookups

from tests.certificates import Certificates
from tests.waiting import waiting_until


def dial(port, context):
    channels = SimpleNamespace(direct_tls=lambda host: (context, host), lookups=Lookups())
    return DirectDialer(channels).dial(DirectTarget("127.0.0.1", port, (b"a", b"b"), ("test", 1, 1)))


def probe(port, _):
    connect = partial(asyncio.get_running_loop().create_connection, host="127.0.0.1", port=port)
    return speaks_tls(connect, "127.0.0.1")


class Closes(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, _):
        self.transport.abort()


@pytest.mark.parametrize("attempt", [dial, probe])
def test_an_attempt_that_is_cancelled_at_any_moment_closes_its_socket(attempt, tmp_path):
    """At the end of the handshake, asyncio waits for the other side to close. The loop may end before."""
    files = Certificates(tmp_path).node()
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(files["cert_file"], files["key_file"])
    serving.set_alpn_protocols(["h2"])
    dialling = ssl.create_default_context(cafile=files["ca_file"])
    dialling.set_alpn_protocols(["h2"])

    async def scenario():
        loop, sockets, left_open = asyncio.get_running_loop(), [], []
        connect = loop.sock_connect
        loop.sock_connect = lambda sock, address: sockets.append(sock) or connect(sock, address)
        async with await loop.create_server(Closes, "127.0.0.1", 0, ssl=serving) as server:
            for passes in itertools.count():
                task = asyncio.create_task(attempt(server.sockets[0].getsockname()[1], dialling))
                for _ in range(passes):
                    await asyncio.sleep(0)
                was_running = task.cancel()
                await asyncio.wait([task])
                left_open += [passes for each in sockets if each.fileno() >= 0]
                sockets.clear()
                # Waits until the server has closed its side too. Polls: the loop has no event for this.
                async with waiting_until("all sockets and tasks have ended"):
                    while len(loop._selector.get_map()) > 2 or len(asyncio.all_tasks()) > 1:  # noqa: ASYNC110 - no event
                        await asyncio.sleep(0)
                if not was_running:
                    break
        return left_open

    assert asyncio.run(scenario()) == []
