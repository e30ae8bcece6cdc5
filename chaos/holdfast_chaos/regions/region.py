"""Runs two regions on this machine, each a host (`host_network.py`) with a cluster, CA and worker.

Packets between the two hosts pass through `relay.py`. The harness reaches both over the bridge, without
delay.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import holdfast
from holdfast_cli.certs.authority import Authority

from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.host_cluster import HTTP_PORT, PORT, VALID_FOR
from holdfast_chaos.cluster.host_network import HostNetwork, within
from holdfast_chaos.cluster.layout import NodeSpec
from holdfast_chaos.cluster.links import CLIENTS, between
from holdfast_chaos.cluster.worker_process import WorkerProcess

HOSTS: Final = (1, 2)


class Distance:
    """The delayed network link between the two regions, which can be cut."""

    def __init__(self, network: HostNetwork, delay_s: float) -> None:
        self.network = network
        self._delay_s = delay_s
        self._devices = network.tunnel(*HOSTS), network.tunnel(*reversed(HOSTS))
        self._relay: subprocess.Popen[bytes] | None = None

    def connect(self) -> None:
        """Starts the relay and removes all cuts, so that packets can pass."""
        command = [
            sys.executable,
            "-m",
            "holdfast_chaos.regions.relay",
            *map(str, (self._delay_s, *self._devices)),
        ]
        self._relay = subprocess.Popen(
            command, stdin=subprocess.PIPE, pass_fds=self._devices, start_new_session=True
        )
        self.network.links.heal()

    def cut_off(self, host: int) -> None:
        """Disconnects a host from the other region and from clients, dropping the packets in flight."""
        self.close()
        self.network.links.cut(between([host], [CLIENTS]))

    def round_trip_ms(self) -> float:
        """Measures the fastest of three TCP handshakes from the second region to the first.

        This call blocks.
        """

        def handshake() -> float:
            began = time.monotonic()
            with socket.create_connection((self.network.public(HOSTS[0]), HTTP_PORT), timeout=30):
                return 1000 * (time.monotonic() - began)

        return min(within(self.network.namespace(HOSTS[1]), handshake) for _ in range(3))

    def close(self) -> None:
        """Kills the process that relays packets between the regions."""
        if self._relay is not None:
            with self._relay:
                self._relay.kill()
            self._relay = None


@contextmanager
def distance(folder: Path, delay_s: float) -> Iterator[Distance]:
    """Creates a host for each region, and yields the link between them.

    The link delays packets by `delay_s` in each direction.
    """
    network = HostNetwork(folder / "etc", HOSTS, "ipv4")
    try:
        network.open()
        made = Distance(network, delay_s)
        try:
            made.connect()
            yield made
        finally:
            made.close()
    finally:
        network.close()


class Region(Cluster):
    """A cluster whose nodes share one host and use different ports.

    `tls` holds the paths of the administrator's TLS files.
    """

    def __init__(self, name: str, folder: Path, network: HostNetwork, host: int, nodes: int) -> None:
        self.name, self.host = name, host
        self.namespace = network.namespace(host)
        self._ip = network.public(host)
        super().__init__(folder / name, nodes=nodes, environment={"HOLDFAST_CLUSTER_ID": name})
        self.proxies.clear()
        self._workers: list[WorkerProcess] = []
        authority = Authority(self.home / "certs")
        authority.create(VALID_FOR)
        for number, node in self.nodes.items():
            file = authority.issue(f"node-{number}", f"holdfast-node-{number}", (self._ip,), VALID_FOR)
            node.namespace, node.tls = self.namespace, ssl.create_default_context(cafile=authority.bundle)
            node.environment |= {
                "HOLDFAST_TLS_CA_FILE": str(authority.bundle),
                "HOLDFAST_TLS_CERT_FILE": str(file),
                "HOLDFAST_TLS_KEY_FILE": str(file.with_suffix(".key")),
            }
        file = authority.issue("admin", "admin", (), VALID_FOR)
        self.tls = {"ca": str(authority.bundle), "cert": str(file), "key": str(file.with_suffix(".key"))}

    def _node_specs(self, count: int) -> tuple[NodeSpec, ...]:
        return tuple(
            NodeSpec(
                number=n + 1,
                folder=self.home / f"node-{n + 1}",
                proxy=PORT + n,
                port=PORT + n,
                http=HTTP_PORT + n,
                host=self._ip,
                public_host=self._ip,
                listen_host=self._ip,
            )
            for n in range(count)
        )

    @property
    def access(self) -> dict[str, str]:
        """The region's connection settings, named as in a CLI context or a worker's destination."""
        return {"endpoints": self.endpoints, **{f"tls_{name}": file for name, file in self.tls.items()}}

    def add_worker(self, other: Region, database: Path) -> None:
        """Adds a worker that can read from the other region and write to an SQLite file."""
        own = {f"HOLDFAST_{name.upper()}": value for name, value in self.access.items()}
        shared = {"namespaces": ["*"]}
        worker = WorkerProcess(
            1,
            self.home,
            {other.name: {**other.access, **shared}, "db": {"url": f"sqlite:///{database}", **shared}},
            own,
            host=self._ip,
        )
        worker.namespace = self.namespace
        self._workers.append(worker)

    async def start(self, *, init: bool = False) -> None:
        """Starts the nodes, and then the worker."""
        await super().start(init=init)
        for worker in self._workers:
            worker.start()
        await asyncio.gather(*(worker.ready() for worker in self._workers))

    async def connect(self, namespace: str) -> holdfast.Client:
        """Opens a client for a namespace. The caller must close it."""
        return await holdfast.connect(
            self.endpoints, namespace=namespace, tls=holdfast.Tls(**self.tls), timeout_s=30
        )

    def halt(self) -> None:
        """Pauses all processes at the same moment, unlike `kill`, which waits for each in turn."""
        for process in (*self.nodes.values(), *self._workers):
            process.pause()

    def kill(self) -> None:
        """Kills the nodes and the worker."""
        for process in (*self.nodes.values(), *self._workers):
            process.kill()

    async def close(self) -> None:
        """Ends all processes and closes all connections."""
        self.kill()
        await super().close()
