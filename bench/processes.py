"""CPU time and memory of other processes.

Rates depend on what else the machine does. CPU time per operation depends on it much less, so it is reported
too.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

PAGE = os.sysconf("SC_PAGE_SIZE")


def cpu_seconds(pid: int) -> float:
    """Returns the user and system CPU time of all threads of a process, without its children."""
    return time.clock_gettime(~pid << 3 | 2)  # as clock_getcpuclockid(3); /proc counts only in steps of 10 ms


def cpu_seconds_with_children(pid: int) -> float:
    """Returns the CPU time of a process and its children, including those that have ended."""
    seconds = cpu_seconds(pid)
    for child in children(pid):
        with suppress(OSError):  # it has just ended, and counts below
            seconds += cpu_seconds(child)
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    return seconds + sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def children(pid: int) -> list[int]:
    """Returns the ids of a process's children."""
    pgrep = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, text=True, check=False)
    return [*map(int, pgrep.stdout.split())]


def rss_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * PAGE


def peak_rss_bytes(pid: int) -> int:
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024
    return rss_bytes(pid)


def disk_written_bytes(folder: Path) -> int:
    """Returns the bytes that all processes have written to the block device of a folder.

    The count in /proc/PID/io can be many times too high: each small synced write counts as a whole folio.
    """
    device = folder.stat().st_dev
    return 512 * int(
        Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]
    )


class StealMeter:
    """Measures the share of the CPU time that the host of a virtual machine has given to others."""

    def __init__(self) -> None:
        self._before = self._ticks()

    def _ticks(self) -> list[int]:
        return [*map(int, Path("/proc/stat").read_text().split()[1:9])]

    def __str__(self) -> str:
        ticks = [now - before for now, before in zip(self._ticks(), self._before, strict=True)]
        return f"{ticks[-1] / max(1, sum(ticks)):.0%} of the CPU stolen by the host"


class CpuMeter:
    """Measures the CPU time of several processes."""

    def __init__(self, pids: Mapping[str, int], *, with_children: bool = False) -> None:
        self._read = cpu_seconds_with_children if with_children else cpu_seconds
        self._pids = dict(pids)
        self._before: dict[str, float] = {}
        self.start()

    def start(self) -> None:
        """Restarts the measurement."""
        self._before = {name: self._read(pid) for name, pid in self._pids.items()}

    def seconds(self) -> dict[str, float]:
        """Returns the CPU time of each process since `start`, by name."""
        return {name: self._read(pid) - self._before[name] for name, pid in self._pids.items()}
