"""Adds the rows of a source to the cache, unless it has them, and counts the outcomes."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from contextlib import aclosing
from datetime import timedelta
from functools import partial
from typing import Any, Final

from holdfast._shared.cached_values import jittered
from holdfast._shared.retry import is_unstored
from holdfast.client import Client
from holdfast.errors import (
    BusyError,
    ConditionFailedError,
    InvalidError,
    UnknownOutcomeError,
)
from holdfast.patterns._caching import caching

from holdfast_cli.bulk.pipeline import Pipeline, all_of
from holdfast_cli.commands import note
from holdfast_cli.data.written_keys import Written, WrittenKeys
from holdfast_cli.files.expiry import now_ms, ttl_now_ms
from holdfast_cli.files.rows import BadRow, Row
from holdfast_cli.warm.sources import Pages

JITTER: Final = 0.1
NOTE_EVERY_S: Final = 10.0
BAD_SHOWN: Final = 10


class Warming:
    """One run of `holdfast warm`."""

    page_rows_max = 200

    def __init__(self, pipeline: Pipeline, ttl_ms: int, stale_ms: int) -> None:
        self.counts = {"added": 0, "present": 0, "changed": 0, "bad": 0}
        self._pipeline, self._ttl_ms, self._stale_ms = pipeline, ttl_ms, stale_ms
        self._noted_at = time.monotonic()
        self._added_file = tempfile.TemporaryFile()  # noqa: SIM115 - see `close`
        self._added = WrittenKeys(self._added_file)

    def close(self) -> None:
        self._added_file.close()

    async def count_missing(self, client: Client) -> int:
        """Returns how many keys it has added that are gone before their time."""
        return await self._added.count_missing(client)

    def has_stored_nothing(self) -> bool:
        """Returns whether this run has neither added nor found a key, and did not resume an earlier run."""
        return not (self.counts["added"] or self.counts["present"] or self._pipeline.has_resumed)

    async def run(self, client: Client, read: Callable[[Any], Pages]) -> None:
        """Writes the pages that `read` yields after a position."""
        await self._pipeline.bind(client)
        async with aclosing(read(self._pipeline.position)) as pages:
            await self._pipeline.run(pages, partial(self._write, client), self._show)

    def _show(self) -> None:
        if time.monotonic() >= self._noted_at + NOTE_EVERY_S:
            self._noted_at = time.monotonic()
            note(self._progress())

    def _progress(self) -> str:
        left_s = self._pipeline.seconds_left
        return self.summary() + (f", about {timedelta(seconds=round(left_s))} left" if left_s else "")

    async def _write(self, client: Client, page: list[Row | BadRow]) -> bool:
        """This is a `WritePage`."""
        for row in page:
            if isinstance(row, BadRow):
                self._skip(f"line {row.line}: {row.message}" if row.line else row.message)
        return await self._store_all(client, [row for row in page if isinstance(row, Row)])

    async def _store_all(self, client: Client, rows: list[Row]) -> bool:
        added: Written = []
        await all_of(self._store(client, row, added) for row in rows)
        self._added.add(added)
        return True

    async def _store(self, client: Client, row: Row, added: Written) -> None:
        ttl_ms = ttl_now_ms(row) or (
            self._ttl_ms and jittered(self._ttl_ms, row.key, JITTER) + self._stale_ms
        )
        expires_ms = ttl_ms and now_ms() + ttl_ms
        try:
            outcome = await self._put(caching(client), row, ttl_ms)
            self.counts[outcome] += 1
            if outcome == "added":
                added.append((row.key, expires_ms))
        except (ConditionFailedError, UnknownOutcomeError) as error:
            if not error.revision:
                raise
            self.counts["present"] += 1
        except BusyError as error:
            if not is_unstored(error):
                raise
            self.counts["present"] += 1  # the queue of write-behind has a newer value, or a removal
        except InvalidError as error:
            self._skip(f"{row.key[:80]!r}: {error.message}")

    async def _put(self, client: Client, row: Row, ttl_ms: int) -> str:
        """Writes a row, and returns the name of the count that it belongs to."""
        await client.put(row.key, row.value, ttl_ms=ttl_ms, if_absent=True)
        return "added"

    def _skip(self, why: str) -> None:
        self.counts["bad"] += 1
        if self.counts["bad"] <= BAD_SHOWN:
            note(f"skipped {why}")

    def summary(self) -> str:
        changed = ", {changed} changed meanwhile" if self.counts["changed"] else ""
        return f"{{added}} added, {{present}} already there{changed}, {{bad}} skipped".format(**self.counts)
