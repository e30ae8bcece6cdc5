"""Sends commands to a node that runs as `holdfast_chaos.node`; `node/control_server.py` lists them."""

from __future__ import annotations

import asyncio
import json
import socket
from pathlib import Path
from typing import Any

from holdfast_chaos.cluster.host_network import unix_socket

TIMEOUT_S = 3.0


class NoControlError(Exception):
    """The node does not accept commands, or not this one."""


def name_of(port: int) -> str:
    """Returns the name of the abstract control socket of the node that serves on this port."""
    return f"\0holdfast-chaos/{port}"


async def command(port: int, do: str, namespace: Path | None = None, **arguments: Any) -> dict[str, Any]:
    """Sends a command to the node and returns its response.

    `namespace` is the network namespace of the node's host. Raises NoControlError if the node cannot be
    reached or refuses the command.
    """
    try:
        line = await asyncio.to_thread(
            _round_trip, namespace, port, json.dumps({"do": do, **arguments}).encode() + b"\n"
        )
    except OSError as error:
        raise NoControlError(f"{do}: {error!r}") from None
    if not line:
        raise NoControlError(f"{do}: the node ended before it answered")
    answer: dict[str, Any] = json.loads(line)
    if "error" in answer:
        raise NoControlError(f"{do}: {answer['error']}")
    return answer


def _round_trip(namespace: Path | None, port: int, line: bytes) -> bytes:
    """Sends one line and returns the response.

    It blocks, because uvloop does not support abstract sockets.
    """
    with unix_socket(namespace) if namespace else socket.socket(socket.AF_UNIX) as caller:
        caller.settimeout(TIMEOUT_S)
        caller.connect(name_of(port))
        caller.sendall(line)
        with caller.makefile("rb") as answer:
            return answer.readline()
