"""A node's channels to other nodes. They are grpcio's, which a node can afford: it owns its process.

grpcio looks names up itself, and repeats a failed lookup only after minutes. So a channel is also replaced
when it fails to reach a host name. While lookups are slow or fail, a channel that has to connect gets the
last IP addresses in place of the name.
"""

from __future__ import annotations

import re
import time
from typing import Any, Final

import grpc
from holdfast._shared.network.channel_pool import OpenChannel
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.direct import MESSAGE_BYTES_MAX
from holdfast._shared.network.python_channel import IDLE_S, RECONNECT_S

LOOKUP_S: Final = 1.0
"""A channel that fails to reach a host name is replaced at this age."""
OPTIONS: Final = (
    ("grpc.enable_http_proxy", 0),  # proxy variables are meant for the web: a proxy would see the data
    ("grpc.dns_min_time_between_resolutions_ms", 500),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),  # in fact the wait for the peer's kernel
    ("grpc.http2.ping_timeout_ms", 5_000),  # not documented; the default is a minute
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 50),  # the default of 1 s is longer than an election
    ("grpc.min_reconnect_backoff_ms", 1_000),  # in fact the timeout of a connection attempt
    ("grpc.max_reconnect_backoff_ms", round(1000 * RECONNECT_S)),
    ("grpc.use_local_subchannel_pool", 1),  # or a new channel would get the old connection
    ("grpc.client_idle_timeout_ms", round(1000 * IDLE_S)),
)
_IP_ADDRESS: Final = re.compile(r"([0-9.]+|\[.*\]):[0-9]+")


class GrpcioChannels(Channels):
    """See the module docstring."""

    def _create(self, address: str, credentials: Credentials | None, server_name: str | None) -> OpenChannel:
        host, _, port = address.rpartition(":")
        target, fallback = address, self.lookups.fallback(host)
        options: tuple[tuple[str, Any], ...] = OPTIONS
        if fallback:  # a target has addresses of one family, so those of IPv4 are mapped to IPv6
            target = "ipv6:" + ",".join(f"[{ip if ':' in ip else '::ffff:' + ip}]:{port}" for ip in fallback)
            options = (*OPTIONS, ("grpc.default_authority", address))
        if credentials is None:
            return OpenChannel(grpc.aio.insecure_channel(target, options), None, time.monotonic(), fallback)
        ca, cert, key, _ = credentials.pem
        if name := server_name or credentials.server_name:
            options = (*OPTIONS, ("grpc.ssl_target_name_override", name))
        channel = grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(ca, key, cert), options)
        return OpenChannel(channel, credentials, time.monotonic(), fallback)

    def _is_stuck(self, address: str, known: OpenChannel) -> bool:
        state = known.channel.get_state()
        if state is grpc.ChannelConnectivity.READY:
            return False
        return set(known.fallback) != set(self.lookups.fallback(address.rpartition(":")[0])) or (
            not _IP_ADDRESS.fullmatch(address)
            and time.monotonic() - known.since > LOOKUP_S
            and state is grpc.ChannelConnectivity.TRANSIENT_FAILURE
        )
