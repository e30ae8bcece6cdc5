"""The ports, directories and configuration files of the nodes.

Each node has three ports: one of its proxy, which everyone else uses, one for gRPC, and one for HTTP. Peers
connect `PEERS_ABOVE` the gRPC port. Nodes of release 0.2.0 serve the direct path `DIRECT_ABOVE` it. So
these ports are also reserved, for the node and for its proxy.
"""

from __future__ import annotations

import itertools
import os
import socket
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

CLUSTER_ID: Final = "chaos"
FIRST_GROUP: Final = 2
"""That of the first shard. Not in cluster.py, which programs with the SDK of a release cannot import."""
WAL: Final = "wal"
"""The folder with the WAL, in a node's storage."""
FROZEN: Final = "frozen"
"""In a cluster's folder: copies of all WALs, from moments at which all nodes were stopped."""
FIRST_PORT: Final = 12_000
"""Below the range from which kernels choose client ports (from 32 768)."""
PORTS: Final = 5_000
DIRECT_ABOVE: Final = 5_000
PEERS_ABOVE: Final = 10_000
"""The distance between a node's gRPC port and its port for peers, also below the kernels' range."""
RESERVATIONS_MAX: Final = 100
"""A process keeps its newest reservations, so that a long run does not use up all ports."""

assert PORTS <= DIRECT_ABOVE <= PEERS_ABOVE - PORTS, "the three kinds of ports never collide"
assert FIRST_PORT + PORTS + PEERS_ABOVE <= 32_768


class NodeSpec(NamedTuple):
    """Where one node lives. number: used by the harness; the node's id can change (after a wiped disk).

    The harness reaches it at `host`, nodes and clients at `public_host`.
    """

    number: int
    folder: Path
    proxy: int
    port: int
    http: int
    host: str = "127.0.0.1"
    public_host: str = "127.0.0.1"
    listen_host: str = "127.0.0.1"

    @property
    def public_address(self) -> str:
        """The address that peers and clients use: that of the proxy, if there is one."""
        return _joined(self.public_host, self.proxy)

    @property
    def public_http_address(self) -> str:
        """The HTTP address in the list of nodes."""
        return _joined(self.public_host, self.http)

    @property
    def address(self) -> str:
        """The address at which the node listens."""
        return _joined(self.host, self.port)

    @property
    def http_address(self) -> str:
        """The address of health checks and metrics."""
        return _joined(self.host, self.http)

    @property
    def data(self) -> Path:
        """The data directory."""
        return self.folder / "data"

    @property
    def disk(self) -> Path:
        """The storage of a disk that the harness controls, for the WAL and the snapshots."""
        return self.folder / "disk"

    @property
    def stored(self) -> Path:
        """The folder that holds the WAL, on either kind of disk."""
        return self.disk if (self.disk / WAL).is_dir() else self.data

    @property
    def control(self) -> Path:
        """The socket for commands to the disk."""
        return self.folder / "control"

    @property
    def config(self) -> Path:
        """The configuration file."""
        return self.folder / "config.toml"

    @property
    def log(self) -> Path:
        """The output of the process."""
        return self.folder / "log"


# Processes that run at the same time start at different ports.
_candidates = itertools.count(os.getpid() * 40)
_reservations: deque[int] = deque()


def reserve(port: int) -> bool:
    """Reserves a port of 127.0.0.1 with its other two ports. False: one is in use, or is reserved already.

    A port is unbound until its node starts, and again while the node is down. The reservation keeps parallel
    runs from taking it then. It is an abstract socket, which ends with the process and leaves no file.
    """
    with socket.socket(socket.AF_UNIX) as reservation:
        try:
            reservation.bind(f"\0holdfast-port-{port}")
            for above in (PEERS_ABOVE, DIRECT_ABOVE, 0):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port + above))
        except OSError:
            return False
        _reservations.append(reservation.detach())
    if len(_reservations) > RESERVATIONS_MAX:
        os.close(_reservations.popleft())
    return True


def free_base_port(offsets: Iterable[int]) -> int:
    """Reserves the ports at these distances above some port, and returns that port."""
    wanted = sorted(offsets)
    for _ in range(PORTS):
        base = FIRST_PORT + next(_candidates) % PORTS
        if base + wanted[-1] < FIRST_PORT + PORTS and all(reserve(base + offset) for offset in wanted):
            return base
    raise OSError(f"no ports are free from {FIRST_PORT} to {FIRST_PORT + PORTS - 1}: end some other runs")


def free_ports(count: int) -> list[int]:
    """Reserves any free ports. Each call returns other ones."""
    return [free_base_port([0]) for _ in range(count)]


def node_specs(home: Path, count: int) -> tuple[NodeSpec, ...]:
    """The ports and folders of `count` nodes below `home`."""
    ports = iter(free_ports(3 * count))
    return tuple(
        NodeSpec(n, home / f"node-{n}", next(ports), next(ports), next(ports)) for n in range(1, count + 1)
    )


def initial_config(spec: NodeSpec, everyone: Sequence[NodeSpec], splits: Sequence[str], settings: str) -> str:
    """The configuration of an initial node."""
    addresses = {n.number: (n.public_address, n.public_http_address) for n in everyone}
    tables = initial_tables(addresses, splits)
    return f'cluster_id = "{CLUSTER_ID}"\nnode = {spec.number}\n{_own(spec)}{settings}\n{tables}'


def initial_tables(addresses: Mapping[int, tuple[str, str]], splits: Sequence[str]) -> str:
    """The part of the configuration that all initial nodes share. addresses: gRPC and HTTP, by node."""
    nodes = "".join(
        f'[[nodes]]\nid = {number}\naddress = "{address}"\nhttp = "{http}"\n\n'
        for number, (address, http) in addresses.items()
    )
    cuts = ", ".join(f'"{cut}"' for cut in splits)
    return f'{nodes}[[namespaces]]\nname = "default"\nsplits = [{cuts}]\n'


def join_config(spec: NodeSpec, by: NodeSpec, settings: str) -> str:
    """The configuration of a node that joins through another one."""
    return f'join = "{by.public_address}"\nadvertise = "{spec.public_address}"\n{_own(spec)}{settings}\n'


def _own(spec: NodeSpec) -> str:
    address, http = (_joined(spec.listen_host, port) for port in (spec.port, spec.http))
    return f'data_dir = "{spec.data}"\naddress = "{address}"\nhttp_address = "{http}"\n'


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
