"""A node's channels to other nodes. They use grpcio, which a node can afford because it owns its process.

grpcio looks names up itself, and retries a failed lookup only after minutes. So a channel is also replaced
when it fails to reach a host name. While lookups are slow or fail, a channel that has to connect gets the
last IP addresses in place of the name.

grpcio does not tell whether it has sent a failed call. Its state afterwards proves nothing either: the
connection may have come and gone meanwhile (`doc/connectivity-semantics-and-api.md` of the gRPC project). So
a unary call is given to grpcio only once the channel is ready. Until then it is not sent; from then on it
counts as sent, even if the peer refuses its stream.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import secrets
import ssl
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

import grpc
from grpc import ChannelConnectivity, StatusCode
from holdfast._shared import host_port
from holdfast._shared.network.api_token import Metadata
from holdfast._shared.network.credentials import Credentials, Pem
from holdfast._shared.network.direct import MESSAGE_BYTES_MAX
from holdfast._shared.network.lookups import Lookups
from holdfast._shared.network.python_channel import IDLE_S, RECONNECT_S, PythonChannel, Timeouts
from holdfast._shared.network.transport_error import TransportError
from holdfast_raft.platform import operating_system

HEALTH: Final = "/grpc.health.v1.Health/Check"
LOOKUP_S: Final = 1.0
"""The age at which a channel that fails to reach a host name is replaced."""
TRIAL_S: Final = 10.0
_OPTIONS: Final = {
    "grpc.enable_http_proxy": 0,  # proxy variables are meant for the web: a proxy would see the data
    "grpc.dns_min_time_between_resolutions_ms": 500,
    "grpc.max_send_message_length": MESSAGE_BYTES_MAX,
    "grpc.max_receive_message_length": MESSAGE_BYTES_MAX,
    "grpc.keepalive_permit_without_calls": 1,
    "grpc.http2.max_pings_without_data": 0,
    "grpc.initial_reconnect_backoff_ms": 50,  # the default of 1 s is longer than an election
    "grpc.max_reconnect_backoff_ms": round(1000 * RECONNECT_S),
    "grpc.use_local_subchannel_pool": 1,  # or a new channel would get the old connection
    "grpc.client_idle_timeout_ms": round(1000 * IDLE_S),
}
_CLOSED: Final = "the channel is closed"
_IP_ADDRESS: Final = re.compile(r"([0-9.]+|\[.*\]):[0-9]+")


class GrpcioChannel:
    """Implements `channel_pool.Channel` with a grpcio channel."""

    def __init__(
        self, address: str, credentials: Credentials | None, lookups: Lookups, timeouts: Timeouts
    ) -> None:
        self.may_connect = True
        self._host = host_port.host(address)
        self._has_name = not _IP_ADDRESS.fullmatch(address)
        self._lookups = lookups
        self._fallback = lookups.fallback(self._host)  # the IP addresses that it uses in place of the name
        self._created_at = asyncio.get_running_loop().time()
        self._connecting = asyncio.Lock()  # calls that wait for the connection queue here
        self._new_python_channel = partial(PythonChannel, address, credentials, lookups, timeouts)
        # The stubs of grpc.aio require serializers. Without one, bytes are sent as they are.
        self._channel: Any = _open(address, self._fallback, credentials, timeouts)

    def is_stuck(self) -> bool:
        state = self._channel.get_state()
        if state is ChannelConnectivity.READY:
            return False
        if set(self._fallback) != set(self._lookups.fallback(self._host)):
            return True
        is_old = asyncio.get_running_loop().time() - self._created_at > LOOKUP_S
        return self._has_name and is_old and state is ChannelConnectivity.TRANSIENT_FAILURE

    async def diagnose(self) -> str:
        """Returns why the channel cannot connect, or '' if no cause is known.

        grpcio hides its TLS error, so this makes one attempt with the SDK's channel.
        """
        if self._channel.get_state() is not ChannelConnectivity.TRANSIENT_FAILURE:
            return ""
        channel = self._new_python_channel()
        try:
            with contextlib.suppress(TransportError):
                await channel.connect()
            return await channel.diagnose()
        finally:
            await channel.close()

    async def call(self, method: str, request: bytes, timeout_s: float | None, metadata: Metadata) -> bytes:
        clock = asyncio.get_running_loop().time
        began = clock()
        try:
            async with asyncio.timeout(timeout_s), self._connecting:
                await self._connect(metadata)
        except TimeoutError:
            raise TransportError(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded", was_sent=False) from None
        except TransportError as failure:
            status = StatusCode.UNAVAILABLE
            raise TransportError(status, failure.details, cause=failure.cause, was_sent=False) from None
        left_s = None if timeout_s is None else timeout_s - (clock() - began)
        with self.converting_errors():
            return bytes(await self._channel.unary_unary(method)(request, timeout=left_s, metadata=metadata))

    async def _connect(self, metadata: Metadata) -> None:
        """Waits until the channel is ready. Raises TransportError if it has failed to connect."""
        while self.may_connect:
            state = self._channel.get_state(try_to_connect=True)
            if state is ChannelConnectivity.READY:
                return
            if state is ChannelConnectivity.TRANSIENT_FAILURE:
                await self._raise_cause(metadata)
            else:
                await self._channel.wait_for_state_change(state)
        raise TransportError(StatusCode.UNAVAILABLE, _CLOSED)

    async def _raise_cause(self, metadata: Metadata) -> None:
        """Raises the error that made the channel fail.

        grpcio reveals the cause only to a call. This sends a health check, which is harmless if the channel
        has just recovered.
        """
        try:
            with self.converting_errors():
                await self._channel.unary_unary(HEALTH)(b"", metadata=metadata)
        except TransportError:
            if self._channel.get_state() is not ChannelConnectivity.READY:
                raise

    def stream(self, method: str, metadata: Metadata) -> _Stream:
        return _Stream(self, self._channel.stream_stream(method)(metadata=metadata))

    @contextlib.contextmanager
    def converting_errors(self) -> Iterator[None]:
        """Turns each way in which grpcio ends a call into a TransportError."""
        try:
            yield
        except grpc.aio.AioRpcError as failure:
            raise TransportError.from_grpcio(failure) from None
        except asyncio.InvalidStateError:
            raise TransportError(StatusCode.UNAVAILABLE, "the node has ended the call") from None
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if self.may_connect or (task is not None and task.cancelling()):
                raise
            raise TransportError(StatusCode.UNAVAILABLE, _CLOSED) from None

    async def close(self, grace: float | None = None) -> None:
        if grace:
            async with self._connecting:  # lets the calls that wait for the connection begin
                pass
        self.may_connect = False
        await self._channel.close(grace)


class _Stream:
    """Wraps a grpcio streaming call. It always counts as sent, as peer links track their own frames."""

    def __init__(self, channel: GrpcioChannel, call: Any) -> None:
        self._channel = channel
        self._call = call

    async def read(self) -> Any:
        with self._channel.converting_errors():
            return await self._call.read()

    async def write(self, data: bytes) -> None:
        with self._channel.converting_errors():
            await self._call.write(data)

    def cancel(self) -> bool:
        return bool(self._call.cancel())


def options_of(timeouts: Timeouts) -> dict[str, int | str]:
    """Returns grpcio's channel options for the given timeouts."""
    return {
        **_OPTIONS,
        "grpc.keepalive_time_ms": round(1000 * timeouts.silence_s),
        "grpc.keepalive_timeout_ms": round(1000 * timeouts.ping_s),  # the timeout for a TCP ACK
        "grpc.http2.ping_timeout_ms": round(1000 * timeouts.ping_s),  # not documented; by default a minute
        "grpc.min_reconnect_backoff_ms": round(1000 * timeouts.connect_s),  # in fact an attempt's timeout
    }


def _open(
    address: str, fallback: tuple[str, ...], credentials: Credentials | None, timeouts: Timeouts
) -> grpc.aio.Channel:
    target, options = address, options_of(timeouts)
    if fallback:  # a target has addresses of one family, so those of IPv4 are mapped to IPv6
        port = host_port.port(address)
        target = "ipv6:" + ",".join(
            host_port.join(ip if ":" in ip else f"::ffff:{ip}", port) for ip in fallback
        )
    if credentials is not None and credentials.server_name:
        options["grpc.ssl_target_name_override"] = credentials.server_name
    elif fallback:
        options["grpc.default_authority"] = address
    if credentials is None:
        return grpc.aio.insecure_channel(target, list(options.items()))
    pem = credentials.pem
    tls = grpc.ssl_channel_credentials(pem.ca, pem.key, pem.cert)
    return grpc.aio.secure_channel(target, tls, list(options.items()))


def try_grpc(pem: Pem, server: ssl.SSLContext, host: str) -> str:
    """Tries a handshake with these certificates, and returns why grpcio fails, or '' if it works.

    The ports use OpenSSL, but outgoing calls use grpcio, whose BoringSSL rejects some chains that OpenSSL
    accepts. This function blocks, and raises OSError if the trial is inconclusive.
    """
    name = f"holdfast-{secrets.token_hex(8)}"
    credentials = grpc.ssl_channel_credentials(pem.ca, pem.key, pem.cert)
    options = [("grpc.ssl_target_name_override", host), ("grpc.enable_http_proxy", 0)]
    address = operating_system.local_address(name)
    target = f"unix-abstract:{name}" if address.startswith("\0") else f"unix:{address}"
    with (
        operating_system.local_listener(name) as listening,
        grpc.secure_channel(target, credentials, options) as channel,
    ):
        listening.settimeout(TRIAL_S)
        call = channel.unary_unary("/trial", bytes, bytes).future(b"", timeout=TRIAL_S)
        with listening.accept()[0] as accepted, contextlib.suppress(ssl.SSLError, ConnectionError):
            accepted.settimeout(TRIAL_S)
            with server.wrap_socket(accepted, server_side=True) as secured:
                if secured.recv(1):  # grpcio sends only after it has verified the host name
                    return ""
        if call.code() is StatusCode.DEADLINE_EXCEEDED:
            raise TimeoutError("timed out")
        return str(call.details()).rpartition(f"{name}: ")[2]
