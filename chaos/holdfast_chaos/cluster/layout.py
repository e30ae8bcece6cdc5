"""The ports, directories and configuration files of the nodes.

Each node has three ports: one of its proxy, which everyone else uses, one for gRPC, and one for HTTP. Peers
connect `PEERS_ABOVE` the gRPC port, so that port is also reserved, for the node and for its proxy.

Within a range that the user has chosen (`ports_within`), the peer port is named instead. A node that joins
can advertise no other peer port than the one that it listens on. So there, a node and its proxy have the same
ports, and the node listens on `BEHIND_HOST`.
"""

from __future__ import annotations

import itertools
import os
import socket
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

CLUSTER_ID: Final = "chaos"
FIRST_GROUP: Final = 2
"""The group id of the first shard.

It is not defined in cluster.py, because programs that use an earlier release's SDK cannot import that module.
"""
WAL: Final = "wal"
"""The folder with the WAL, in a node's storage."""
FROZEN: Final = "frozen"
"""The subfolder of a cluster that holds the WAL copies taken while all nodes were frozen."""
FIRST_PORT: Final = 12_000
"""The lowest port that the harness uses, well below the ephemeral ports (32768 and up)."""
PORTS: Final = 5_000
PEERS_ABOVE: Final = 10_000
"""The offset from a node's gRPC port to its peer port, which also stays below 32768."""
RESERVATIONS_MAX: Final = 100
"""The number of port reservations that a process keeps.

Older ones are released, so that a long run does not use up all ports.
"""

BEHIND_HOST: Final = "127.0.0.2"
PORTS_OF_A_NODE: Final = 3

assert PORTS <= PEERS_ABOVE, "peer ports never collide with the others"
assert FIRST_PORT + PORTS + PEERS_ABOVE <= 32_768


class PortsError(Exception):
    """A range has too few free ports."""


class NodeSpec(NamedTuple):
    """The addresses and directories of one node.

    The harness identifies the node by `number`, because its id changes when its disk is wiped. The harness
    connects to `host`, while nodes and clients connect to `public_host`. `peer` is the peer port of both the
    node and its proxy, or 0 if each has the default.
    """

    number: int
    folder: Path
    proxy: int
    port: int
    http: int
    host: str = "127.0.0.1"
    public_host: str = "127.0.0.1"
    listen_host: str = "127.0.0.1"
    peer: int = 0

    @property
    def peers_above(self) -> int:
        """The offset from the gRPC port to the peer port."""
        return self.peer - self.port if self.peer else PEERS_ABOVE

    @property
    def public_address(self) -> str:
        """The address that peers and clients use, which is the proxy's if the node has one."""
        return _joined(self.public_host, self.proxy)

    @property
    def public_http_address(self) -> str:
        """The node's HTTP address as it appears in the cluster's configuration."""
        return self.http_address if self.host == BEHIND_HOST else _joined(self.public_host, self.http)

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
        return self.folder / "data"

    @property
    def disk(self) -> Path:
        """The folder that holds the WAL and the snapshots when the harness controls the node's disk."""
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
        return self.folder / "config.toml"

    @property
    def log(self) -> Path:
        """The file that receives the output of the node's process."""
        return self.folder / "log"


# Processes that run at the same time start at different ports.
_candidates = itertools.count(os.getpid() * 40)
_reservations: deque[int] = deque()
_chosen: list[int] | None = None
"""The unused ports of the range that is in force, or None if there is no such range."""


def reserve(port: int) -> bool:
    """Reserves a port of 127.0.0.1 with its peer port, or returns False if either is taken.

    A port is unbound until its node starts, and again while the node is down. The reservation keeps parallel
    runs from taking it then. It is an abstract socket, which ends with the process and leaves no file.
    """
    with socket.socket(socket.AF_UNIX) as reservation:
        try:
            reservation.bind(_reservation_name(port))
            for above in (PEERS_ABOVE, 0):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port + above))
        except OSError:
            return False
        _reservations.append(reservation.detach())
    if len(_reservations) > RESERVATIONS_MAX:
        os.close(_reservations.popleft())
    return True


def _reservation_name(port: int) -> str:
    return f"\0holdfast-port-{port}"


@contextmanager
def ports_within(ports: range, count: int) -> Iterator[None]:
    """Reserves `count` ports of a range, from which `free_ports` takes until the block ends.

    Raises PortsError if the range is too small, or if too many of its ports are taken.
    """
    global _chosen  # noqa: PLW0603 - the range holds for everything that the process starts
    shown = f"{ports[0]}-{ports[-1]}"
    if len(ports) < count:
        raise PortsError(f"{shown} has {len(ports)} of the {count} ports that the run needs: widen the range")
    with ExitStack() as reservations:
        reserved = (port for port in ports if _reserve_single(port, reservations))
        free = list(itertools.islice(reserved, count))
        if len(free) < count:
            taken = next(port for port in ports if port not in free)
            raise PortsError(
                f"the run needs {count} ports, but only {len(free)} of {shown} are free ({taken} is taken,"
                " for example): widen the range, or choose another"
            )
        _chosen = free
        try:
            yield
        finally:
            _chosen = None


def _reserve_single(port: int, reservations: ExitStack) -> bool:
    with suppress(OSError), ExitStack() as attempt:
        attempt.enter_context(socket.socket(socket.AF_UNIX)).bind(_reservation_name(port))
        for host in ("127.0.0.1", BEHIND_HOST):
            with socket.socket() as probe:
                # As for a server, the closed connections of an earlier run are no obstacle.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind((host, port))
        reservations.push(attempt.pop_all())
        return True
    return False


def free_base_port(offsets: Iterable[int]) -> int:
    """Finds a base port with free ports at all `offsets`, reserves those, and returns the base."""
    wanted = sorted(offsets)
    for _ in range(PORTS):
        base = FIRST_PORT + next(_candidates) % PORTS
        if base + wanted[-1] < FIRST_PORT + PORTS and all(reserve(base + offset) for offset in wanted):
            return base
    raise OSError(f"no ports are free from {FIRST_PORT} to {FIRST_PORT + PORTS - 1}: end some other runs")


def free_ports(count: int) -> list[int]:
    """Reserves `count` free ports. Each call returns different ones."""
    if _chosen is None:
        return [free_base_port([0]) for _ in range(count)]
    assert count <= len(_chosen), "the run has reserved too few ports"
    return [_chosen.pop(0) for _ in range(count)]


def node_specs(home: Path, count: int) -> tuple[NodeSpec, ...]:
    """Allocates ports, and folders under `home`, for `count` nodes."""
    return tuple(_node_spec(number, home / f"node-{number}") for number in range(1, count + 1))


def _node_spec(number: int, folder: Path) -> NodeSpec:
    if _chosen is None:
        proxy, port, http = free_ports(PORTS_OF_A_NODE)
        return NodeSpec(number, folder, proxy, port, http)
    port, peer, http = free_ports(PORTS_OF_A_NODE)
    return NodeSpec(number, folder, port, port, http, host=BEHIND_HOST, listen_host=BEHIND_HOST, peer=peer)


def initial_config(spec: NodeSpec, everyone: Sequence[NodeSpec], splits: Sequence[str], settings: str) -> str:
    """Returns the TOML configuration for one of the cluster's initial nodes."""
    addresses = {n.number: (n.public_address, n.public_http_address) for n in everyone}
    tables = initial_tables(addresses, splits, {n.number: n.peer for n in everyone if n.peer})
    return f'cluster_id = "{CLUSTER_ID}"\nnode = {spec.number}\n{_own(spec)}{settings}\n{tables}'


def initial_tables(
    addresses: Mapping[int, tuple[str, str]], splits: Sequence[str], peers: Mapping[int, int] | None = None
) -> str:
    """Returns the TOML tables that all initial nodes share.

    `addresses` maps each node to its gRPC and HTTP addresses, and `peers` to a peer port other than the
    default.
    """
    nodes = ""
    for number, (address, http) in addresses.items():
        peer = f"peer_port = {peers[number]}\n" if peers else ""
        nodes += f'[[nodes]]\nid = {number}\naddress = "{address}"\nhttp = "{http}"\n{peer}\n'
    cuts = ", ".join(f'"{cut}"' for cut in splits)
    return f'{nodes}[[namespaces]]\nname = "default"\nsplits = [{cuts}]\n'


def join_config(spec: NodeSpec, by: NodeSpec, settings: str) -> str:
    """Returns the TOML configuration for a node that joins through the node `by`."""
    return f'join = "{by.public_address}"\nadvertise = "{spec.public_address}"\n{_own(spec)}{settings}\n'


def _own(spec: NodeSpec) -> str:
    address, http = (_joined(spec.listen_host, port) for port in (spec.port, spec.http))
    peer = f"peer_port = {spec.peer}\n" if spec.peer else ""
    return f'data_dir = "{spec.data}"\naddress = "{address}"\nhttp_address = "{http}"\n{peer}'


def _joined(host: str, port: int) -> str:
    """The SDK's `host_port` is not used, because this module is also imported beside earlier SDKs."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
