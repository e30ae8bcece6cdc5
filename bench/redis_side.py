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
from array import array
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import NamedTuple

from holdfast_chaos.cluster.layout import free_ports

from bench import go_driver
from bench.driving import Run
from bench.go_driver import Asked, PeerAbsentError
from bench.load import KEYS, VALUE_BYTES
from bench.turns import Driver
from tests.integration.process_cluster import eventually

NODES = 3
REQUESTS_A_SECOND = 60_000
"""redis-benchmark takes a number of requests, not a duration. Two cores handle about this many per second."""
FILL_S = 2.0
"""Its keys are random, so it must write many more than there are."""
SET_WAIT = "redis-set-wait"


class Redis:
    """A running primary with its replicas."""

    name = "Redis"
    settle_s = 0.0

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

    def processes(self) -> list[int]:
        return [process.pid for process in self._processes]

    def terms(self) -> dict[str, float]:
        """None: nothing elects another primary."""
        return {}

    def driven(self, load: Asked, warmup: float, *, fill: bool) -> AbstractContextManager[Driver]:
        """Starts goload for SET with WAIT 1, and otherwise redis-benchmark."""
        if load.load == SET_WAIT:
            return go_driver.driven(load, [f"127.0.0.1:{self._ports[0]}"], self.pids(), warmup=warmup)
        if fill:
            OwnBenchmark(self._ports[0], "SET", load.callers).measure(FILL_S)
        benchmark = OwnBenchmark(self._ports[0], load.load, load.callers)
        benchmark.measure(warmup)
        return nullcontext(benchmark)


class OwnBenchmark(NamedTuple):
    """redis-benchmark, which is started for each measurement and gives only a rate."""

    port: int
    command: str
    callers: int

    def processes(self) -> list[int]:
        return []

    def measure(self, seconds: float) -> Run:
        requests = max(self.callers, int(REQUESTS_A_SECOND * seconds))
        asked = subprocess.run(
            [
                "redis-benchmark", "-p", str(self.port), "-t", self.command, "-c", str(self.callers),
                "-d", str(VALUE_BYTES), "-r", str(KEYS), "-n", str(requests), "--csv",
            ],
            check=True, capture_output=True, text=True,
        )  # fmt: skip
        return Run(requests, 0, requests / rates(asked.stdout)[self.command], array("d"), {}, [])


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
