"""Writes the events of a run to its record file, timestamping all of them with one clock.

It also counts how operations end, to report progress, and knows when a write has last succeeded.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from holdfast._shared import system

from holdfast_chaos.history.operation import WRITES, Ending, ending_of
from holdfast_chaos.history.record import Event, Type
from holdfast_chaos.history.record_file import RecordFile

HARNESS = 0
"""The process number used for notes, which stands for the harness itself."""


class Recorder:
    """Writes events with the time of the recorder's clock."""

    def __init__(self, file: RecordFile) -> None:
        self._file = file
        self._begun = system.monotonic()
        self.counts: Counter[Ending] = Counter()
        self.written_s = 0.0

    def now_ns(self) -> int:
        """Returns the nanoseconds since the start of the record."""
        return int(1e9 * (system.monotonic() - self._begun))

    @property
    def now_s(self) -> float:
        """Seconds since the start of the record."""
        return self.now_ns() / 1e9

    def write(self, process: int, type_: Type, f: str, **fields: Any) -> Event:
        """Writes an event with the current time. An invoke is flushed when this returns."""
        event = Event(process, type_, f, self.now_ns(), **fields)
        self._file.append(event)
        if type_ not in (Type.INVOKE, Type.NOTE):
            self.counts[ending_of(event)] += 1
        if type_ is Type.OK and f in WRITES:
            self.written_s = event.time_ns / 1e9
        return event

    def note(self, f: str, value: Any = None, **fields: Any) -> None:
        """Writes a note event on behalf of the harness."""
        self.write(HARNESS, Type.NOTE, f, value=value, **fields)

    def __repr__(self) -> str:
        return f"<Recorder {dict(self.counts)}>"
