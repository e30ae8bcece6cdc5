"""Measures how close this process is to its memory limits, and exits when memory runs out.

At the limit of a control group the kernel kills the process. At the other limits an allocation fails, at any
point of the program, and no state can be trusted afterwards.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import mmap
import os
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from holdfast_node.monitoring import heap_trim
from holdfast_node.monitoring.spare_cpu import control_groups

log = logging.getLogger(__name__)

EXIT_OUT_OF_MEMORY: Final = 71
"""The exit status when memory runs out, which is EX_OSERR of sysexits.h."""
PROBE_BYTES: Final = 256 << 20
"""The size of the test allocation that shows whether memory is really exhausted.

If it succeeds, the allocation that failed was absurdly large, perhaps because of a request.
"""

_NO_LIMIT: Final = 1 << 62
"""The threshold above which a cgroup v1 limit means "unlimited"."""


class MemoryUsage(NamedTuple):
    """A limit, and the memory that counts towards it."""

    used_bytes: int
    limit_bytes: int


def nearest_limit(root: Path = Path("/"), setting_bytes: int = 0) -> MemoryUsage | None:
    """Returns the limit with the highest utilization, or None if no limit is known.

    The candidates are the limits of the machine, the control groups, the process and the configuration.
    """
    usages = _read(_of_setting(root, setting_bytes), _of_process(root), _of_machine(root), _of_groups(root))
    return max(usages, key=lambda use: use.used_bytes / max(use.limit_bytes, 1), default=None)


def own_limit(
    root: Path = Path("/"), setting_bytes: int = 0, nodes: int = 1, least_bytes: int = 0
) -> MemoryUsage | None:
    """Returns this process's memory use and the most that it may use, or None if unknown.

    Under the limit of a machine or control group, the process may keep what it has, and shares what is free
    with the host's other `nodes`. Other processes cannot push the limit below `least_bytes`.
    """
    usages = _read(_of_setting(root, setting_bytes))
    for used, limit in _read(_of_process(root)):
        heap_trim.map_large_blocks()  # here, because a limit can be set at any time
        # These limits count the gaps in the heap, of which about half can be used again.
        usages.append(MemoryUsage(used - (heap_trim.free_bytes() // 2 if 4 * used > 3 * limit else 0), limit))
    for own in _read(_resident(root)):
        for used, limit in _read(_of_machine(root), _of_groups(root)):
            share = max(1 / nodes, min(1, own / max(used, 1)))
            most = max(own + int(share * (limit - used)), least_bytes)
            usages.append(MemoryUsage(own, min(most, limit)))
    return min(usages, key=lambda use: use.limit_bytes - use.used_bytes, default=None)


def shared_limit_bytes(root: Path = Path("/")) -> int | None:
    """Returns the memory limit that this process shares with its children, or None if unknown."""
    return min((use.limit_bytes for use in _read(_of_machine(root), _of_groups(root))), default=None)


def resident_bytes(root: Path = Path("/")) -> int:
    """Returns the resident memory of this process without mapped files, or 0 if unknown."""
    return sum(_read(_resident(root)))


def _read[T](*sources: Iterator[T]) -> list[T]:
    """Collects what the sources yield, ignoring sources whose files are missing or malformed."""
    values: list[T] = []
    for source in sources:
        with contextlib.suppress(OSError, ValueError, LookupError):
            values.extend(source)
    return values


def _resident(root: Path) -> Iterator[int]:
    _, resident, of_files, *_ = (root / "proc/self/statm").read_text().split()
    yield (int(resident) - int(of_files)) * mmap.PAGESIZE


def _of_setting(root: Path, setting_bytes: int) -> Iterator[MemoryUsage]:
    if setting_bytes:
        yield MemoryUsage(_number(root / "proc/self/status", "VmRSS:") << 10, setting_bytes)


def _of_process(root: Path) -> Iterator[MemoryUsage]:
    for kind, name in ((resource.RLIMIT_DATA, "VmData:"), (resource.RLIMIT_AS, "VmSize:")):
        if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            yield MemoryUsage(_number(root / "proc/self/status", name) << 10, limit)


def _of_machine(root: Path) -> Iterator[MemoryUsage]:
    total, available = (_number(root / "proc/meminfo", name) << 10 for name in ("MemTotal:", "MemAvailable:"))
    yield MemoryUsage(total - available, total)


def _of_groups(root: Path) -> Iterator[MemoryUsage]:
    """Yields the memory use and limit of each of this process's control groups.

    Only memory that the kernel cannot reclaim counts, so cached files, names and inodes do not. Source:
    cgroup-v2.rst and cgroup-v1/memory.rst in the kernel's Documentation/admin-guide.
    """
    is_lowest = True
    for group, version in control_groups(root, "memory"):
        # A group may have no controller, or be mounted under another name. The others still count.
        if version == 2:
            yield from _read(_of_version_2(root / "sys/fs/cgroup" / group))
        elif (folder := root / "sys/fs/cgroup/memory" / group).is_dir():
            yield from _read(_of_version_1(folder, is_lowest=is_lowest))
            is_lowest = False


def _of_version_1(folder: Path, *, is_lowest: bool) -> Iterator[MemoryUsage]:
    """Yields the memory use and limit of a version 1 control group, if it has a limit.

    The memory.stat of the lowest group also reflects the limits of groups that a container cannot see. Kernel
    memory is left out, because version 1 does not report how much of it is reclaimable.
    """
    limit = min(_limits(folder / "memory.limit_in_bytes"), default=_NO_LIMIT)
    if is_lowest or limit < _NO_LIMIT:
        stat = _stat(folder)
        if (limit := min(limit, stat.get("hierarchical_memory_limit", limit))) < _NO_LIMIT:
            yield MemoryUsage(stat["total_rss"] + stat.get("total_shmem", 0), limit)


def _of_version_2(folder: Path) -> Iterator[MemoryUsage]:
    if limits := [*_limits(folder / "memory.max"), *_limits(folder / "memory.high")]:
        stat = _stat(folder)
        parts = sum(stat.get(name, 0) for name in ("kernel_stack", "pagetables", "percpu", "vmalloc", "slab"))
        kernel = stat.get("kernel", parts) - stat.get("slab_reclaimable", 0)  # older kernels lack the sum
        yield MemoryUsage(
            stat["anon"] + stat.get("shmem", 0) + stat.get("sock", 0) + max(0, kernel), min(limits)
        )


def _limits(file: Path) -> Iterator[int]:
    with contextlib.suppress(FileNotFoundError):
        if (limit := file.read_text().strip()) != "max":
            yield int(limit)


def _stat(folder: Path) -> dict[str, int]:
    lines = (folder / "memory.stat").read_text().splitlines()
    return {name: int(number) for name, number in map(str.split, lines)}


def _number(file: Path, name: str) -> int:
    words = file.read_text().split()
    return int(words[words.index(name) + 1])


def end_when_exhausted() -> None:
    """Makes the process exit when it runs out of memory.

    Call this after logging is set up. Everything that catches an unexpected exception logs it, including the
    event loop, so a log handler is the one place that sees them all.
    """
    logging.getLogger().handlers.insert(0, _Watch())


class _Watch(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        named = (*(record.exc_info or ()), *(record.args or ()))
        if any(map(_is_failed_allocation, named)) and _is_short():
            try:
                log.critical(
                    "node.out_of_memory: the system gives this process no more memory, so it ends. Raise its"
                    " limit, or add nodes"
                )
            finally:
                os._exit(EXIT_OUT_OF_MEMORY)


def _is_failed_allocation(error: object) -> bool:
    return isinstance(error, MemoryError) or (isinstance(error, OSError) and error.errno == errno.ENOMEM)


def _is_short() -> bool:
    try:
        mmap.mmap(-1, PROBE_BYTES, mmap.MAP_PRIVATE).close()
    except OSError, MemoryError:
        return True
    return False
