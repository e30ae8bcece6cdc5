"""A worker as a process, and a second cluster for mirrors. Both run whichever code Python imports."""

from __future__ import annotations

import os
import socket
import sqlite3
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from holdfast_chaos.cluster.layout import free_ports

from tests import warm
from tests.integration.process_cluster import ProcessCluster, eventually


@contextmanager
def worker(
    endpoints: str, folder: Path, destinations: str, environment: Mapping[str, str] | None = None
) -> Iterator[str]:
    """Yields its HTTP address. At the end it releases its jobs. destinations: its configuration file."""
    (folder / "worker.toml").write_text(destinations)
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    command = [sys.executable, "-m", "holdfast_cli", "worker", "--endpoints", endpoints, "--http", address]
    command += ["--config", str(folder / "worker.toml")]
    with (
        (folder / "worker.log").open("ab") as log,
        warm.Popen(
            command, imports=warm.WORKER, stderr=log, env={**os.environ, **(environment or {})}
        ) as process,
    ):
        try:
            eventually(lambda: process.poll() is not None or _listens(port), "the worker has started")
            yield address
        finally:
            process.terminate()
            status = process.wait(timeout=60)
            assert status == 0, (folder / "worker.log").read_text()[-3000:]


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return not probe.connect_ex(("127.0.0.1", port))


def other_cluster(home: Path, nodes: int = 1, kind: type[ProcessCluster] = ProcessCluster) -> ProcessCluster:
    """Nodes without TLS that are not yet started. Their name differs from that of all other test clusters."""
    cluster = kind(home, nodes=nodes)
    cluster.environment = {k: v for k, v in cluster.environment.items() if not k.startswith("HOLDFAST_TLS")}
    for node in cluster.nodes.values():
        node.config.write_text(node.config.read_text().replace('"test"', '"other"', 1))
    return cluster


def sql(file: Path, statement: str) -> list[Any]:
    """Runs a statement on a SQLite database. Returns its rows."""
    with closing(sqlite3.connect(file, timeout=60, isolation_level=None)) as database:
        return database.execute(statement).fetchall()
