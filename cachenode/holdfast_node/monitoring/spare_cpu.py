"""Measures how much more CPU time this process could get, from the files of Linux.

That is the least of: the idle time of the CPUs that it may run on, and the unused quota of its control group
and of each group above it (versions 1 and 2). So all other work on the host counts, also in other containers.
A limit above the root that a container sees is not found.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Iterator
from pathlib import Path, PurePosixPath

from holdfast_raft.platform import operating_system

_IDLE, _IOWAIT = 4, 5
"""Columns of /proc/stat."""
_MOUNT = "sys/fs/cgroup"


class SpareCpu:
    """Measures the spare CPU time between successive calls of `percent`."""

    def __init__(self, root: Path = Path("/"), cpus: Collection[int] | None = None) -> None:
        """Creates a meter for the given CPUs, or by default for all that the process may use."""
        self._root = root
        self._cpus = cpus
        self._at = 0.0
        self._unused: dict[object, float] = {}

    def percent(self, now: float) -> int | None:
        """Returns the spare CPU since the last call, as a percentage of one core.

        Returns None on the first call, or if the system does not provide the numbers.
        """
        before, seconds = self._unused, now - self._at
        self._at = now
        try:
            self._unused = dict([self._idle(), *self._quotas(now)])
        except OSError, ValueError, LookupError:
            self._unused = {}
        # The keys name the limits, so a changed limit is not compared with the old one.
        if not before or before.keys() != self._unused.keys() or seconds <= 0:
            return None
        return max(0, round(100 * min(self._unused[key] - before[key] for key in before) / seconds))

    def _idle(self) -> tuple[object, float]:
        """Returns the names of this process's CPUs, and their total idle seconds so far."""
        names = frozenset(f"cpu{number}" for number in self._cpus or operating_system.usable_cpus())
        lines = (self._root / "proc/stat").read_text().splitlines()
        rows = (line.split() for line in lines if line.startswith("cpu"))
        ticks = sum(int(row[_IDLE]) + int(row[_IOWAIT]) for row in rows if row[0] in names)
        return names, ticks / os.sysconf("SC_CLK_TCK")

    def _quotas(self, now: float) -> Iterator[tuple[object, float]]:
        """Yields each control group that has a quota, with a counter of its unused CPU seconds."""
        for group, version, cores in _cpu_quotas(self._root):
            with contextlib.suppress(FileNotFoundError):
                yield (group, cores), cores * now - _used_s(self._root / _MOUNT, group, version)


def machine_id(root: Path = Path("/")) -> str:
    """Returns an id that all processes and containers on one kernel share until it reboots.

    Returns '' if the id is unknown.

    Source: boot_id in the kernel's Documentation/admin-guide/sysctl/kernel.rst.
    """
    try:
        return (root / "proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError, ValueError:
        return ""


def quota_cores(root: Path = Path("/")) -> float | None:
    """Returns the lowest CPU quota of this process's control groups in cores, or None."""
    try:
        return min((cores for *_, cores in _cpu_quotas(root)), default=None)
    except OSError, ValueError:
        return None


def control_groups(root: Path, controller: str) -> Iterator[tuple[PurePosixPath, int]]:
    """Yields this process's control groups and their ancestors, each with its cgroup version."""
    with contextlib.suppress(FileNotFoundError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if not controllers or controller in controllers.split(","):
                own = PurePosixPath(path.lstrip("/"))
                for group in (own, *own.parents):
                    yield group, 1 if controllers else 2


def _cpu_quotas(root: Path) -> Iterator[tuple[PurePosixPath, int, float]]:
    """Yields each control group that has a quota, with its version and the cores that it allows."""
    for group, version in control_groups(root, "cpu"):
        # The files are missing if the group has no CPU controller, or a container mounts it under another
        # name.
        with contextlib.suppress(FileNotFoundError):
            if version == 1:
                folder = root / _MOUNT / "cpu" / group
                if (quota_us := int((folder / "cpu.cfs_quota_us").read_text())) >= 0:
                    yield group, version, quota_us / int((folder / "cpu.cfs_period_us").read_text())
            else:
                quota, period = (root / _MOUNT / group / "cpu.max").read_text().split()
                if quota != "max":
                    yield group, version, int(quota) / int(period)


def _used_s(mount: Path, group: PurePosixPath, version: int) -> float:
    """Returns the CPU seconds that a control group has used."""
    if version == 1:
        return int((mount / "cpuacct" / group / "cpuacct.usage").read_text()) / 1e9
    counts = dict(line.split() for line in (mount / group / "cpu.stat").read_text().splitlines())
    return int(counts["usage_usec"]) / 1e6
