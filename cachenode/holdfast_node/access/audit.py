"""The audit log of a node: JSON lines in a file, written by a thread.

Records wait in memory for at most FLUSH_S, so a crash can lose the last ones. While the file cannot be
written they are kept, up to WAITING_MAX. What is dropped is counted in a record of its own. The file is
opened for each write, so it may be moved or deleted at any time. Like any log, it has only the
prefix and a hash of a key.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from holdfast._redaction import redact
from holdfast._shared import system
from holdfast._shared.logged_keys import logged_key
from holdfast.errors import Reason, error
from holdfast_raft.platform import operating_system

from holdfast_node.config import AuditConfig

log = logging.getLogger(__name__)

FLUSH_S = 0.1
WAITING_MAX = 100_000
REFUSALS_A_SECOND = 100
"""The number of refusals recorded per caller each second.

The limit for all callers together is ten times as high. Further refusals are only counted, because anybody
can cause them.
"""

Record = tuple[float, str, dict[str, Any]]


class AuditLog:
    """Buffers audit records and appends them to the log file.

    Attributes:
        write_error: The error message of the last write, or an empty string if it succeeded.
        dropped: The number of records lost since the process started.
    """

    def __init__(self, config: AuditConfig, node: int) -> None:
        self.write_error = ""
        self.dropped = 0
        self._config = config
        self._node = node
        self._waiting: list[Record] = []
        self._omitted: Counter[str] = Counter()  # unreported omissions, by event
        self._second = 0
        self._refusals: Counter[str | None] = Counter()  # per user in `_second`; None is the total
        self._has_work = asyncio.Event()
        self._is_closing = False

    def check_capacity(self) -> None:
        """Raises HoldfastError if an audited action must be refused because it cannot be recorded.

        Call this before the action.
        """
        if self._config.when_full != "refuse":
            return
        if self.write_error:
            message = (
                f"node {self._node} cannot write its audit log, and this call must be audited: free space on"
                " its disk"
            )
            raise error(Reason.DISK_FULL, message)
        if len(self._waiting) > WAITING_MAX // 2:
            raise error(Reason.BUSY, "the audit log is behind", retry_after_ms=int(1000 * FLUSH_S))

    def record(self, event: str, fields: dict[str, Any]) -> None:
        """Queues a record. The values of `fields` must be JSON values, or keys as bytes."""
        self._has_work.set()
        if len(self._waiting) < WAITING_MAX:
            self._waiting.append((system.wall(), event, fields))
        else:
            self.dropped += 1
            self._omitted[event] += 1

    def record_refusal(self, fields: dict[str, Any]) -> None:
        """Queues a record of a refused call, or only counts it if there are too many."""
        second, user, counts = int(system.monotonic()), fields["user"], self._refusals
        if second != self._second:
            self._second = second
            counts.clear()
        is_flood = counts[user] >= REFUSALS_A_SECOND or counts[None] >= 10 * REFUSALS_A_SECOND
        if is_flood or len(self._waiting) > WAITING_MAX // 4:
            self._omitted["refused"] += 1
            self._has_work.set()
        else:
            counts.update((user, None))
            self.record("refused", fields)

    async def run(self) -> None:
        """Flushes records until `close` is called, and then flushes one last time."""
        while not self._is_closing:
            await self._has_work.wait()
            self._has_work.clear()
            await self._flush()
            await asyncio.sleep(0 if self._is_closing else FLUSH_S)
        await self._flush()

    def close(self) -> None:
        """Tells `run` to flush the remaining audit records and return."""
        self._is_closing = True
        self._has_work.set()

    async def _flush(self) -> None:
        if self._omitted and not self.write_error:
            self._waiting.append((system.wall(), "left_out", {"counts": dict(self._omitted)}))
            self._omitted.clear()
        records = self._waiting[: 100 if self.write_error else None]
        if not records:
            return
        try:
            await asyncio.to_thread(self._append, records)
        except OSError as exc:
            if not self.write_error:
                log.error("audit.write_failed file=%s: %s", self._config.file, exc)  # noqa: TRY400 - no defect
            self.write_error = f"the audit log {self._config.file} cannot be written: {exc.strerror}"
        else:
            if self.write_error:
                log.info("audit.resumed file=%s", self._config.file)
            self.write_error = ""
            del self._waiting[: len(records)]
        if self._waiting or self._omitted:
            self._has_work.set()

    def _append(self, records: list[Record]) -> None:
        """Appends the records to the audit log file, writing either all of them or none."""
        path = self._config.file
        is_regular = path.is_file()
        if is_regular and path.stat().st_size >= self._config.file_bytes_max:
            _rotate(path, self._config.files_max)
        data = memoryview("".join(map(self._line, records)).encode())
        file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        size = os.fstat(file).st_size
        try:
            while data:
                data = data[os.write(file, data) :]
            if path.is_file():
                operating_system.sync_data(file)
        except OSError:
            with contextlib.suppress(OSError):
                os.ftruncate(file, size)
            raise
        finally:
            os.close(file)

    def _line(self, record: Record) -> str:
        at, event, fields = record
        when = datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")
        if event != "write":  # in a write, the caller chooses only the keys
            # The names in a successful action are real names, however random they look.
            fields = _redacted(fields, guess=fields.get("result") != "OK")
        return (
            json.dumps({"time": when, "node": self._node, "event": event, **fields}, default=logged_key)
            + "\n"
        )


def _redacted(value: Any, *, guess: bool) -> Any:
    """Returns the value with secrets redacted from all of its strings."""
    if isinstance(value, dict):
        return {_redacted(name, guess=guess): _redacted(each, guess=guess) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_redacted(each, guess=guess) for each in value]
    return redact(value, guess=guess) if isinstance(value, str) else value


def _rotate(path: Path, files_max: int) -> None:
    names = [path, *(path.with_name(f"{path.name}.{number}") for number in range(1, files_max))]
    for number in reversed(range(1, files_max)):
        with contextlib.suppress(FileNotFoundError):
            names[number - 1].replace(names[number])
