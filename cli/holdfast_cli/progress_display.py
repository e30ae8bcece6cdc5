"""Shows the progress of long-running work, such as a plan or a backup, on stderr."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Self

from rich.console import Console
from rich.progress import BarColumn, Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

from holdfast_cli.commands import note

type Show = Callable[[int, int, str], None]
"""A progress callback with the signature of `ProgressDisplay.show`."""


class ProgressDisplay:
    """Shows progress on stderr: a bar on a terminal, otherwise a line for each new text."""

    def __init__(self, title: str, *, is_quiet: bool = False) -> None:
        """Creates the display. With `is_quiet`, progress is shown only on a terminal."""
        self._is_quiet = is_quiet
        self._title = title
        self._last = ""
        self._is_bar = sys.stderr.isatty()
        self._bar = Progress(
            SpinnerColumn(), TextColumn(title), BarColumn(bar_width=20),
            TextColumn("{task.fields[text]}", markup=False),
            TimeElapsedColumn(), console=Console(stderr=True), transient=True, disable=not self._is_bar,
        )  # fmt: skip
        self._task = self._bar.add_task(title, total=1, text="")

    def __repr__(self) -> str:
        return f"<ProgressDisplay {self._title}: {self._last}>"

    def show(self, done: int, total: int, text: str) -> None:
        """Shows that `done` of `total` units are done, described by `text`."""
        self._bar.update(self._task, completed=done, total=total or 1, text=text)
        if text != self._last and not (self._is_bar or self._is_quiet):
            note(f"{self._title}: {text}")
        self._last = text

    def print(self, text: str) -> None:
        """Prints a line above the bar."""
        if self._is_bar:
            self._bar.console.print(text, markup=False, highlight=False)
        else:
            note(text)

    def __enter__(self) -> Self:
        self._bar.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_bar:  # rich before 14.3 would print an empty line
            self._bar.stop()
