"""The memory of this process: how near it is to a limit, and its end when it gets no more.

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
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from holdfast_node.monitoring.spare_cpu import control_groups

log = logging.getLogger(__name__)

EXIT_OUT_OF_MEMORY: Final = 71
"""EX_OSERR of sysexits.h."""
PROBE_BYTES: Final = 256 << 20
"""If the process can still get so much, a failed allocation was absurd, perhaps because of a request."""

# By version: the folder, the files with limits, and the line of memory.stat that leaves out cached files.
_CONTROL_GROUPS: Final = {
    1: ("sys/fs/cgroup/memory", ("memory.limit_in_bytes",), "total_rss"),
    2: ("sys/fs/cgroup", ("memory.max", "memory.high"), "anon"),
}


class Use(NamedTuple):
    """A limit, and the memory that counts towards it."""

    used_bytes: int
    limit_bytes: int


def nearest_limit(root: Path = Path("/")) -> Use | None:
    """Of machine, control groups and process: the limit of which most is used. None: /proc does not tell."""
    found: list[Use] = []
    for uses in (_of_process(root), _of_machine(root), _of_control_groups(root)):
        with contextlib.suppress(OSError, ValueError, LookupError):
            found.extend(uses)
    return max(found, key=lambda use: use.used_bytes / max(use.limit_bytes, 1), default=None)


def _of_process(root: Path) -> Iterator[Use]:
    for kind, name in ((resource.RLIMIT_DATA, "VmData:"), (resource.RLIMIT_AS, "VmSize:")):
        if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            yield Use(_number(root / "proc/self/status", name) << 10, limit)


def _of_machine(root: Path) -> Iterator[Use]:
    total, available = (_number(root / "proc/meminfo", name) << 10 for name in ("MemTotal:", "MemAvailable:"))
    yield Use(total - available, total)


def _of_control_groups(root: Path) -> Iterator[Use]:
    for group, version in control_groups(root, "memory"):
        mount, files, name = _CONTROL_GROUPS[version]
        for file in files:
            with contextlib.suppress(FileNotFoundError):  # no controller, or mounted under another name
                if (limit := (root / mount / group / file).read_text().strip()) != "max":
                    yield Use(_number(root / mount / group / "memory.stat", name), int(limit))


def _number(file: Path, name: str) -> int:
    words = file.read_text().split()
    return int(words[words.index(name) + 1])


def end_when_exhausted() -> None:
    """From now on a lack of memory ends the process. Call it after the log is set up.

    Whatever catches an unexpected exception logs it, also the event loop and Tornado. So the log is the one
    place that sees them all.
    """
    logging.getLogger().handlers.insert(0, _Watch())
    threading.excepthook = lambda failed: log.error("node.thread_failed", exc_info=failed.exc_value)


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


def _is_failed_allocation(problem: object) -> bool:
    return isinstance(problem, MemoryError) or (
        isinstance(problem, OSError) and problem.errno == errno.ENOMEM
    )


def _is_short() -> bool:
    try:
        mmap.mmap(-1, PROBE_BYTES, mmap.MAP_PRIVATE).close()
    except (OSError, MemoryError):
        return True
    return False
