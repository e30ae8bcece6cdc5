"""The processes of a run, and the folder in which it keeps everything that a later start needs."""

from __future__ import annotations

import json
import math
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import holdfast
import psycopg
from holdfast_chaos.cluster.layout import NodeSpec, free_ports, initial_tables
from holdfast_chaos.cluster.node_process import NodeProcess

from bench import go_driver, postgres_side
from bench.postgres_side import Postgres
from tests.integration.process_cluster import eventually

NAMESPACE = "fleet"
NODES = 3
CALL_S = 600
"""The longest timeout that the SDK permits. Starting a rollout reads its whole group."""


@dataclass
class State:
    """What the first start has decided, and how far the run has come."""

    devices: int
    groups: int
    sites: int
    node_mib: int
    shards: str
    ports: list[int] = field(default_factory=lambda: free_ports(2 * NODES + 2))
    done: list[str] = field(default_factory=list)
    reported: int = 0
    has_cluster: bool = False

    def save(self, folder: Path) -> None:
        (folder / "state.new").write_text(json.dumps(asdict(self)))
        (folder / "state.new").replace(folder / "state.json")


class Site:
    """PostgreSQL, three nodes and a worker. Their logs are beside their data."""

    def __init__(self, folder: Path, state: State) -> None:
        self.folder, self.state = folder, state
        *ports, worker_port, postgres_port = state.ports
        self.postgres = Postgres(postgres_port)
        self.addresses = [f"127.0.0.1:{port}" for port in ports[:NODES]]
        self.environment = {**os.environ, "HOLDFAST_ENDPOINTS": ",".join(self.addresses)}
        self.nodes = [
            NodeProcess(NodeSpec(n, folder / f"node-{n}", 0, 0, http), ("-m", "holdfast_node"), os.environ)
            for n, http in enumerate(ports[NODES:], 1)
        ]
        spec = NodeSpec(1, folder / "worker", 0, 0, worker_port)
        program = ("-m", "holdfast_cli", "worker", "--http-address", spec.http_address)
        self.worker = NodeProcess(spec, program, self.environment)

    def save(self) -> None:
        self.state.save(self.folder)

    def start(self) -> None:
        """Starts the cluster from its data, or else a new one, and then the worker."""
        if self.state.has_cluster:
            for node in self.nodes:
                node.start()
            self.await_nodes()
        else:
            self.replace_cluster("--init")
            self.await_nodes()
            self.state.has_cluster = True
            self.save()
        self.start_worker()

    def replace_cluster(self, flag: str) -> None:
        """Deletes the nodes' data, and starts new nodes with the same addresses and limits."""
        self.stop()
        self.state.has_cluster = False
        self.save()
        addresses = {n.number: (self.addresses[n.number - 1], n.spec.http_address) for n in self.nodes}
        for node in self.nodes:
            data = node.spec.folder / "data"
            shutil.rmtree(data, ignore_errors=True)
            node.spec.folder.mkdir(exist_ok=True)
            node.spec.config.write_text(
                f'cluster_id = "bench"\nnode = {node.number}\ndata_dir = "{data}"\n'
                f"memory_limit_bytes = {self.state.node_mib << 20}\n{initial_tables(addresses, ())}"
            )
            node.start(flags=("--config", str(node.spec.config), flag))

    def start_worker(self) -> None:
        self.worker.spec.folder.mkdir(exist_ok=True)
        self.worker.spec.config.write_text(
            f'[destinations.default]\nurl = "{self.postgres.url()}"\nfollow.{NAMESPACE} = ["lamps"]\n'
        )
        self.worker.start()
        self.wait_until(self.worker.is_ready)

    def stop(self) -> None:
        for process in (self.worker, *self.nodes):
            process.kill()

    def await_nodes(self) -> None:
        self.wait_until(lambda: all(node.is_ready() for node in self.nodes))

    def wait_until(self, is_reached: Callable[[], bool]) -> None:
        """Waits without a deadline, because no time suits every fleet, but fails if a process ends."""

        def is_over() -> bool:
            for each in (*self.nodes, self.worker):
                has_ended = each.process and each.process.returncode is None and not each.is_running
                assert not has_ended, f"a process has ended; see {each.spec.log}"
            return is_reached()

        eventually(is_over, "", math.inf)

    def command(self, line: str, *, may_fail: bool = False) -> Any:
        """Runs a command in the folder, and returns its JSON. Its notices go to commands.log."""
        words = [sys.executable, "-m", "holdfast_cli", *line.split(), "-o", "json"]
        with (self.folder / "commands.log").open("a") as log:
            print(f"$ holdfast {line}", file=log, flush=True)
            done = subprocess.run(
                words, check=False, cwd=self.folder, env=self.environment, stdout=subprocess.PIPE, stderr=log
            )
        assert may_fail or not done.returncode, f"`{line}` has exited with {done.returncode}; see {log.name}"
        return json.loads(done.stdout or "null")

    def lines_of(self, line: str) -> Iterator[bytes]:
        """Runs a command, and yields its output as it arrives."""
        words = [sys.executable, "-m", "holdfast_cli", *line.split()]
        with (
            (self.folder / "commands.log").open("a") as log,
            subprocess.Popen(words, env=self.environment, stdout=subprocess.PIPE, stderr=log) as process,
        ):
            yield from process.stdout or ()
        assert not process.returncode, f"`{line}` has exited with {process.returncode}; see {log.name}"

    def client(self) -> holdfast.BlockingClient:
        return holdfast.connect_blocking(",".join(self.addresses), namespace=NAMESPACE, timeout_s=CALL_S)

    def database(self) -> psycopg.Connection[Any]:
        return psycopg.connect(self.postgres.url(), autocommit=True)

    def goload(self, load: str, **flags: object) -> list[str]:
        return go_driver.command(load, self.addresses, namespace=NAMESPACE, **flags)


@contextmanager
def opened(folder: Path, state: State) -> Iterator[Site]:
    """Runs PostgreSQL, and at the end stops it together with the other processes."""
    site = Site(folder, state)
    with ExitStack() as stack:
        stack.enter_context(postgres_side.alone(folder / "postgres", site.postgres))
        stack.callback(site.stop)
        yield site
