"""Shows a progress bar on the terminal during a long transfer, and prints errors above it."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, BinaryIO, Self

from holdfast._redaction import redact

from holdfast_cli.commands import note

if TYPE_CHECKING:
    from rich.progress import Progress

_BETWEEN_UPDATES_S = 0.1


class LoadProgress:
    """A progress bar that shows the fraction done, the number of rows or other items, and their rate."""

    def __init__(
        self, total: int | None, done: Callable[[], int], doing: str = "loading", things: str = "rows"
    ) -> None:
        """Prepares the display. `total` is what `done` will return at the end, or None if that is unknown."""
        self._total, self._done, self._doing, self._things = total, done, doing, things
        self._bar: Progress | None = None
        self._began = self._shown = time.monotonic()

    def __repr__(self) -> str:
        return f"<LoadProgress {self._done()} of {self._total}>"

    def __enter__(self) -> Self:
        if sys.stderr.isatty():
            from rich.console import Console
            from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn

            self._bar = Progress(
                TextColumn(self._doing), BarColumn(), TaskProgressColumn(), TextColumn("{task.fields[rows]}"),
                TimeRemainingColumn(), console=Console(stderr=True), transient=True,
                redirect_stdout=False,
            )  # fmt: skip
            self._bar.add_task("load", total=self._total, rows="")
            self._bar.start()
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, _problem: BaseException | None, _trace: TracebackType | None
    ) -> None:
        if self._bar is not None:
            self._bar.stop()
            self._bar = None

    def show(self, rows: int) -> None:
        """Updates the progress bar with the row count and rate, at most ten times a second."""
        now = time.monotonic()
        if self._bar is None or now < self._shown + _BETWEEN_UPDATES_S:
            return
        self._shown = now
        rate = rows / (now - self._began)
        self._bar.update(
            self._bar.task_ids[0], completed=self._done(), rows=f"{rows:,} {self._things}, {rate:,.0f}/s"
        )

    def report(self, text: str) -> None:
        """Prints a line to stderr, above the bar."""
        if self._bar is None:
            note(text)
        else:
            self._bar.console.print(redact(text, guess=False), markup=False, highlight=False, soft_wrap=True)


def size_of(source: BinaryIO) -> int | None:
    """Returns the size of a regular file, or None for a pipe or an empty file."""
    try:
        return os.fstat(source.fileno()).st_size or None
    except OSError, ValueError:
        return None
