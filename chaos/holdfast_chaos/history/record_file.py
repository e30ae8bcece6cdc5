"""Reads and writes record files.

Invariant: an invoke is flushed before its request is sent, so the file contains every operation that can have
taken effect. This holds if the recorder process is killed, not if the machine fails: nothing is synced.

`record.py` defines the format of the lines.
"""

from __future__ import annotations

from pathlib import Path
from types import TracebackType
from typing import Self

from holdfast_chaos.history.record import Event, Header, Record, Type, encode_event, encode_header, read


class RecordFile:
    """Writes the events of a run to a new record file. It never appends to an existing file."""

    def __init__(self, path: Path, header: Header) -> None:
        """Creates the file and writes the header. Raises FileExistsError if the file exists."""
        self._file = path.open("x", encoding="utf-8", newline="\n")
        self._file.write(encode_header(header) + "\n")
        self._file.flush()
        self._last_ns = 0
        self.events = 0

    def append(self, event: Event) -> None:
        """Writes one event. An invoke is flushed when this returns, so its request may be sent then."""
        assert event.time_ns >= self._last_ns, "the recorder's clock went backwards"
        self._last_ns = event.time_ns
        self.events += 1
        self._file.write(encode_event(event) + "\n")
        if event.type is Type.INVOKE:
            self._file.flush()

    def close(self) -> None:
        """Flushes and closes the file."""
        self._file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<RecordFile {self._file.name}, {self.events} events>"


def load(path: Path) -> Record:
    """Reads a record file. Raises RecordError or OSError."""
    with path.open(encoding="utf-8", newline="\n") as lines:
        return read(lines)
