"""Splits and joins HOST:PORT. An IPv6 address has brackets in an address, and none as a host."""

from __future__ import annotations


def split(address: str) -> tuple[str, str]:
    """Returns the host and the port, and checks neither. The host is empty if there is no colon."""
    host, _, port = address.rpartition(":")
    return host.removeprefix("[").removesuffix("]"), port


def join(host: str, port: int | str) -> str:
    """Returns the address of a host and a port."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def host(address: str) -> str:
    """Returns the host of an address."""
    return split(address)[0]


def port(address: str) -> int:
    """Returns the port of a validated address."""
    return int(split(address)[1])


def with_port(address: str, port: int) -> str:
    """Returns the address of another port on the same host."""
    return join(host(address), port)
