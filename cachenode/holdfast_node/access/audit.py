"""The audit log of a node: JSON lines in a file, written by a thread.

Records wait in memory for at most FLUSH_S, so a crash can lose the last ones. While the file cannot be
written they are kept, up to WAITING_MAX. What is dropped is counted in a record of its own. The file is
opened for each write, so it may be moved or deleted at any time.
"""

from __future__ import annotations

import asyncio
import base64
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
from holdfast.errors import Reason, error
from holdfast_raft.platform import operating_system

from holdfast_node.config import AuditConfig

log = logging.getLogger(__name__)

FLUSH_S = 0.1
WAITING_MAX = 100_000
REFUSALS_A_SECOND = 100
"""For each caller, and ten times as many in all. Further ones are only counted: anybody can cause them."""

Record = tuple[float, str, dict[str, Any]]


class AuditLog:
    """See the module docstring.

    Attributes:
        problem: why the last write has failed; empty if it has not.
        dropped: records that were lost, since this process started.
    """

    def __init__(self, config: AuditConfig, node: int) -> None:
        self.problem = ""
        self.dropped = 0
        self._config = config
        self._node = node
        self._waiting: list[Record] = []
        self._left_out: Counter[str] = Counter()  # by event, not reported yet
        self._second = 0
        self._refusals: Counter[str | None] = Counter()  # in that second, by user; None: all
        self._has_work = asyncio.Event()
        self._is_closing = False

    def check_room(self) -> None:
        """Call before an act that must be recorded. Raises HoldfastError if it has to be refused."""
        if self._config.when_full != "refuse":
            return
        if self.problem:
            message = (
                f"node {self._node} cannot write its audit log, and this call must be audited: free space on"
                " its disk"
            )
            raise error(Reason.DISK_FULL, message)
        if len(self._waiting) > WAITING_MAX // 2:
            raise error(Reason.BUSY, "the audit log is behind", retry_after_ms=int(1000 * FLUSH_S))

    def record(self, event: str, fields: dict[str, Any]) -> None:
        """Adds a line. Values are JSON, or bytes."""
        self._has_work.set()
        if len(self._waiting) < WAITING_MAX:
            self._waiting.append((system.wall(), event, fields))
        else:
            self.dropped += 1
            self._left_out[event] += 1

    def record_refusal(self, fields: dict[str, Any]) -> None:
        """As `record`, at a limited rate."""
        second, user, counts = int(system.monotonic()), fields["user"], self._refusals
        if second != self._second:
            self._second = second
            counts.clear()
        is_flood = counts[user] >= REFUSALS_A_SECOND or counts[None] >= 10 * REFUSALS_A_SECOND
        if is_flood or len(self._waiting) > WAITING_MAX // 4:
            self._left_out["refused"] += 1
            self._has_work.set()
        else:
            counts.update((user, None))
            self.record("refused", fields)

    async def run(self) -> None:
        """Writes until `close`, and once more after it."""
        while not self._is_closing:
            await self._has_work.wait()
            self._has_work.clear()
            await self._flush()
            await asyncio.sleep(0 if self._is_closing else FLUSH_S)
        await self._flush()

    def close(self) -> None:
        """Lets `run` end."""
        self._is_closing = True
        self._has_work.set()

    async def _flush(self) -> None:
        if self._left_out and not self.problem:
            self._waiting.append((system.wall(), "left_out", {"counts": dict(self._left_out)}))
            self._left_out.clear()
        records = self._waiting[: 100 if self.problem else None]
        if not records:
            return
        try:
            await asyncio.to_thread(self._append, records)
        except OSError as problem:
            if not self.problem:
                log.error("audit.write_failed file=%s: %s", self._config.file, problem)  # noqa: TRY400 - no defect
            self.problem = f"the audit log {self._config.file} cannot be written: {problem.strerror}"
        else:
            if self.problem:
                log.info("audit.resumed file=%s", self._config.file)
            self.problem = ""
            del self._waiting[: len(records)]
        if self._waiting or self._left_out:
            self._has_work.set()

    def _append(self, records: list[Record]) -> None:
        """Writes all records or none."""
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
        if event != "write":  # in which the caller has chosen only the keys
            # The names in an act that has succeeded are real ones, however random they look.
            fields = _shown(fields, guess=fields.get("result") != "OK")
        return json.dumps({"time": when, "node": self._node, "event": event, **fields}, default=_text) + "\n"


def _shown(value: Any, *, guess: bool) -> Any:
    """The value without secrets in its texts."""
    if isinstance(value, dict):
        return {_shown(name, guess=guess): _shown(each, guess=guess) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_shown(each, guess=guess) for each in value]
    return redact(value, guess=guess) if isinstance(value, str) else value


def _text(data: bytes) -> str:
    """A key as the command line takes it, unless it is a secret."""
    with contextlib.suppress(UnicodeDecodeError):
        if not data.startswith(b"base64:"):
            return redact(data.decode(), guess=False)
    return f"base64:{base64.b64encode(data).decode()}"


def _rotate(path: Path, files_max: int) -> None:
    names = [path, *(path.with_name(f"{path.name}.{number}") for number in range(1, files_max))]
    for number in reversed(range(1, files_max)):
        with contextlib.suppress(FileNotFoundError):
            names[number - 1].replace(names[number])
