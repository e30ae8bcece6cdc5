"""What both kinds of channel raise on real sockets, and what that means for a write."""

import asyncio
import contextlib
import socket
import ssl
import struct

import h2.config
import h2.connection
import h2.events
import holdfast
import pytest
from grpc import StatusCode
from h2.errors import ErrorCodes
from holdfast._admin.connection import Connection
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.endpoints import find_credentials
from holdfast._shared.network.python_channel import PythonChannel, Timeouts
from holdfast._shared.network.transport_error import TransportError, error_of
from holdfast._shared.protocol import wire
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast.v1 import placement_pb2, types_pb2
from holdfast_node.node.grpcio_channels import GrpcioChannel

from tests.certificates import Certificates
from tests.sockets import serving

both_channels = pytest.mark.parametrize("kind", [PythonChannel, GrpcioChannel])
PATIENT = Timeouts(connect_s=60, ping_s=60)
HEADERS = [(":status", "200"), ("content-type", "application/grpc")]


class Peer:
    """A server of HTTP/2. It lets `react` handle each request that has arrived in full."""

    def __init__(self, react):
        self.react = react
        self.requests = 0
        self.was_called = asyncio.Event()

    async def __call__(self, reader, writer):
        peer = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        peer.initiate_connection()
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                events = peer.receive_data(data)
                writer.write(peer.data_to_send())
                for event in events:
                    if isinstance(event, h2.events.DataReceived) and b"an administrator" in event.data:
                        status(StatusCode.UNIMPLEMENTED, "it has no sessions")(peer, writer, event.stream_id)
                        writer.write(peer.data_to_send())
                    elif isinstance(event, h2.events.StreamEnded):
                        self.requests += 1
                        self.was_called.set()
                        self.react(peer, writer, event.stream_id)
                        writer.write(peer.data_to_send())


def stay_silent(*_):
    pass


def reset_connection(_peer, writer, _stream):
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()


def reset_stream(peer, _writer, stream):
    peer.reset_stream(stream, ErrorCodes.INTERNAL_ERROR)


def refuse_stream(peer, _writer, stream):
    peer.reset_stream(stream, ErrorCodes.REFUSED_STREAM)


def goaway(last_stream):
    """The frame. After one of its own, `h2` would take no further input."""
    return b"\0\0\x08\7\0\0\0\0\0" + struct.pack(">II", last_stream, 0)


def go_away_before_it(_peer, writer, _stream):
    writer.write(goaway(0))


def go_away_after_it(_peer, writer, stream):
    writer.write(goaway(stream))
    writer.close()


def answer_and_refuse(peer, writer, stream):
    peer.send_headers(stream, HEADERS)
    refuse_stream(peer, writer, stream)


def answer_and_go_away(peer, writer, stream):
    peer.send_headers(stream, HEADERS)
    writer.write(peer.data_to_send() + goaway(0))
    writer.close()


def status(code, message):
    def react(peer, _writer, stream):
        trailers = [("grpc-status", str(code.value[0])), ("grpc-message", message)]
        peer.send_headers(stream, HEADERS + trailers, end_stream=True)

    return react


lose_backend = status(StatusCode.UNAVAILABLE, "failed to connect to all addresses; last error: UNKNOWN")
"""As a proxy on grpcio may answer, also after it has passed the request on."""


@contextlib.asynccontextmanager
async def channels_of(kind, tls=False):
    channels = Channels(find_credentials(tls, "127.0.0.1:1"), factory=kind, timeouts=PATIENT)
    try:
        async with asyncio.timeout(60):
            yield channels
    finally:
        await channels.close()


async def failed_call(channels, address, timeout_s=30):
    with pytest.raises(TransportError) as caught:
        await channels.call(address, "/any/Method", b"write", timeout_s)
    return caught.value


def failure_at(peer, kind, timeout_s=30):
    async def run():
        async with serving(peer) as address, channels_of(kind) as channels:
            return await failed_call(channels, address, timeout_s)

    return asyncio.run(run())


def outcome_of(failure):
    return error_of(failure, "node:1", is_write=True).outcome


@both_channels
def test_a_write_whose_connection_is_refused_was_not_sent(kind):
    """Also the second, which finds the channel in its backoff. Both name the cause."""

    async def run():
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            address = f"127.0.0.1:{closed.getsockname()[1]}"
            async with channels_of(kind) as channels:
                failures = [await failed_call(channels, address) for _ in range(2)]
                assert await channels.diagnose(address) == ""
                return failures

    for failure in asyncio.run(run()):
        assert (failure.status, outcome_of(failure)) == (StatusCode.UNAVAILABLE, Outcome.REFUSED)
        assert "Connection refused" in failure.details


@both_channels
@pytest.mark.parametrize(
    "react",
    [reset_connection, reset_stream, go_away_after_it, answer_and_refuse, answer_and_go_away, lose_backend],
)
def test_a_write_that_the_peer_may_have_applied_is_unknown_and_sent_once(kind, react):
    peer = Peer(react)

    assert outcome_of(failure_at(peer, kind)) is Outcome.UNKNOWN
    assert peer.requests == 1


@both_channels
def test_a_write_is_unknown_if_the_peer_is_gone_for_good_after_receiving_it(kind):
    """The channel cannot connect again, so its state is that of one that has never sent anything."""

    async def run():
        def die(peer, writer, stream):
            server.close()
            reset_connection(peer, writer, stream)

        server = await asyncio.start_server(Peer(die), "127.0.0.1", 0)
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with server, channels_of(kind) as channels:
            return await failed_call(channels, address)

    assert outcome_of(asyncio.run(run())) is Outcome.UNKNOWN


@pytest.mark.parametrize("react", [refuse_stream, go_away_before_it])
@pytest.mark.parametrize(
    ("kind", "outcome"), [(PythonChannel, Outcome.REFUSED), (GrpcioChannel, Outcome.UNKNOWN)]
)
def test_a_stream_that_the_peer_has_not_looked_at_is_refused_if_the_channel_can_tell(kind, outcome, react):
    """grpcio reports these with the same status as a lost connection."""
    assert outcome_of(failure_at(Peer(react), kind)) is outcome


@both_channels
def test_a_write_whose_deadline_passes_before_the_connection_is_never_sent(kind):
    """The kernel of a frozen node accepts. When the node thaws, only the next call reaches it."""
    peer = Peer(status(StatusCode.ABORTED, "seen"))

    async def run():
        thawed = asyncio.Event()

        async def frozen(reader, writer):
            await thawed.wait()
            await peer(reader, writer)

        async with serving(frozen) as address, channels_of(kind) as channels:
            late = await failed_call(channels, address, timeout_s=0.05)
            thawed.set()
            assert (await failed_call(channels, address)).details == "seen"
            return error_of(late, address, is_write=True)

    late = asyncio.run(run())

    assert (late.reason, late.outcome, peer.requests) == (Reason.DEADLINE, Outcome.REFUSED, 1)


@both_channels
def test_a_write_whose_deadline_passes_on_a_connection_is_unknown(kind):
    peer = Peer(status(StatusCode.ABORTED, "connected"))

    async def run():
        async with serving(peer) as address, channels_of(kind) as channels:
            await failed_call(channels, address)
            peer.react = stay_silent
            return error_of(await failed_call(channels, address, timeout_s=0.05), address, is_write=True)

    late = asyncio.run(run())

    assert (late.reason, late.outcome) == (Reason.DEADLINE, Outcome.UNKNOWN)


@both_channels
@pytest.mark.parametrize("is_connected", [False, True])
def test_a_call_whose_channel_is_closed_fails_instead_of_being_cancelled(kind, is_connected):
    """Nobody has cancelled its task, and its caller needs an outcome."""

    async def run():
        peer = Peer(stay_silent)

        async def frozen(reader, writer):
            peer.was_called.set()
            with contextlib.closing(writer), contextlib.suppress(OSError):
                await reader.read()

        async with serving(peer if is_connected else frozen) as address, channels_of(kind) as channels:
            call = asyncio.create_task(failed_call(channels, address))
            await peer.was_called.wait()
            channels.drain(address, grace_s=0)
            return await call

    assert asyncio.run(run()).was_sent is is_connected


@both_channels
def test_a_call_that_waits_for_its_connection_survives_the_replacement_of_its_channel(kind):
    """As when the certificate files change."""

    async def run():
        accepted, thawed = asyncio.Event(), asyncio.Event()

        async def frozen(reader, writer):
            accepted.set()
            await thawed.wait()
            await Peer(status(StatusCode.ABORTED, "seen"))(reader, writer)

        async with serving(frozen) as address, channels_of(kind) as channels:
            call = asyncio.create_task(failed_call(channels, address))
            await accepted.wait()
            asyncio.get_running_loop().call_soon(thawed.set)
            await channels.channel(address).close(30)
            return await call

    assert asyncio.run(run()).details == "seen"


@both_channels
def test_a_broken_stream_raises_the_same_type(kind):
    async def close(_, writer):
        writer.close()

    async def run():
        async with serving(close) as address, channels_of(kind) as channels:
            stream = channels.open_stream(address)
            with pytest.raises(TransportError):
                await stream.write(b"hello")
            with pytest.raises(TransportError):
                await stream.read()

    asyncio.run(run())


def server_context(certificates, *, alpn="h2"):
    files = certificates.node()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files["cert_file"], files["key_file"])
    context.load_verify_locations(files["ca_file"])
    context.verify_mode = ssl.CERT_REQUIRED
    context.set_alpn_protocols([alpn])
    return context


TLS_MISTAKES = {
    "requires TLS": lambda ours, other: False,
    "requires a client certificate": lambda ours, other: holdfast.Tls(ours.client().ca),
    "not in our CA file": lambda ours, other: other.client(),
    "not valid for 'b'": lambda ours, other: ours.client()._replace(server_name="b"),
    "rejects our certificate": lambda ours, other: other.client()._replace(ca=ours.authority.bundle),
}


@pytest.mark.slow
@both_channels
@pytest.mark.parametrize("cause", TLS_MISTAKES)
def test_a_write_that_tls_prevents_was_not_sent_and_is_explained(kind, cause, tmp_path):
    """This server sends no alert when it rejects a client."""
    ours, other = Certificates(tmp_path / "ours"), Certificates(tmp_path / "other")
    context, tls = server_context(ours), TLS_MISTAKES[cause](ours, other)

    async def run():
        async with serving(Peer(stay_silent), context) as address, channels_of(kind, tls) as channels:
            assert outcome_of(await failed_call(channels, address)) is Outcome.REFUSED
            assert cause in await channels.diagnose(address)

    asyncio.run(run())


def test_the_python_channel_explains_a_tls_error_without_another_handshake(tmp_path):
    connections = []

    async def plaintext(reader, writer):
        connections.append(await reader.read(1 << 16))
        writer.write(b"this port does not use TLS\n")
        writer.close()

    async def run():
        tls = Certificates(tmp_path).client()
        async with serving(plaintext) as address, channels_of(PythonChannel, tls) as channels:
            assert isinstance((await failed_call(channels, address)).cause, ssl.SSLError)
            assert "does not use TLS" in await channels.diagnose(address)

    asyncio.run(run())
    assert len(connections) == 1


@pytest.mark.parametrize(("alpn", "advice"), [("h2", ""), ("http/1.1", "it does not serve gRPC")])
def test_one_close_after_the_handshake_is_not_blamed_on_the_certificate(alpn, advice, tmp_path):
    """A node that is stopping or overloaded closes like this."""
    certificates, peer, closed = Certificates(tmp_path), Peer(stay_silent), []
    context, tls = server_context(certificates, alpn=alpn), certificates.client()

    async def close_once(reader, writer):
        if closed:
            await peer(reader, writer)
        closed.append(writer.close())

    async def run():
        async with serving(close_once, context) as address, channels_of(PythonChannel, tls) as channels:
            await failed_call(channels, address)
            return await channels.diagnose(address)

    assert asyncio.run(run()).partition(":")[0] == advice


@both_channels
def test_a_method_that_the_peer_lacks_has_a_type(kind):
    """Programs of earlier releases catch InvalidError and read the field."""
    failure = failure_at(Peer(status(StatusCode.UNIMPLEMENTED, "no")), kind)

    found = error_of(failure, "node:1", is_write=True)

    assert isinstance(found, holdfast.MethodNotSupportedError)
    assert isinstance(found, holdfast.InvalidError)
    assert (found.field, found.outcome) == ("method", Outcome.REFUSED)


def test_the_type_of_an_unsupported_method_needs_nothing_new_on_the_wire():
    sent = types_pb2.Error(reason=Reason.INVALID, outcome=types_pb2.OUTCOME_REFUSED, field="method")

    assert isinstance(wire.failure(sent), holdfast.MethodNotSupportedError)


@pytest.mark.parametrize(("react", "is_repeated"), [(lose_backend, False), (refuse_stream, True)])
def test_an_admin_change_goes_to_the_next_endpoint_only_if_it_was_not_sent(react, is_repeated):
    """The words of a peer's status prove nothing."""
    second = Peer(reset_stream)

    async def run():
        async with (
            serving(Peer(react)) as one,
            serving(second) as other,
            Connection([one, other], 30) as admin,
        ):
            with pytest.raises(holdfast.UnknownOutcomeError):
                await admin.create_namespace(placement_pb2.CreateNamespaceRequest())

    asyncio.run(run())
    assert second.requests == is_repeated
