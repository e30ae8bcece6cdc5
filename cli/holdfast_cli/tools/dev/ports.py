"""Finds free ports for a throwaway dev cluster, which may run beside other such clusters."""

from __future__ import annotations

import random
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from holdfast_cli.commands import CommandError
from holdfast_cli.tools.dev import layout as dev_layout

BASE_PORTS: Final = tuple(17_000 + 600 * block + 10 * place for block in range(8) for place in range(10))
"""Base ports whose clusters do not overlap.

All their ports are below 32768, where the ephemeral ports begin.
"""


@contextmanager
def free_base_port(shape: dev_layout.Shape) -> Iterator[int]:
    """Reserves a base port at which a cluster of this shape finds its ports free. Raises CommandError.

    A node's ports are unbound until it starts, and while it is down. So the reservation is the UDP port with
    the same number: only one process gets it, and it ends with that process.
    """
    for port in random.sample(BASE_PORTS, len(BASE_PORTS)):
        with socket.socket(type=socket.SOCK_DGRAM) as reservation:
            try:
                reservation.bind((dev_layout.HOST, port))
            except OSError:
                continue
            if not dev_layout.ports_in_use(shape._replace(base_port=port)):
                yield port
                return
    raise CommandError(
        f"no ports are free from {BASE_PORTS[0]} to {BASE_PORTS[-1]}: end other runs, or give --base-port"
    )
