"""How the SDK's channels connect to nodes."""

import asyncio
import contextlib
import logging
import socket
import ssl
from datetime import UTC, datetime

import dns.message
import dns.rcode
import dns.rrset
import grpc
import h2.config
import h2.connection
import h2.events
import h2.settings
import holdfast
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from holdfast._admin.connection import Connection
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.endpoints import find_credentials
from holdfast._shared.network.python_channel import Timeouts
from holdfast._shared.network.transport_error import TransportError

from tests.sockets import stream_server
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
                assert await calls.identify(cluster.endpoints[0], 5.0)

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
            pool = Channels(timeouts=Timeouts(connect_s=15, ping_s=0.05, silence_s=0.05))
            with pytest.raises(TransportError) as ended:
                await pool.call(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", "/any/Method", b"", 15)
            await pool.close()
            return ended.value

    failure = asyncio.run(run())

    assert failure.status is grpc.StatusCode.UNAVAILABLE
    assert "ping" in failure.details


def test_a_call_after_the_close_opens_no_connection():
    """It may have been waiting for a lookup. Nobody would close that connection."""

    async def run():
        async with ScriptedCluster() as cluster:
            pool = Channels()
            await pool.close()
            with pytest.raises(TransportError, match="the client is closed"):
                await pool.get_map(cluster.endpoints[0], 15)

    asyncio.run(run())


class Peer:
    """A server of HTTP/2 that answers each call with one of its headers.

    retires: it says GOAWAY after the first call of each connection, as nginx may.
    """

    def __init__(self, header=b"echo", *, retires=False, streams_max=100):
        self.header, self.retires, self.streams_max = header, retires, streams_max

    async def __call__(self, reader, writer):
        peer = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        limit = {h2.settings.SettingCodes.MAX_CONCURRENT_STREAMS: self.streams_max}
        peer.local_settings = h2.settings.Settings(client=False, initial_values=limit)
        peer.initiate_connection()
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                for event in peer.receive_data(data):
                    if isinstance(event, h2.events.RequestReceived):
                        self.answer(peer, writer, event.stream_id, dict(event.headers)[self.header])
                writer.write(peer.data_to_send())

    def answer(self, peer, writer, stream, text):
        if stream == 1 or not self.retires:
            if self.retires:
                writer.write(peer.data_to_send())
                writer.write(b"\0\0\x08\7\0\0\0\0\0" + b"\0\0\0\1\0\0\0\0")  # GOAWAY after stream 1
            peer.send_headers(stream, [(":status", "200")])
            peer.send_data(stream, b"\0" + len(text).to_bytes(4) + text)
            peer.send_headers(stream, [("grpc-status", "0")], end_stream=True)


async def calls_to(peer, headers, host="127.0.0.1", tls=None, context=None, timeout_s=10):
    """What calls that are made at once return or raise, one for each header `echo`."""
    async with stream_server(peer, context) as port:
        address = f"{host}:{port}"
        pool = Channels(find_credentials(tls or False, address), timeouts=Timeouts(connect_s=60, ping_s=60))
        calls = [pool.call(address, "/any/Method", b"", timeout_s, (("echo", header),)) for header in headers]
        results = await asyncio.gather(*calls, return_exceptions=True)
        await pool.close()
        return results


def two_calls(header):
    """What two calls return or raise."""
    return asyncio.run(calls_to(Peer(), [header] * 2))


def test_a_goaway_lets_accepted_calls_finish_and_moves_the_others_to_a_new_connection():
    """A proxy retires connections in normal operation. No call fails by that."""
    assert asyncio.run(calls_to(Peer(retires=True), "abc")) == [b"a", b"b", b"c"]


def test_calls_that_wait_for_a_stream_are_not_woken_by_every_answer():
    """Otherwise the work of a burst grows with the square of its size."""

    class Counting(asyncio.SelectorEventLoop):
        steps = 0

        def call_soon(self, *arguments, **named):
            self.steps += 1
            return super().call_soon(*arguments, **named)

    headers = [str(number) for number in range(200)]
    with asyncio.Runner(loop_factory=Counting) as runner:
        assert runner.run(calls_to(Peer(streams_max=2), headers)) == [each.encode() for each in headers]
        assert runner.get_loop().steps < 20 * len(headers)


@pytest.mark.parametrize("first", ["silent", "closing"])
def test_a_name_leads_to_the_address_that_answers(first, monkeypatch):
    """The kernel of a frozen node accepts connections, and so does a port forwarder without its node."""
    found = [(0, 0, 0, "", (ip, 0)) for ip in ("127.0.0.2", "127.0.0.1")]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)

    async def useless(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            await reader.read(-1 if first == "silent" else 1)

    async def run():
        async with await asyncio.start_server(Peer(), "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            async with await asyncio.start_server(useless, "127.0.0.2", port):
                pool = Channels(timeouts=Timeouts(connect_s=60, ping_s=60))
                try:
                    return await pool.call(f"cache.invalid:{port}", "/any/Method", b"", 10, (("echo", "x"),))
                finally:
                    await pool.close()

    assert asyncio.run(run()) == b"x"


def test_localhost_is_reached_without_the_executor_of_the_loop():
    """Python shuts executors down when the main thread ends. Other threads and `atexit` still make calls."""

    async def run():
        await asyncio.get_running_loop().shutdown_default_executor()
        return await calls_to(Peer(), "x", host="localhost")

    assert asyncio.run(run()) == [b"x"]


def test_a_system_without_unix_sockets_says_so():
    """As Windows does. The call must not wait for its deadline."""

    class Loop(asyncio.SelectorEventLoop):
        create_unix_connection = asyncio.AbstractEventLoop.create_unix_connection

    async def run():
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback((pool := Channels()).close)
            await pool.call("unix:admin.sock", "/any/Method", b"", 10)

    with asyncio.Runner(loop_factory=Loop) as runner, pytest.raises(TransportError, match="Unix sock"):
        runner.run(run())


@pytest.fixture
def secured(tmp_path):
    """The CA file and the context of a server whose certificate names cache.invalid."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=cache.invalid")
    years = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, *years)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("cache.invalid")]), False)
    (ca := tmp_path / "ca.pem").write_bytes(builder.sign(key, SHA256()).public_bytes(Encoding.PEM))
    (tmp_path / "key.pem").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(ca, tmp_path / "key.pem")
    return ca, context


def test_the_server_name_is_also_the_authority_of_calls(secured):
    """A proxy chooses its virtual host by it."""
    ca, context = secured
    tls = holdfast.Tls(ca=ca, server_name="cache.invalid")

    assert asyncio.run(calls_to(Peer(b":authority"), "x", tls=tls, context=context)) == [b"cache.invalid"]


@pytest.fixture
def no_system_roots(monkeypatch, tmp_path):
    """As in a small container, or with the Python of python.org on macOS."""
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"):
        monkeypatch.setenv(name, str(tmp_path / "missing"))


@pytest.mark.usefixtures("no_system_roots")
def test_without_roots_of_the_system_those_of_the_grpc_variable_are_trusted(secured, monkeypatch):
    """Releases that used grpcio trusted them."""
    ca, context = secured
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(ca))
    tls = holdfast.Tls(server_name="cache.invalid")

    assert asyncio.run(calls_to(Peer(), "x", tls=tls, context=context)) == [b"x"]


@pytest.mark.usefixtures("no_system_roots")
def test_without_any_other_roots_those_of_grpcio_are_trusted():
    """Releases that used grpcio trusted them."""
    assert len(find_credentials(True, "cache.invalid:7400")().client_context.get_ca_certs()) > 50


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


def test_a_connection_that_was_answered_in_time_survives_a_busy_loop():
    """The loop then finds the answer and the end of its patience at once."""

    class Loop(asyncio.SelectorEventLoop):
        lost_s = 0.0

        def time(self):
            return super().time() + self.lost_s

    class Busy(Peer):
        async def __call__(self, reader, writer):
            await super().__call__(reader, Stalling(writer))

    class Stalling:
        def __init__(self, writer):
            self.close, self._write = writer.close, writer.write

        def write(self, data):
            self._write(data)
            asyncio.get_running_loop().lost_s = 100.0

    with asyncio.Runner(loop_factory=Loop) as runner:
        assert runner.run(calls_to(Busy(streams_max=1), "x" * 9, timeout_s=None)) == [b"x"] * 9


@pytest.mark.parametrize(
    ("server", "for_ipv6"), [("127.0.0.1", "NOERROR"), ("localhost", "REFUSED"), ("127.0.0.1", "silence")]
)
def test_the_name_server_of_an_endpoint_is_asked(server, for_ipv6):
    """Releases that used grpcio asked it. The system's does not know the name."""

    class NameServer(asyncio.DatagramProtocol):
        def connection_made(self, transport):
            self.transport = transport

        def datagram_received(self, data, sender):
            answer = dns.message.make_response(dns.message.from_wire(data))
            if answer.question[0].rdtype == dns.rdatatype.A:
                answer.answer.append(dns.rrset.from_text("cache.invalid.", 1, "IN", "A", "127.0.0.1"))
            elif for_ipv6 == "silence":
                return
            else:
                answer.set_rcode(dns.rcode.from_text(for_ipv6))
            self.transport.sendto(answer.to_wire(), sender)

    async def count_connections():
        accepted = []
        names, _ = await asyncio.get_running_loop().create_datagram_endpoint(NameServer, ("127.0.0.1", 0))
        node = await asyncio.start_server(lambda _, writer: accepted.append(writer.close()), "127.0.0.1")
        ports = names.get_extra_info("sockname")[1], node.sockets[0].getsockname()[1]
        async with node:
            with pytest.raises(holdfast.HoldfastError):
                await holdfast.connect("dns://{}:{}/cache.invalid:{}".format(server, *ports), timeout_s=1.5)
        names.close()
        return len(accepted)

    assert asyncio.run(count_connections())
