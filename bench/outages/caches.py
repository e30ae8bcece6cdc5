"""Runs Holdfast and Redis behind one interface for faults. Both keep their data over a restart."""

from __future__ import annotations

import signal
import socket
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

import grpc
from holdfast.v1.placement_pb2 import ReplicaStatus
from holdfast_chaos.cluster.layout import free_ports

from bench import holdfast_side, redis_side
from tests.integration import command_line
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually

NAMESPACE = "shop"
SHARDS = 4


class Node(Protocol):
    def start(self) -> None: ...
    def signal(self, number: signal.Signals) -> None: ...
    def reap(self) -> int: ...


class HoldfastCluster:
    """A cluster of three nodes, with the keys of every service spread over all shards."""

    name = "Holdfast"

    def __init__(self, cluster: ProcessCluster) -> None:
        self.url, self.nodes = cluster.endpoints, list(cluster.nodes.values())

    def _leaders(self, nodes: Sequence[NodeProcess]) -> dict[int, NodeProcess]:
        leaders = {}
        for node in nodes:
            with suppress(grpc.RpcError):  # it is still starting
                for replica in node.replicas():
                    leads = replica.role == ReplicaStatus.ROLE_LEADER and replica.has_quorum
                    if leads and replica.shard.namespace == NAMESPACE:
                        leaders[replica.shard.group] = node
        return leaders

    def leader(self) -> NodeProcess:
        """Returns the node that leads the most shards."""
        eventually(lambda: self.serves(self.nodes), "a leader for each shard")
        return Counter(self._leaders(self.nodes).values()).most_common(1)[0][0]

    def serves(self, nodes: Sequence[NodeProcess]) -> bool:
        """Returns whether these nodes lead all shards."""
        return len(self._leaders(nodes)) == SHARDS


class RedisServer:
    """One server with an append-only file. Nothing takes over for it, so it is its own leader."""

    name = "Redis"

    def __init__(self, home: Path) -> None:
        self._home, (self._port,) = home, free_ports(1)
        self.url, self.nodes = f"redis://127.0.0.1:{self._port}", [self]

    def start(self) -> None:
        self._process = redis_side.start(self._home, self._port)

    def signal(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def reap(self) -> int:
        return self._process.wait(timeout=30)

    def leader(self) -> RedisServer:
        return self

    def serves(self, _: Sequence[Node]) -> bool:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._port), timeout=5) as connection:
            connection.sendall(b"PING\r\n")
            return connection.recv(100).startswith(b"+PONG")
        return False


Cache = HoldfastCluster | RedisServer


@contextmanager
def holdfast_cluster(home: Path) -> Iterator[HoldfastCluster]:
    with holdfast_side.running(home) as started:
        command = command_line.Holdfast(started.endpoints)
        command.json(
            "namespace", "create", NAMESPACE, "--hashed", "--shards", str(SHARDS), "--timeout", "30s"
        )
        yield HoldfastCluster(started.cluster)


@contextmanager
def redis_server(home: Path) -> Iterator[RedisServer]:
    server = RedisServer(home)
    server.start()
    try:
        yield server
    finally:
        server.signal(signal.SIGKILL)
        server.reap()


CACHES = {"holdfast": holdfast_cluster, "redis": redis_server}
