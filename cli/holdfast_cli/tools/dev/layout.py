"""The data directory of `holdfast dev`: the cluster's shape, and a directory for each node.

    cluster.json            the shape: cluster id, nodes, splits, base port; whether the nodes were created
    LOCK                    locked (flock) while the supervisor runs; contains its pid
    node-1/config.toml      written from the shape at every start
    node-1/data/            the node's data directory
    node-1/log              the node's output
    worker.*                see worker.py

Invariant: the shape is fixed at the first start, except for the base port. A later start that asks for
another shape is refused.

supervisor.py starts the processes.
"""

from __future__ import annotations

import json
import os
import secrets
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from holdfast._shared import atomic_files, host_port

from holdfast_cli.commands import CommandError
from holdfast_cli.output import bytes_text, count_text

HOST = "127.0.0.1"
ALL_INTERFACES = "0.0.0.0"  # noqa: S104 - only with --all-interfaces
HTTP_OFFSET = 100
DEVICE_OFFSET = 300
PEER_OFFSET = 10_000  # as in holdfast_node.config
BROKER_OFFSET = 483
"""The broker's offset from the base port.

The default gives 7883, which avoids any broker that the machine has at 1883.
"""
NODES_MAX = 9
SHARDS_MAX = 256
# `even_splits` spreads keys that start with these characters evenly.
ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyz"

SHAPE_FILE = "cluster.json"
LOCK_FILE = "LOCK"
REMOVED_FILE = "data/removed"  # as in holdfast_node.node.data_directory


class Shape(NamedTuple):
    """The topology of a dev cluster: its nodes, shards and ports.

    `made` is True once the nodes have their data directories.
    """

    cluster_id: str
    nodes: int
    splits: tuple[bytes, ...]
    base_port: int
    made: bool
    secure: bool = False  # with TLS and access control
    removed: frozenset[int] = frozenset()  # nodes that have left the cluster: see REMOVED_FILE
    listen: str = HOST  # the host that the gRPC ports bind to, for this start only
    later_base_port: int = 0  # the port to store, if `base_port` is for this start only

    def node_ids(self) -> list[int]:
        """Returns the ids of the nodes that have not been removed."""
        return [node for node in range(1, self.nodes + 1) if node not in self.removed]

    @property
    def first(self) -> int:
        """The node to call when any node would do."""
        return self.node_ids()[0]

    def address(self, node: int) -> str:
        """Returns the gRPC address of a node."""
        return f"{HOST}:{self.base_port + node - 1}"

    @property
    def endpoints(self) -> str:
        """The gRPC addresses of all nodes, as HOLDFAST_ENDPOINTS has them."""
        return ",".join(map(self.address, self.node_ids()))

    def http(self, node: int) -> str:
        """Returns the address at which a node serves /metrics, /healthz and /readyz."""
        return f"{HOST}:{self.base_port + HTTP_OFFSET + node - 1}"

    def device_port(self, node: int) -> int:
        """Returns the port on which a node serves only devices."""
        return self.base_port + DEVICE_OFFSET + node - 1

    def peer(self, node: int) -> str:
        """Returns the address at which a node listens for the other nodes."""
        return f"{HOST}:{self.base_port + PEER_OFFSET + node - 1}"


class RequestedShape(NamedTuple):
    """The nodes, shards and ports that the command line requests for a dev cluster.

    A field that is None takes the stored value, or else the default.
    """

    nodes: int | None = None
    shards: int | None = None
    split_at: tuple[bytes, ...] = ()
    base_port: int | None = None
    secure: bool = False


def even_splits(shards: int) -> tuple[bytes, ...]:
    """Returns the `shards` - 1 split keys that spread lowercase alphanumeric keys evenly."""
    width = len(ALPHABET)
    places = (i * width * width // shards for i in range(1, shards))
    return tuple((ALPHABET[p // width] + ALPHABET[p % width]).rstrip("0").encode() or b"0" for p in places)


def resolve_shape(folder: Path, requested: RequestedShape) -> Shape:
    """Returns the dev cluster's stored topology, or builds a new one at the first start.

    Raises CommandError if `requested` contradicts the stored shape.
    """
    splits = _requested_splits(requested)
    stored = _read(folder)
    if stored is None:
        nodes = requested.nodes or 3
        return Shape(
            f"dev-{secrets.token_hex(4)}",
            nodes,
            splits or (),
            requested.base_port or 7400,
            False,
            requested.secure,
        )
    if requested.nodes not in (None, stored.nodes):
        raise CommandError(f"{folder} has a cluster of {stored.nodes} nodes, not {requested.nodes}{_ADVICE}")
    if splits is not None and splits != stored.splits:
        splits_text = f" (split at {', '.join(map(bytes_text, stored.splits))})" if stored.splits else ""
        raise CommandError(
            f"{folder} has a cluster of {count_text(len(stored.splits) + 1, 'shard')}{splits_text}. Shards"
            f" are fixed at the first start{_ADVICE}"
        )
    return stored._replace(
        base_port=requested.base_port or stored.base_port,
        secure=requested.secure or stored.secure,
        removed=frozenset(n for n in stored.node_ids() if is_removed(folder, n)),
    )


def is_removed(folder: Path, node: int) -> bool:
    """Returns whether the node has learned that it was removed from the cluster."""
    return (node_home(folder, node) / REMOVED_FILE).exists()


_ADVICE = ". Leave the option out, choose another --data, or delete the directory"


def _requested_splits(requested: RequestedShape) -> tuple[bytes, ...] | None:
    if requested.split_at:
        cuts = tuple(sorted(set(requested.split_at)))
        if requested.shards not in (None, len(cuts) + 1):
            raise CommandError(
                f"--split-at makes {len(cuts) + 1} shards, which contradicts --shards {requested.shards}"
            )
        return cuts
    return None if requested.shards is None else even_splits(requested.shards)


def _read(folder: Path) -> Shape | None:
    file = folder / SHAPE_FILE
    try:
        document = json.loads(file.read_text(encoding="utf-8"))
        return Shape(
            cluster_id=str(document["cluster_id"]),
            nodes=int(document["nodes"]),
            splits=tuple(bytes.fromhex(cut) for cut in document["splits"]),
            base_port=int(document["base_port"]),
            made=bool(document["made"]),
            secure=bool(document.get("secure")),
        )
    except FileNotFoundError:
        if folder.exists() and any(entry.name != LOCK_FILE for entry in folder.iterdir()):
            raise CommandError(
                f"{folder} is not empty and has no {SHAPE_FILE}: choose another --data"
            ) from None
        return None
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}") from None
    except (KeyError, TypeError, ValueError) as error:
        raise CommandError(f"{file} is damaged ({error}): restore it, or choose another --data") from None


def write(folder: Path, shape: Shape) -> None:
    """Writes the dev cluster's cluster.json and the config file of every node."""
    document = {
        "cluster_id": shape.cluster_id,
        "nodes": shape.nodes,
        "splits": [cut.hex() for cut in shape.splits],
        "base_port": shape.later_base_port or shape.base_port,
        "made": shape.made,
        **({"secure": True} if shape.secure else {}),
    }
    _write_file(folder / SHAPE_FILE, json.dumps(document, indent=2) + "\n")
    for node in shape.node_ids():
        home = node_home(folder, node)
        home.mkdir(exist_ok=True)
        _write_file(home / "config.toml", config_text(shape, node, home / "data"))


def _write_file(file: Path, text: str) -> None:
    """Writes a file only if it changes, so that a restart works on a full disk. Raises CommandError."""
    try:
        if file.exists() and file.read_text(encoding="utf-8") == text:
            return
        with atomic_files.replacing(file, mode=None, is_only_writer=True) as new:
            new.write(text.encode())
    except OSError as error:
        raise CommandError(f"cannot write {file}: {error.strerror}") from None


def node_home(folder: Path, node: int) -> Path:
    return folder / f"node-{node}"


def certs_home(folder: Path) -> Path:
    """Returns the directory that holds a secure cluster's CA and certificates."""
    return folder.absolute() / "certs"


def config_text(shape: Shape, node: int, data: Path) -> str:
    """Returns the node's configuration as TOML."""
    lines = [
        "# Written by `holdfast dev` at every start: changes are lost. Settings: docs/reference/config.md",
        f"cluster_id = {_quoted(shape.cluster_id)}",
        f"node = {node}",
        f"data_dir = {_quoted(str(data.absolute()))}",
        f"device_port = {shape.device_port(node)}",
    ]
    if shape.listen != HOST:
        lines += [f"address = {_quoted(shape.address(node).replace(HOST, shape.listen))}", "insecure = true"]
    lines += ["", "[web]", 'mode = "on"', ""]
    # Each node preallocates two segments, so the default size would cost 128 MiB per node.
    lines += ["[wal]", 'segment_bytes = "8MiB"', ""]
    if shape.secure:
        files = {"ca_file": "ca.crt", "cert_file": "node.crt", "key_file": "node.key"}
        certs = certs_home(data.parents[1])
        lines += ["[tls]", *(f"{key} = {_quoted(str(certs / name))}" for key, name in files.items())]
        lines += ["require_client_cert = false", ""]
    for other in range(1, shape.nodes + 1):  # a node refuses a list that differs from its first start
        lines += [
            "[[nodes]]",
            f"id = {other}",
            f"address = {_quoted(shape.address(other))}",
            f"http = {_quoted(shape.http(other))}",
            "",
        ]
    splits = ", ".join(_quoted(bytes_text(cut)) for cut in shape.splits)
    lines += ["[[namespaces]]", 'name = "default"', f"splits = [{splits}]", ""]
    return "\n".join(lines)


def _quoted(text: str) -> str:
    # A JSON string is a valid TOML string if DEL is escaped too, and if there are no surrogate pairs.
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")


def ports_in_use(shape: Shape) -> list[str]:
    """Returns the cluster's addresses on which another process listens, each with its purpose."""
    in_use = []
    for node in shape.node_ids():
        ports = (
            ("gRPC", shape.address(node)),
            ("HTTP", shape.http(node)),
            ("devices", f"{HOST}:{shape.device_port(node)}"),
            ("peers", shape.peer(node)),
        )
        for purpose, address in ports:
            if _is_in_use(host_port.port(address)):
                in_use.append(f"{address} ({purpose} of node {node})")
    return in_use


def _is_in_use(port: int) -> bool:
    from holdfast_raft.platform import operating_system  # imported late: help pages load this module

    # macOS lets a server listen on 127.0.0.1 beside one on all interfaces, and takes that one's clients.
    for host in (HOST, ALL_INTERFACES) if operating_system.IS_MACOS else (HOST,):
        with socket.socket() as probe:
            # The servers set this too, so a port with connections in TIME_WAIT counts as free.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
                if host == HOST:  # listening on all interfaces would make the firewall ask the user
                    probe.listen(1)
            except OSError:
                return True
    return False


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Locks the directory for one supervisor. Raises CommandError if another one has it."""
    import fcntl  # exists on Unix only, and other commands load this module everywhere

    try:
        folder.mkdir(parents=True, exist_ok=True)
        lock = os.open(folder / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    except OSError as error:
        raise CommandError(f"cannot use {folder}: {error.strerror}") from None
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with suppress(OSError):  # on a full disk: the pid is only used in a message
            os.pwrite(lock, f"{os.getpid()}\n".encode().ljust(16), 0)
        yield
    except BlockingIOError:
        holder = os.pread(lock, 32, 0).decode("ascii", "replace").strip()
        raise CommandError(f"{folder} is in use by another `holdfast dev` (pid {holder})") from None
    finally:
        os.close(lock)
