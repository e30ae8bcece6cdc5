"""A node's channels to other nodes. They are grpcio's, which a node can afford: it owns its process.

grpcio looks names up itself, and repeats a failed lookup only after minutes. So a channel is also replaced
when it fails to reach a host name. While lookups are slow or fail, a channel that has to connect gets the
last IP addresses in place of the name.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import secrets
import socket
import ssl
from typing import Any, Final

import grpc
from holdfast._shared.network.credentials import Credentials, Pem
from holdfast._shared.network.direct import MESSAGE_BYTES_MAX
from holdfast._shared.network.lookups import Lookups
from holdfast._shared.network.python_channel import IDLE_S, RECONNECT_S, Patience

LOOKUP_S: Final = 1.0
"""A channel that fails to reach a host name is replaced at this age."""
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
_IP_ADDRESS: Final = re.compile(r"([0-9.]+|\[.*\]):[0-9]+")


class GrpcioChannel:
    """A channel of grpcio with the methods of `channel_pool.Channel`."""

    def __init__(
        self, address: str, credentials: Credentials | None, lookups: Lookups, patience: Patience
    ) -> None:
        self.may_connect = True
        self._host = address.rpartition(":")[0]
        self._has_name = not _IP_ADDRESS.fullmatch(address)
        self._lookups = lookups
        self._fallback = lookups.fallback(self._host)  # the IP addresses that it uses in place of the name
        self._created_at = asyncio.get_running_loop().time()
        # The stubs of grpc.aio require serializers. Without one, bytes are sent as they are.
        self._channel: Any = _open(address, self._fallback, credentials, patience)

    def get_state(self) -> grpc.ChannelConnectivity:
        state: grpc.ChannelConnectivity = self._channel.get_state()
        return state

    def is_stuck(self) -> bool:
        state = self.get_state()
        if state is grpc.ChannelConnectivity.READY:
            return False
        if set(self._fallback) != set(self._lookups.fallback(self._host)):
            return True
        is_old = asyncio.get_running_loop().time() - self._created_at > LOOKUP_S
        return self._has_name and is_old and state is grpc.ChannelConnectivity.TRANSIENT_FAILURE

    def unary_unary(self, method: str) -> Any:
        return self._channel.unary_unary(method)

    def stream_stream(self, method: str) -> Any:
        return self._channel.stream_stream(method)

    def unary_stream(self, method: str) -> Any:
        return self._channel.unary_stream(method)

    async def close(self, grace: float | None = None) -> None:
        await self._channel.close(grace)


def options_of(patience: Patience) -> dict[str, int | str]:
    """The options of a channel that waits so long for its peer."""
    return {
        **_OPTIONS,
        "grpc.keepalive_time_ms": round(1000 * patience.silence_s),
        "grpc.keepalive_timeout_ms": round(1000 * patience.ping_s),  # in fact the wait for the peer's kernel
        "grpc.http2.ping_timeout_ms": round(1000 * patience.ping_s),  # not documented; by default a minute
        "grpc.min_reconnect_backoff_ms": round(1000 * patience.connect_s),  # in fact an attempt's timeout
    }


def _open(
    address: str, fallback: tuple[str, ...], credentials: Credentials | None, patience: Patience
) -> grpc.aio.Channel:
    target, options = address, options_of(patience)
    if fallback:  # a target has addresses of one family, so those of IPv4 are mapped to IPv6
        port = address.rpartition(":")[2]
        target = "ipv6:" + ",".join(f"[{ip if ':' in ip else '::ffff:' + ip}]:{port}" for ip in fallback)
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
    """Why grpcio cannot connect with these files; empty if it can. Blocks. Raises OSError if unsure.

    The ports use OpenSSL, but calls use grpcio, whose BoringSSL rejects some chains that OpenSSL accepts.
    """
    name = f"holdfast-{secrets.token_hex(8)}"
    credentials = grpc.ssl_channel_credentials(pem.ca, pem.key, pem.cert)
    options = [("grpc.ssl_target_name_override", host), ("grpc.enable_http_proxy", 0)]
    with (
        socket.socket(socket.AF_UNIX) as listening,
        grpc.secure_channel(f"unix-abstract:{name}", credentials, options) as channel,
    ):
        listening.bind(f"\0{name}")
        listening.listen()
        listening.settimeout(TRIAL_S)
        call = channel.unary_unary("/trial", bytes, bytes).future(b"", timeout=TRIAL_S)
        with listening.accept()[0] as accepted, contextlib.suppress(ssl.SSLError, ConnectionError):
            accepted.settimeout(TRIAL_S)
            with server.wrap_socket(accepted, server_side=True) as secured:
                if secured.recv(1):  # it checks the host after the handshake, and only then sends
                    return ""
        if call.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
            raise TimeoutError("timed out")
        return str(call.details()).rpartition(f"{name}: ")[2]
