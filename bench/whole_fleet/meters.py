"""Measures what a step costs, and what it does to the nodes and to another client.

Each meter is a context manager that adds its figures to a dict, even if the step fails.
"""

from __future__ import annotations

import os
import random
import threading
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import holdfast

from bench import percentiles, processes
from bench.whole_fleet import records
from bench.whole_fleet.steps import Fleet
from tests.integration.process_cluster import ProcessCluster

Figures = dict[str, Any]
READERS = 64


@contextmanager
def timed(figures: Figures, servers: Collection[int]) -> Iterator[None]:
    """Measures seconds, and the CPU seconds of the servers, this process and its commands together."""

    def of_servers() -> float:
        return sum(map(processes.cpu_seconds_with_children, servers))

    # Metering the servers runs commands, which must not count.
    before, began = of_servers() + sum(os.times()[:4]), time.monotonic()
    try:
        yield
    finally:
        figures["seconds"] = round(time.monotonic() - began, 3)
        figures["cpu_seconds"] = round(sum(os.times()[:4]) + of_servers() - before, 2)


@contextmanager
def of_processes(figures: Figures, fleet: Fleet) -> Iterator[None]:
    """Measures the commands' peak memory, each node's since its start, and each node's writes to disk."""
    pids = [node.pid for node in fleet.cluster.nodes.values()]
    fleet.command_peak_bytes = 0
    before = [*map(processes.written_bytes, pids)]
    try:
        yield
    finally:
        if fleet.command_peak_bytes:
            figures["command_peak_mb"] = fleet.command_peak_bytes // 10**6
        figures["nodes_peak_mb"] = [processes.peak_rss_bytes(pid) // 10**6 for pid in pids]
        figures["nodes_written_mb"] = [
            round((processes.written_bytes(pid) - at) / 1e6, 1) for pid, at in zip(pids, before, strict=True)
        ]


@contextmanager
def of_leaders(figures: Figures, cluster: ProcessCluster) -> Iterator[None]:
    """Counts elections, the planner's transfers of leadership, and the growth in shards.

    Both an election and a transfer begin a term, so only the logs tell them apart.
    """

    def counts() -> dict[str, int]:
        nodes = cluster.nodes.values()
        return {
            "elections": sum(len(node.log_lines("because no leader is heard")) for node in nodes),
            "transfers": sum(len(node.log_lines("because the leader has asked")) for node in nodes),
            "new_shards": len({replica.shard.group for node in nodes for replica in node.replicas()}),
        }

    before = counts()
    try:
        yield
    finally:
        figures |= {name: count - before[name] for name, count in counts().items()}


@contextmanager
def of_reads(figures: Figures, client: holdfast.BlockingClient, devices: int, rate: float) -> Iterator[None]:
    """Reads random devices at a fixed rate. A device may be missing, but must not be wrong.

    Latency counts from when a read was due, and includes the reads that fail.
    """
    took: list[float] = []
    failures: list[str] = []

    def read(due: float) -> None:
        number = random.randrange(devices)
        try:
            desired = client.devices.get_desired(records.name_of(number))
            if desired is not None and not records.desired_of(number).items() <= desired.items():
                failures.append(f"{records.name_of(number)} is wrong")
        except holdfast.HoldfastError as error:
            failures.append(str(error))
        took.append(time.monotonic() - due)

    try:
        with ThreadPoolExecutor(READERS) as pool, _repeated(lambda due: pool.submit(read, due), 1 / rate):
            yield
    finally:
        figures |= {"reads": len(took), "failed_reads": len(failures)}
        if took:
            figures["read_p99_ms"] = round(1e3 * percentiles.at(sorted(took), 99), 1)
            figures["slowest_read_ms"] = round(1e3 * max(took), 1)
        if failures:
            figures["last_read_failure"] = failures[-1]


@contextmanager
def _repeated(call: Callable[[float], object], every_s: float) -> Iterator[None]:
    """Calls a function at a fixed rate in a thread, with the time at which each call was due."""
    is_over = threading.Event()

    def repeat() -> None:
        due = time.monotonic()
        while not is_over.wait((due := due + every_s) - time.monotonic()):
            call(due)

    with ThreadPoolExecutor(1) as pool:
        repeating = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
            repeating.result()
