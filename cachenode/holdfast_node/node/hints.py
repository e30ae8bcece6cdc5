"""Hint files: the optional files of a data directory, whose content a node can learn again.

    cluster.news     the cluster metadata that this node received last
    configured.json  the configured node addresses that the cluster already knew; any other is newer
    backup.times     when the latest backups have finished
    differences.json the replicas that this node has found to differ
    memory.json      the memory limits that the other nodes have reported last
    disk.json        the disk capacity for keys that each node has reported last

They are not synced, so a power failure may damage them. While the disk lags, they are written on the file
thread, so that they do not block the event loop.
"""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

from holdfast._shared import atomic_files
from holdfast_raft.node.disk_supervisor import DiskSupervisor

log = logging.getLogger(__name__)


METADATA: Final = "cluster.news"
CONFIGURED: Final = "configured.json"
BACKUP_TIMES: Final = "backup.times"
DIFFERENCES: Final = "differences.json"
MEMORY_LIMITS: Final = "memory.json"
DISK_LIMITS: Final = "disk.json"


class HintsByNode(Protocol):
    """The interface for hint files with one value per node, which simulated nodes provide too."""

    def read_by_node[T](self, name: str, kind: Callable[[Any], T]) -> dict[int, T]: ...
    def write_by_node(self, name: str, values: Mapping[int, object]) -> None: ...


class Hints:
    """Reads and writes the hint files in the directory `path`.

    Args:
        writable_path: Returns the path at which a file may be written.
    """

    def __init__(self, path: Path, writable_path: Callable[[str], Path]) -> None:
        self._path = path
        self._writable_path = writable_path
        self._waiting: dict[str, bytes] = {}
        self.disk: DiskSupervisor | None = None
        """The disk supervisor, which is set once the node is running."""

    def read(self, name: str) -> bytes | None:
        """Returns a file's content, or None if it does not exist. Raises OSError."""
        try:
            return (self._path / name).read_bytes()
        except FileNotFoundError:
            return None

    def read_by_node[T](self, name: str, kind: Callable[[Any], T]) -> dict[int, T]:
        """Reads a hint file that has one value per node, treating an unreadable file as empty."""
        with contextlib.suppress(OSError, ValueError, TypeError, AttributeError):
            return {int(node): kind(value) for node, value in json.loads(self.read(name) or b"{}").items()}
        return {}

    def write_by_node(self, name: str, values: Mapping[int, object]) -> None:
        """Replaces a file with a JSON object that has one value per node."""
        self.write(name, json.dumps(values).encode() + b"\n")

    def write(self, name: str, data: bytes) -> None:
        """Replaces a file, or raises OSError.

        While the disk lags, the write is deferred to the file thread, and a failure is only logged.
        """
        if name in self._waiting:
            self._waiting[name] = data
        elif self.disk is not None and self.disk.is_lagging:
            self._write_later(self.disk, name, data)
        else:
            self._write_now(name, data)

    def _write_later(self, disk: DiskSupervisor, name: str, data: bytes) -> None:
        def ended(error: BaseException | None) -> None:
            if error is not None:
                log.warning("node.hint_not_kept: %s", error)
            if (latest := self._waiting.pop(name)) is not data:
                self._write_later(disk, name, latest)

        self._waiting[name] = data
        disk.on_file_thread(partial(self._write_now, name, data), ended)

    def _write_now(self, name: str, data: bytes) -> None:
        with atomic_files.replacing(self._writable_path(name), is_only_writer=True) as new:
            new.write(data)
