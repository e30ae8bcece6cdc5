"""The ports, directories and configuration files of the nodes.

Each node has three ports: one of its proxy, which everyone else uses, one for gRPC, and one for HTTP. Peers
connect `PEERS_ABOVE` the gRPC port, and the direct path is `DIRECT_ABOVE` it. So these ports are also
reserved, for the node and for its proxy.
"""

from __future__ import annotations

import itertools
import os
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

CLUSTER_ID: Final = "chaos"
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


def free_ports(count: int) -> list[int]:
    """Free ports of 127.0.0.1 whose other two ports are free too. Each call returns other ones."""
    found: list[int] = []
    while len(found) < count:
        candidate = FIRST_PORT + next(_candidates) % PORTS
        with socket.socket() as probe, socket.socket() as above, socket.socket() as direct:
            try:
                direct.bind(("127.0.0.1", candidate + DIRECT_ABOVE))
                probe.bind(("127.0.0.1", candidate))
                above.bind(("127.0.0.1", candidate + PEERS_ABOVE))
                found.append(candidate)
            except OSError:
                pass
    return found


def node_specs(home: Path, count: int) -> tuple[NodeSpec, ...]:
    """The ports and folders of `count` nodes below `home`."""
    ports = iter(free_ports(3 * count))
    return tuple(
        NodeSpec(n, home / f"node-{n}", next(ports), next(ports), next(ports)) for n in range(1, count + 1)
    )


def initial_config(spec: NodeSpec, everyone: Sequence[NodeSpec], splits: Sequence[str], settings: str) -> str:
    """The configuration of an initial node."""
    cuts = ", ".join(f'"{cut}"' for cut in splits)
    table = "".join(
        f'[[nodes]]\nid = {n.number}\naddress = "{n.public_address}"\nhttp = "{n.public_http_address}"\n\n'
        for n in everyone
    )
    return (
        f'cluster_id = "{CLUSTER_ID}"\nnode = {spec.number}\n{_own(spec)}{settings}\n{table}'
        f'[[namespaces]]\nname = "default"\nsplits = [{cuts}]\n'
    )


def join_config(spec: NodeSpec, by: NodeSpec, settings: str) -> str:
    """The configuration of a node that joins through another one."""
    return f'join = "{by.public_address}"\nadvertise = "{spec.public_address}"\n{_own(spec)}{settings}\n'


def _own(spec: NodeSpec) -> str:
    address, http = (_joined(spec.listen_host, port) for port in (spec.port, spec.http))
    return f'data_dir = "{spec.data}"\naddress = "{address}"\nhttp_address = "{http}"\n'


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
