"""Runs three etcd members on loopback, with fsync on and default settings."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

from holdfast_chaos.cluster.layout import free_ports

from bench import go_driver
from bench.driving import Driver
from bench.go_driver import GoLoad
from tests.integration.process_cluster import eventually

MEMBERS = 3


class Etcd:
    """A running etcd cluster."""

    name = "etcd"
    settle_s = 0.3
    """The time that the members get to reconnect, which they do after a freeze of 5 s.

    A get that is sent meanwhile stops all gets for 7 s.
    """

    def __init__(self, processes: list[subprocess.Popen[bytes]], ports: list[int]) -> None:
        self._processes = processes
        self._ports = ports

    def _status(self, port: int) -> dict[str, Any]:
        request = urllib.request.Request(f"http://127.0.0.1:{port}/v3/maintenance/status", data=b"{}")
        with urllib.request.urlopen(request, timeout=5) as response:
            status: dict[str, Any] = json.load(response)
            return status

    def leader(self) -> int:
        """Returns the index of the member that leads."""
        statuses = [self._status(port) for port in self._ports]
        members = [each["header"]["member_id"] for each in statuses]
        return members.index(statuses[0]["leader"])

    def terms(self) -> dict[str, float]:
        return {"etcd": max(int(self._status(port)["raftTerm"]) for port in self._ports)}

    def is_ready(self) -> bool:
        for process in self._processes:
            assert process.poll() is None, "a member of etcd ended by itself"
        try:
            leaders = {self._status(port).get("leader", "0") for port in self._ports}
        except OSError:
            return False
        return len(leaders) == 1 and leaders != {"0"}

    def pids(self) -> dict[str, int]:
        leader = self.leader()
        return {
            f"etcd {number + 1}" if number != leader else "etcd leader": process.pid
            for number, process in enumerate(self._processes)
        }

    def processes(self) -> list[int]:
        return [process.pid for process in self._processes]

    def driven(self, load: GoLoad, warmup: float, *, fill: bool) -> AbstractContextManager[Driver]:
        """Starts goload. etcd's client calls all members in turn."""
        addresses = [f"127.0.0.1:{port}" for port in self._ports]
        return go_driver.driven(load, addresses, self.pids(), warmup=warmup, fill=fill)


@contextmanager
def running(home: Path) -> Iterator[Etcd]:
    """Runs a fresh cluster, and stops it at the end. Raises PeerAbsentError."""
    program = go_driver.built("etcd")
    ports = free_ports(2 * MEMBERS)
    clients, peers = ports[:MEMBERS], ports[MEMBERS:]
    cluster = ",".join(f"m{n}=http://127.0.0.1:{peers[n]}" for n in range(MEMBERS))
    processes: list[subprocess.Popen[bytes]] = []
    try:
        for number in range(MEMBERS):
            place = home / f"etcd-{number}"
            place.mkdir(parents=True)
            flags = {
                "name": f"m{number}",
                "data-dir": str(place / "data"),
                "listen-client-urls": f"http://127.0.0.1:{clients[number]}",
                "advertise-client-urls": f"http://127.0.0.1:{clients[number]}",
                "listen-peer-urls": f"http://127.0.0.1:{peers[number]}",
                "initial-advertise-peer-urls": f"http://127.0.0.1:{peers[number]}",
                "initial-cluster": cluster,
                "initial-cluster-state": "new",
                "initial-cluster-token": "bench",
            }
            with (place / "log").open("wb") as log:
                processes.append(
                    subprocess.Popen(
                        [program, *(f"--{name}={value}" for name, value in flags.items())],
                        stdout=log,
                        stderr=log,
                        stdin=subprocess.DEVNULL,
                    )
                )
        etcd = Etcd(processes, clients)
        eventually(etcd.is_ready, "etcd has a leader")
        yield etcd
    finally:
        for process in processes:
            process.kill()  # a leader that is asked to end tries for seconds to hand over
        for process in processes:
            process.wait(timeout=30)
