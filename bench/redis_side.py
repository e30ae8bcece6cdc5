"""Redis for orientation: one primary and two replicas, with the AOF synced every second, as Redis recommends.

The comparison is not equal: Redis acknowledges a SET before it is on a disk or a replica, and SET + WAIT 1
when one replica has it in memory. It shows the cost of an acknowledgement, and the speed of compiled code.
"""

from __future__ import annotations

import csv
import io
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from holdfast_chaos.cluster.layout import free_ports

from bench import go_driver
from bench.driving import Run
from bench.go_driver import Asked, PeerAbsentError
from bench.load import KEYS, VALUE_BYTES
from tests.integration.process_cluster import eventually

NODES = 3
REQUESTS_A_SECOND = 60_000
"""redis-benchmark takes a number of requests, not a duration. Two cores handle about this many per second."""


class Redis:
    """A running primary with its replicas."""

    name = "Redis"

    def __init__(self, processes: list[subprocess.Popen[bytes]], ports: list[int]) -> None:
        self._processes = processes
        self._ports = ports

    def pids(self) -> dict[str, int]:
        names = ("Redis primary", *(f"Redis replica {n}" for n in range(1, NODES)))
        return {name: process.pid for name, process in zip(names, self._processes, strict=True)}

    def info(self, port: int) -> str:
        with socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
            connection.sendall(b"INFO replication\r\n")
            return connection.recv(1 << 16).decode()

    def is_ready(self) -> bool:
        try:
            return self.info(self._ports[0]).count("state=online") == NODES - 1
        except OSError:
            return False

    def benchmark(self, callers: int, seconds: float) -> dict[str, float]:
        """The requests per second that redis-benchmark reports: {"SET": ..., "GET": ...}."""
        asked = subprocess.run(
            [
                "redis-benchmark", "-p", str(self._ports[0]), "-t", "set,get", "-c", str(callers),
                "-d", str(VALUE_BYTES), "-r", str(KEYS), "-n", str(int(REQUESTS_A_SECOND * seconds)), "--csv",
            ],
            check=True, capture_output=True, text=True,
        )  # fmt: skip
        return rates(asked.stdout)

    def set_wait(self, callers: int, seconds: float, warmup: float) -> Run:
        """Runs SET and WAIT 1 on the same connection, with goload."""
        asked = Asked("redis-set-wait", callers, conns=callers, to_all=False)
        addresses = [f"127.0.0.1:{self._ports[0]}"]
        return go_driver.run(asked, addresses, self.pids(), seconds=seconds, warmup=warmup)


def rates(table: str) -> dict[str, float]:
    """The requests per second by test, from redis-benchmark's CSV."""
    rows = csv.DictReader(line for line in io.StringIO(table) if line.startswith('"'))
    return {row["test"]: float(row["rps"]) for row in rows}


def start(place: Path, port: int, *flags: str) -> subprocess.Popen[bytes]:
    """Starts one server, with the data that the folder holds."""
    place.mkdir(parents=True, exist_ok=True)
    command = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--dir", str(place), "--save", ""]
    command += ["--appendonly", "yes", "--appendfsync", "everysec", *flags]
    with (place / "log").open("ab") as log:
        return subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)


@contextmanager
def running(home: Path) -> Iterator[Redis]:
    """Runs a fresh primary with two replicas, and stops them at the end. Raises PeerAbsentError."""
    if shutil.which("redis-server") is None or shutil.which("redis-benchmark") is None:
        raise PeerAbsentError(f"redis-server or redis-benchmark is not installed: {go_driver.PACKAGES}")
    ports = free_ports(NODES)
    processes: list[subprocess.Popen[bytes]] = []
    try:
        for number, port in enumerate(ports):
            flags = ["--replicaof", "127.0.0.1", str(ports[0])] if number else []
            processes.append(start(home / f"redis-{number}", port, *flags))
        redis = Redis(processes, ports)
        eventually(redis.is_ready, "Redis and its replicas")
        yield redis
    finally:
        for process in processes:
            process.terminate()
        for process in processes:
            process.wait(timeout=30)
