"""Runs Redis as a point of reference: one process, without disk or replicas.

The comparison is not equal, because this Redis promises nothing when it fails. It shows what replication and
durability cost, and the speed of compiled code.
"""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from holdfast_chaos.cluster.layout import free_ports

from bench import go_driver
from bench.driving import Driver
from bench.go_driver import GoLoad, PeerAbsentError
from tests.integration.process_cluster import eventually

ABSENT = "Redis is not installed: apt-get install redis-server"


class Redis:
    """A running server."""

    name = "Redis"
    settle_s = 0.0

    def __init__(self, process: subprocess.Popen[bytes], port: int) -> None:
        self._process = process
        self.port = port

    def is_ready(self) -> bool:
        try:
            with socket.create_connection(("127.0.0.1", self.port), timeout=5) as connection:
                connection.sendall(b"PING\r\n")
                return connection.recv(64).startswith(b"+PONG")
        except OSError:
            return False

    def processes(self) -> list[int]:
        return [self._process.pid]

    def terms(self) -> dict[str, float]:
        """Returns no terms, because Redis has no elections."""
        return {}

    def driven(self, load: GoLoad, warmup: float, *, fill: bool) -> AbstractContextManager[Driver]:
        """Starts goload."""
        pids = {self.name: self._process.pid}
        return go_driver.driven(load, [f"127.0.0.1:{self.port}"], pids, warmup=warmup, fill=fill)


def is_installed() -> bool:
    return shutil.which("redis-server") is not None


def start(folder: Path, port: int, *flags: str) -> subprocess.Popen[bytes]:
    """Starts one server. It keeps its data in the folder, unless the flags say otherwise."""
    folder.mkdir(parents=True, exist_ok=True)
    command = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--dir", str(folder), "--save", ""]
    command += ["--appendonly", "yes", "--appendfsync", "everysec", *flags]
    with (folder / "log").open("ab") as log:
        return subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)


@contextmanager
def running(home: Path) -> Iterator[Redis]:
    """Runs a fresh server, and stops it at the end. Raises PeerAbsentError."""
    if not is_installed():
        raise PeerAbsentError(ABSENT)
    (port,) = free_ports(1)
    process = start(home, port, "--appendonly", "no")
    try:
        redis = Redis(process, port)
        eventually(redis.is_ready, "Redis answers")
        yield redis
    finally:
        process.terminate()
        process.wait(timeout=30)
