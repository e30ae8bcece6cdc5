"""Addresses in a configuration: HOST:PORT, loopback only, with room for the peer port above the gRPC port."""

from __future__ import annotations

import ipaddress
import re

from holdfast_node.config.problems import ConfigError
from holdfast_node.limits import GRPC_PORT_MAX, PEER_PORT_ABOVE


def split_address(key: str, address: str) -> tuple[str, int]:
    """Host and port of "HOST:PORT" or "[V6]:PORT". Raises ConfigError naming `key`."""
    if "://" in address:
        raise ConfigError(key, f"write HOST:PORT: {address.partition('://')[2].rstrip('/')}, not {address!r}")
    host, colon, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not re.fullmatch("[0-9]{1,5}", port) or not 0 < int(port) < 65536:
        raise ConfigError(key, f"{address!r} is not HOST:PORT with a port of 1..65535")
    return host, int(port)


def check_grpc_address(key: str, address: str) -> None:
    """Raises ConfigError unless this is HOST:PORT and leaves room for the peer port (port + 10000)."""
    _, port = split_address(key, address)
    if port > GRPC_PORT_MAX:
        raise ConfigError(
            key,
            f"{address!r}: the port must be at most {GRPC_PORT_MAX}, since the other nodes connect to"
            f" port + {PEER_PORT_ABOVE}",
        )


def check_loopback(key: str, address: str) -> None:
    """Raises ConfigError unless this is HOST:PORT with a loopback host."""
    host, _ = split_address(key, address)
    if not _is_loopback(host):
        raise ConfigError(
            key,
            f"{address!r} can be reached from other machines, and TLS is not available in this version:"
            " use a loopback address (127.0.0.1 or [::1])",
        )


def peer_address(address: str, peer_port: int = 0) -> str:
    """The address for other nodes that belongs to a validated gRPC address. peer_port 0: the default."""
    host, _, port = address.rpartition(":")
    return f"{host}:{peer_port or int(port) + PEER_PORT_ABOVE}"


def _is_loopback(host: str) -> bool:
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
