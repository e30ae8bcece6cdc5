"""Runs real nodes as processes, with loopback ports and real directories, for integration tests and benches.

Nothing is mocked: each node is `python -m holdfast_node` (for power loss, the same server on a disk
that loses unsynced data). The chaos harness starts, probes and ends the processes. This module adds what
tests need: blocking calls, and clusters without proxies.
"""

from __future__ import annotations

import asyncio
import os
import signal
import ssl
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import holdfast
from holdfast.v1 import placement_pb2, placement_pb2_grpc
from holdfast_chaos.cluster import node_process
from holdfast_chaos.cluster.layout import FIRST_GROUP, NodeSpec, free_ports, initial_tables
from holdfast_chaos.cluster.node_process import START_WITHIN_S

from tests import warm

ROOT = Path(__file__).parents[2]
POLL_S = 0.01
POLL_MAX_S = 0.25
FAMILIES = 3
_spawn_cold = node_process.NodeProcess._spawn


def eventually(reached: Callable[[], bool], what: str, within: float = START_WITHIN_S) -> None:
    """Waits until a condition in another process is true. Fails with its description."""
    end, pause = time.monotonic() + within, POLL_S
    while not reached():
        assert time.monotonic() < end, f"within {within} s did not happen: {what}"
        time.sleep(pause)  # another process changes the condition, so it can only be polled
        pause = min(pause * 1.5, POLL_MAX_S)  # polls take CPU time from the process that is waited for


def spawn_warm(node: node_process.NodeProcess, command: list[str], **options) -> subprocess.Popen[bytes]:
    """In place of the harness's `NodeProcess._spawn`, which starts a new interpreter."""
    if node.namespace or not warm.can_start(options["env"]):
        return _spawn_cold(node, command, **options)
    return warm.Popen(command, imports=warm.NODE, family=node.number % FAMILIES, **options)


class _WarmNode(node_process.NodeProcess):
    _spawn = spawn_warm


class NodeProcess:
    """One node. A test may change its addresses, flags and TLS files between two starts."""

    def __init__(
        self, cluster: ProcessCluster, number: int, config: Path, flags: tuple[str, ...] = ()
    ) -> None:
        """flags: command-line arguments to use instead of `config`."""
        self.number = number
        self.config = config
        self.address = cluster.address(number)
        self.http = cluster.http(number)
        self.flags = flags or ("--config", str(config))
        self._cluster = cluster
        self.tls: holdfast.Tls | None = None  # with which the tests reach it
        spec = NodeSpec(number, config.parent, proxy=0, port=0, http=0)
        self._node = _WarmNode(spec, ("-m", cluster.module), {})

    def channel(self, tls: holdfast.Tls | None = None) -> grpc.Channel:
        tls = tls or self.tls
        if tls is None:
            return grpc.insecure_channel(self.address)
        files = (Path(file).read_bytes() for file in (tls.ca, tls.key, tls.cert))
        return grpc.secure_channel(self.address, grpc.ssl_channel_credentials(*files))

    def start(self, *, init: bool = False) -> None:
        self._node.environment = self._cluster.environment
        self._node.program = ("-m", self._cluster.module)
        self._node.start(init=init, flags=self.flags, cwd=ROOT)

    @property
    def process(self) -> subprocess.Popen[bytes] | None:
        return self._node.process

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def is_running(self) -> bool:
        return self._node.is_running

    def signal(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def reap(self) -> int:
        """Waits until the process ends by itself. Returns its exit status."""
        assert self.process is not None
        return self.process.wait(timeout=START_WITHIN_S)

    def kill(self) -> None:
        """Kills the process with kill -9 and waits for its end."""
        self._node.kill()

    def stop(self) -> int:
        """Stops the process with SIGTERM. Returns its exit status."""
        return self._node.stop(within_s=20)

    def is_ready(self) -> bool:
        """The answer of /readyz."""
        if not self.is_running():
            raise AssertionError(f"node {self.number} ended by itself:\n{self.log()}")
        return self._over_http().is_ready()

    def replicas(self, *, digests: bool = False) -> list[placement_pb2.ReplicaStatus]:
        return list(self._hosted(digests=digests).replicas)

    def placement(self) -> list[placement_pb2.ReplicaStatus]:
        """Its replicas of the placement group."""
        return list(self._hosted().placement)

    def _hosted(self, *, digests: bool = False) -> placement_pb2.ListReplicasResponse:
        request = placement_pb2.ListReplicasRequest
        wanted = request.DIGESTS_INCLUDED if digests else request.DIGESTS_OMITTED
        with self.channel() as channel:
            stub = placement_pb2_grpc.PlacementStub(channel)
            answer: placement_pb2.ListReplicasResponse = stub.ListReplicas(
                request(digests=wanted), timeout=60 if digests else 5
            )
            return answer

    def ask(self, path: str, token: str = "") -> tuple[int, str]:
        """Sends a GET to the node's HTTP port. Returns status and body."""
        return self._over_http().http_get(path, token=token)

    def _over_http(self) -> node_process.NodeProcess:
        """The harness's node, with the current HTTP address and CA."""
        host, _, port = self.http.rpartition(":")
        self._node.spec = self._node.spec._replace(host=host, http=int(port))
        self._node.tls = self.tls and ssl.create_default_context(cafile=self.tls.ca)
        return self._node

    def log(self) -> str:
        return self._node.log_tail()

    def log_lines(self, part: str) -> list[str]:
        """Returns the lines of the whole log that contain `part`."""
        return [line for line in self._node.spec.log.read_text(errors="replace").splitlines() if part in line]


class ProcessCluster:
    """A cluster of `nodes` initial nodes, and of those that join later."""

    def __init__(
        self,
        home: Path,
        *,
        nodes: int = 3,
        splits: tuple[str, ...] = (),
        module: str = "holdfast_node",
        extra: str = "",
        environment: dict[str, str] | None = None,
    ) -> None:
        self.home = home
        self.module = module
        self.environment = {**os.environ, **(environment or {})}
        self._ports = free_ports(2 * nodes)
        self._count = nodes
        self._joined: dict[int, tuple[str, ...]] = {}
        self._digests: dict[tuple[int, int], str] = {}  # (group, index) -> the first reported digest
        tables = initial_tables({n: (self.address(n), self.http(n)) for n in range(1, nodes + 1)}, splits)
        self.nodes: dict[int, NodeProcess] = {}
        for number in range(1, nodes + 1):
            place = home / f"node-{number}"
            place.mkdir(parents=True)
            config = place / "config.toml"
            config.write_text(
                f'cluster_id = "test"\nnode = {number}\ndata_dir = "{place / "data"}"\n{extra}\n{tables}'
            )
            self.nodes[number] = NodeProcess(self, number, config)

    def address(self, node: int) -> str:
        if node in self._joined:
            return self._joined[node][0]
        return f"127.0.0.1:{self._ports[node - 1]}"

    def http(self, node: int) -> str:
        if node in self._joined:
            return self._joined[node][1]
        return f"127.0.0.1:{self._ports[self._count + node - 1]}"

    @property
    def endpoints(self) -> str:
        return ",".join(node.address for node in self.nodes.values())

    def add_device_ports(self) -> list[str]:
        """Call before the start. Returns the addresses."""
        ports = free_ports(len(self.nodes))
        for node, port in zip(self.nodes.values(), ports, strict=True):
            node.config.write_text(f"device_port = {port}\n{node.config.read_text()}")
        return [f"127.0.0.1:{port}" for port in ports]

    def join(self, through: int = 1, listens_on: str = "") -> NodeProcess:
        """Adds a node through another one and waits until it is ready. listens_on: a name of the host."""
        number = max(self.nodes) + 1
        self._joined[number] = tuple(f"127.0.0.1:{port}" for port in free_ports(2))
        place = self.home / f"node-{number}"
        place.mkdir()
        address, http = self._joined[number]
        flags = ("--join", self.nodes[through].address, "--address", address, "--http-address", http)
        flags += ("--data-dir", str(place / "data"))
        if listens_on:
            flags = (
                *flags,
                "--address",
                f"{listens_on}:{address.rpartition(':')[2]}",
                "--advertise",
                address,
            )
        node = self.nodes[number] = NodeProcess(self, number, place / "config.toml", flags)
        node.tls = self.nodes[through].tls
        node.start()
        eventually(node.is_ready, f"node {number} ready; its log:\n{node.log()}")
        return node

    def start(self, *, init: bool = False) -> None:
        """Starts all stopped nodes and waits until all nodes are ready."""
        for node in self.nodes.values():
            if not node.is_running():
                node.start(init=init)
        self.wait_ready()

    def wait_ready(self) -> None:
        for node in self.nodes.values():
            eventually(node.is_ready, f"node {node.number} ready; its log:\n{node.log()}")

    def leader(self, group: int = FIRST_GROUP) -> NodeProcess:
        """The node that leads a shard (default: the first), as the running nodes report.

        For a moment a deposed leader may still report itself, so the highest term counts.
        """
        by_term: dict[int, NodeProcess] = {}

        def known() -> bool:
            for node in self.nodes.values():
                for replica in node.replicas() if node.is_running() else ():
                    leads = replica.role == placement_pb2.ReplicaStatus.ROLE_LEADER and replica.has_quorum
                    if leads and replica.shard.group == group:
                        by_term[replica.term] = node
            return bool(by_term)

        eventually(known, "a leader")
        return by_term[max(by_term)]

    def digests_agree(self) -> bool:
        """Whether all replicas of every shard report the same digest at the same index.

        Fails immediately when two replicas report different digests for one index.
        """
        now: dict[int, set[int]] = {}
        for node in self.nodes.values():
            for replica in node.replicas(digests=True):
                place = (replica.shard.group, replica.applied_index)
                digest = self._digests.setdefault(place, replica.digest)
                assert digest == replica.digest, f"two states of group, index {place}: node {node.number}"
                now.setdefault(replica.shard.group, set()).add(replica.applied_index)
        return all(len(seen) == 1 for seen in now.values())

    def close(self) -> None:
        for node in self.nodes.values():
            node.kill()


@contextmanager
def running(
    home: Path,
    *,
    nodes: int = 3,
    splits: tuple[str, ...] = (),
    module: str = "holdfast_node",
    extra: str = "",
    environment: dict[str, str] | None = None,
) -> Iterator[ProcessCluster]:
    """A new cluster that is ready. It is killed at the end."""
    cluster = ProcessCluster(
        home, nodes=nodes, splits=splits, module=module, extra=extra, environment=environment
    )
    try:
        cluster.start(init=True)
        yield cluster
    finally:
        cluster.close()


def verified(cluster: ProcessCluster) -> None:
    """Waits until all replicas have the same index and digest."""
    eventually(cluster.digests_agree, "equal digests at equal index")


def with_client(cluster: ProcessCluster, act: Callable[[holdfast.Client], Awaitable[None]]) -> None:
    """Runs `act` with an SDK client."""

    async def run() -> None:
        async with holdfast.connect(cluster.endpoints, tls=cluster.nodes[1].tls) as client:
            await act(client)

    asyncio.run(run())
