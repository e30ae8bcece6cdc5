"""Shows a running bench on stderr: a table that updates itself on a terminal, otherwise a line per second."""

from __future__ import annotations

import sys
from typing import Self

from rich.console import Console
from rich.live import Live
from rich.table import Table

from holdfast_cli.commands import note
from holdfast_cli.tools.bench.counts import Counts
from holdfast_cli.tools.bench.latencies import Latencies
from holdfast_cli.tools.bench.plan import Plan
from holdfast_cli.tools.bench.summary import errors_text, kinds, ms_text, second_text

# A last second that is shorter than this is not shown.
SHORT_S = 0.5


class Screen:
    """Shows the progress of a running benchmark. Use it as a context manager, which restores the terminal."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._second = 0
        self._live: Live | None = None
        if sys.stderr.isatty():
            self._live = Live(console=Console(stderr=True), auto_refresh=False, transient=True)

    def __enter__(self) -> Self:
        if self._live is not None:
            self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._live is not None:
            self._live.stop()

    def filled(self, written: int) -> None:
        """Shows how many keys are written."""
        self._say(f"writing keys: {written:,} of {self._plan.keys:,}")

    def begins(self) -> None:
        """Announces the warm-up, if there is one."""
        if self._plan.warmup_s:
            self._say(f"warming up for {self._plan.warmup_s:g} s")

    def second(self, counts: Counts, whole: Counts) -> None:
        """Shows the latest second's stats, in the live table or as a line of text."""
        if counts.seconds < SHORT_S:
            return
        self._second += 1
        if self._live is None:
            note(second_text(self._second, counts))
        else:
            self._live.update(table_of(self._title(whole), counts, whole), refresh=True)

    def _title(self, whole: Counts) -> str:
        until = "" if self._plan.seconds is None else f" of {self._plan.seconds:g}"
        return f"{self._second}{until} s; {errors_text(whole)}"

    def _say(self, text: str) -> None:
        if self._live is None:
            note(text)
        else:
            self._live.update(text, refresh=True)

    def __repr__(self) -> str:
        return f"<Screen, {self._second} s>"


def table_of(title: str, second: Counts, whole: Counts) -> Table:
    """Builds the live table: each operation's last second, and its maximum latency and errors so far."""
    table = Table(title=title, title_justify="left", box=None, padding=(0, 2, 0, 0))
    for column in ("LAST SECOND", "OPS/S", "P50 MS", "P99 MS", "MAX MS SO FAR", "ERRORS SO FAR"):
        table.add_column(column, justify="left" if column == "LAST SECOND" else "right")
    for kind in kinds(whole):
        now, ever = second.latencies.get(kind, Latencies()), whole.latencies.get(kind, Latencies())
        errors = sum(count for failed, count in whole.failed.items() if failed.operation == kind)
        rate = now.count / second.seconds if second.seconds else 0
        table.add_row(
            kind, f"{rate:,.0f}", ms_text(now.percentile(50)), ms_text(now.percentile(99)),
            ms_text(ever.max_us if ever.count else None), f"{errors:,}",
        )  # fmt: skip
    return table
