"""Addresses in a configuration: HOST:PORT, where HOST is a name, an IPv4 address or an [IPv6] address."""

from __future__ import annotations

import ipaddress
import re

from holdfast._shared import host_port
from holdfast._shared.hosts import peer_address as peer_address  # noqa: PLC0414 - the node imports it here

from holdfast_node.config.errors import ConfigError
from holdfast_node.limits import GRPC_PORT_MAX, PEER_PORT_ABOVE

HTTP_PORT_ABOVE = 100
_NAME = re.compile(r"(?:[A-Za-z0-9_-]{1,63}\.)*[A-Za-z0-9_-]{1,63}\.?")


def split_address(key: str, address: str) -> tuple[str, int]:
    """Splits "HOST:PORT" or "[V6]:PORT" into host and port, or raises ConfigError for `key`."""
    if "@" in address:
        raise ConfigError(key, "contains a user or a password: write only HOST:PORT")
    if "://" in address:
        raise ConfigError(key, f"write HOST:PORT: {address.partition('://')[2].rstrip('/')}, not {address!r}")
    host, port = host_port.split(address)
    if not host or not re.fullmatch("[0-9]{1,5}", port) or not 0 < int(port) < 65536:
        raise ConfigError(key, f"{address!r} is not HOST:PORT with a port of 1..65535")
    if ":" in host and _ip(host) is not None:
        if address != host_port.join(host, port):
            raise ConfigError(
                key, f"{address!r}: write an IPv6 address in brackets, {host_port.join(host, port)}"
            )
    elif not _NAME.fullmatch(host):
        raise ConfigError(key, f"{address!r} is not HOST:PORT: {host!r} is not a host name or IP address")
    return host, int(port)


def check_grpc_address(key: str, address: str) -> None:
    """Checks that the address is HOST:PORT, and that its peer port (port + 10000) is valid."""
    _, port = split_address(key, address)
    if port > GRPC_PORT_MAX:
        raise ConfigError(
            key,
            f"{address!r}: the port must be at most {GRPC_PORT_MAX}, since the other nodes connect to"
            f" port + {PEER_PORT_ABOVE}",
        )


def check_reachable(key: str, address: str) -> None:
    """Checks that other machines could connect to a gRPC address, and raises ConfigError if not."""
    check_grpc_address(key, address)
    if is_wildcard(address):
        raise ConfigError(
            key,
            f"{address} is not an address that others can connect to: give the name or address at which"
            " others reach the node. Only `address` and `http_address` may name all interfaces",
        )


def is_loopback(address: str) -> bool:
    """Returns whether only this machine can reach a validated address."""
    host, _ = split_address("", address)
    return host == "localhost" or ((ip := _ip(host)) is not None and ip.is_loopback)


def is_wildcard(address: str) -> bool:
    """Returns whether a validated address stands for all interfaces."""
    ip = _ip(split_address("", address)[0])
    return ip is not None and ip.is_unspecified


def local_address(address: str) -> str:
    """Returns the address at which a process can connect to its own listen address."""
    return host_port.join("127.0.0.1", host_port.port(address)) if is_wildcard(address) else address


def default_http_address(address: str) -> str:
    """Derives the HTTP address from a gRPC address, or raises ConfigError if that is invalid."""
    host, port = split_address("address", address)
    return host_port.join(host, port + HTTP_PORT_ABOVE)


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None
