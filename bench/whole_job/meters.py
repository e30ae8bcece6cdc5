"""Measures what a part of the run costs, and what the fleet's users notice meanwhile.

Each meter is a context manager that adds its figures to a dict, even if the part fails.
"""

from __future__ import annotations

import json
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from bench import processes
from bench.whole_job import database
from bench.whole_job.site import Site

Figures = dict[str, Any]
SAMPLE_S, PROGRESS_S = 1.0, 60.0


class Rates(NamedTuple):
    """The steady load: reads, syncs and changes of the table in a second."""

    reads: float
    syncs: float
    changes: float


@contextmanager
def repeated(call: Callable[[], object], every_s: float) -> Iterator[None]:
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.wait(every_s):
            call()

    with ThreadPoolExecutor(1) as pool:
        repeating = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
            repeating.result()


@contextmanager
def of_load(figures: Figures, site: Site, rates: Rates, *, is_filled: bool) -> Iterator[None]:
    """Runs the steady load. A read or sync that returns wrong settings fails the part."""
    state = site.state
    words = site.goload(
        "steady", keys=state.devices, rate=rates.reads, syncs=rates.syncs, filling=not is_filled
    )
    with (
        site.database() as connection,
        subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as load,
    ):
        change = database.changer(connection, state.devices, state.sites)
        try:
            with repeated(change, 1 / rates.changes if rates.changes else threading.TIMEOUT_MAX):
                yield
        except BaseException:
            load.terminate()  # it prints what it has, without waiting for the cluster
            raise
        finally:
            figures |= json.loads(load.communicate()[0] or "{}")
    assert not load.returncode, "the steady load has failed, or has seen wrong settings"


class _Usage(NamedTuple):
    cpu_s: float = 0
    resident: int = 0
    peak: int = 0


def _usage_of(pid: int) -> _Usage:
    meters = processes.cpu_seconds, processes.rss_bytes, processes.peak_rss_bytes
    return _Usage(*(meter(pid) for meter in meters))


def disk_bytes(folder: Path) -> int:
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                total += 512 * Path(parent, name).stat().st_blocks
    return total


class _Sampler:
    """Follows the nodes and the worker by sampling, because a part may replace their processes."""

    def __init__(self, site: Site) -> None:
        self._site, self._disk_peaks = site, [0] * len(site.nodes)
        self._usages: list[dict[int, _Usage]] = [{} for _ in (*site.nodes, site.worker)]
        self.sample()
        self._first = {pid: usage for usages in self._usages for pid, usage in usages.items()}
        for pid in self._first:
            Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak of resident memory

    def sample(self) -> None:
        site = self._site
        for usages, each in zip(self._usages, (*site.nodes, site.worker), strict=True):
            with suppress(OSError):  # it has ended
                if (process := each.process) and process.returncode is None:
                    usages[process.pid] = _usage_of(process.pid)
        self._disks = [disk_bytes(node.spec.folder / "data") for node in site.nodes]
        self._disk_peaks = [*map(max, self._disk_peaks, self._disks, strict=False)]

    def figures(self) -> Figures:
        *nodes, worker = map(self._total, self._usages)
        return {
            "nodes_cpu_s": [round(node.cpu_s) for node in nodes],
            "nodes_mb": [node.resident // 10**6 for node in nodes],
            "nodes_peak_mb": [node.peak // 10**6 for node in nodes],
            "nodes_disk_mb": [size // 10**6 for size in self._disks],
            "nodes_disk_peak_mb": [size // 10**6 for size in self._disk_peaks],
            "resident_bytes_per_device": max(node.resident for node in nodes) // self._site.state.devices,
            "worker_cpu_s": round(worker.cpu_s),
            "worker_peak_mb": worker.peak // 10**6,
        }

    def _total(self, usages: dict[int, _Usage]) -> _Usage:
        total = _Usage()
        for pid, last in [*usages.items()]:
            first = self._first.get(pid, _Usage())
            cpu_s = total.cpu_s + last.cpu_s - first.cpu_s
            total = _Usage(cpu_s, last.resident, max(total.peak, last.peak))
        return total


@contextmanager
def of_processes(figures: Figures, site: Site, report: Callable[[Figures], None]) -> Iterator[None]:
    """Measures time, CPU, memory, disk and elections, and reports the figures so far once a minute."""

    def counters() -> dict[str, float]:
        logs = [node.spec.log for node in site.nodes if node.spec.log.exists()]
        return {
            "postgres_cpu_s": sum(map(processes.cpu_seconds_with_children, site.postgres.pids.values())),
            "machine_written_mb": processes.disk_written_bytes(site.folder) / 1e6,
            "elections": sum(log.read_bytes().count(b"because no leader is heard") for log in logs),
        }

    def so_far() -> Figures:
        return {"seconds": round(time.monotonic() - began, 1), **sampler.figures()}

    sampler, before, began = _Sampler(site), counters(), time.monotonic()
    try:
        with repeated(sampler.sample, SAMPLE_S), repeated(lambda: report(so_far()), PROGRESS_S):
            yield
    finally:
        sampler.sample()
        figures |= so_far() | {name: round(count - before[name]) for name, count in counters().items()}
