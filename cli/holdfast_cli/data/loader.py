"""Writes the rows of a file, and counts their outcomes."""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from holdfast._admin.clients import adopt_versions, evicts, put_items
from holdfast._shared.retry import is_transient
from holdfast._shared.text_files import TextFileError
from holdfast.client import Client
from holdfast.errors import HoldfastError, Reason, SomeFailedError
from holdfast.types import Outcome

from holdfast_cli.bulk.pipeline import Page, Pipeline, patient
from holdfast_cli.commands import EXIT_ERROR, EXIT_REFUSED, EXIT_UNKNOWN, Options, explain, note
from holdfast_cli.data.evictions import evicted_between, eviction_counters
from holdfast_cli.data.written_keys import Written, WrittenKeys
from holdfast_cli.files.background import BATCH_ROWS, Batch
from holdfast_cli.files.errors import FileError, RowReporter
from holdfast_cli.files.expiry import now_ms, ttl_now_ms
from holdfast_cli.files.load_progress import LoadProgress
from holdfast_cli.files.repeats import Repeats
from holdfast_cli.files.rows import BadRow, Row

# The load stops after this many consecutive transient errors, because further rows would fail too. BUSY
# errors do not count.
FAILURES_MAX: Final = 1000


class LoadStoppedError(Exception):
    """Raised when a load must stop because no further row can be written."""


class Loader:
    """Writes rows and counts them by outcome: loaded, refused, unknown, bad (unreadable), expired.

    `missing` counts the loaded keys that were gone again at the end. Like `bad`, it covers earlier runs too.

    Attributes:
        evicted: How many of the namespace's keys the cluster evicted during the load, or None if unknown.
    """

    _written: WrittenKeys

    def __init__(self, pipeline: Pipeline, progress: LoadProgress, problems: RowReporter) -> None:
        self.counts: Counter[str] = Counter()
        self.namespace = ""
        self.repeats = Repeats()
        self.evicted: int | None = None
        self._pipeline, self._progress = pipeline, progress
        self._problems = problems
        self._consecutive_failures = 0
        self._is_unchecked = False
        self._earlier: Written = []

    def __repr__(self) -> str:
        return f"<Loader {dict(self.counts)}>"

    async def load(self, client: Client, pages: AsyncIterator[Page], options: Options) -> None:
        """Writes all rows, and checks that the cluster has kept them."""
        before = await eviction_counters(options, client)
        stopped: Exception | None = None
        self.namespace = client.namespace
        with tempfile.TemporaryFile() as file, patient(client, options):
            self._written = WrittenKeys(file)
            try:
                await self._pipeline.bind(client)
                await self._pipeline.run(pages, partial(self._write, client), self._show)
            except (LoadStoppedError, FileError, TextFileError) as error:
                stopped = error
            if before is not None and self.counts["loaded"]:
                self.evicted = evicted_between(before, await eviction_counters(options, client))
            if stopped is not None:
                raise stopped
            if self._pipeline.has_resumed or (self.counts["loaded"] and self.evicted != 0):
                self._save_earlier()
                await self._count_missing(client)

    def add_earlier(self, row: Row | BadRow) -> None:
        """Takes a row that an earlier run has dealt with, so that the result holds for the whole file."""
        if isinstance(row, BadRow):
            self._count_bad(row)
            return
        self._earlier.append((row.key, self._pipeline.began_ms + row.ttl_ms if row.ttl_ms else 0))
        if len(self._earlier) == BATCH_ROWS:
            self._save_earlier()

    def _save_earlier(self) -> None:
        if self._earlier:
            self._written.add(self._earlier)
            self._earlier = []

    async def _count_missing(self, client: Client) -> None:
        """Reads the keys back, because the counters include others' keys, and need a monitor's permission."""
        try:
            if await evicts(client):
                self.counts["missing"] = await self._written.count_missing(client)
        except HoldfastError as error:
            self._is_unchecked = True
            note(
                f"cannot check that the keys were not evicted again: {explain(error)}. That needs the"
                " permission read, or a namespace with --noevict"
            )

    def _show(self) -> None:
        self._progress.show(self.counts["loaded"])

    def _count_bad(self, row: BadRow) -> None:
        self.counts["bad"] += 1
        self._problems.add(row.line, row.cause, row.message)

    def _readable(self, batch: Batch) -> dict[bytes, Row]:
        """Reports a batch's unreadable rows, and returns the last readable row for each key."""
        rows: dict[bytes, Row] = {}
        for row in batch:
            if isinstance(row, BadRow):
                self._count_bad(row)
                continue
            self.repeats.add(row.key, row.line)
            if row.key in rows:
                self.counts["loaded"] += 1  # the replaced row counts as loaded
            rows[row.key] = row
        return rows

    async def _write(self, client: Client, batch: Batch) -> bool:
        """This is a `WritePage`."""
        self._save_earlier()  # the keys are checked in the order of their rows
        now, rows = now_ms(), list(self._readable(batch).values())
        alive = [row for row in rows if row.expires_ms is None or row.expires_ms > now]
        self.counts["expired"] += len(rows) - len(alive)
        rows = alive
        await adopt_versions(client, [(row.key, row.value) for row in rows])
        items = [(row.key, (row.value, ttl_now_ms(row))) for row in rows]
        written = [(key, ttl_ms and now + ttl_ms) for key, (_, ttl_ms) in items]
        try:
            if rows:
                await put_items(client, items)
                self._written.add(written)
            self.counts["loaded"] += len(rows)
            self._consecutive_failures = 0
        except SomeFailedError as error:
            for row, outcome in zip(rows, error.outcomes, strict=True):
                self._count(row, outcome)
            return False
        return True

    def _count(self, row: Row, outcome: object) -> None:
        if not isinstance(outcome, HoldfastError):
            self.counts["loaded"] += 1
            self._consecutive_failures = 0
            return
        self.counts["refused" if outcome.outcome is Outcome.REFUSED else "unknown"] += 1
        self._problems.add(row.line, outcome.reason.name, explain(outcome))
        self._consecutive_failures += is_transient(outcome.reason) and outcome.reason is not Reason.BUSY
        is_lasting = outcome.reason in (Reason.UNKNOWN_NAMESPACE, Reason.UNAUTHENTICATED)
        if is_lasting or outcome.field == "namespace" or self._consecutive_failures >= FAILURES_MAX:
            raise LoadStoppedError(explain(outcome))

    def exit_code(self) -> int:
        """Returns the exit code of the most serious outcome."""
        if self.counts["unknown"] or self._is_unchecked:
            return EXIT_UNKNOWN
        if self.counts["refused"] or self.counts["missing"]:
            return EXIT_REFUSED
        return EXIT_ERROR if self.counts["bad"] else 0
