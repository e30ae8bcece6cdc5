"""Writes a source's rows to the cache at a limited rate, and saves a position to resume from.

Invariant: the saved position never passes a row that has no outcome yet.

The rate limiter waits before reading a page, not between reading and writing it, so that keys from a cluster
are as fresh as possible.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
from pathlib import Path
from typing import Any, Final

from holdfast._shared.cached_values import jittered
from holdfast._shared.retry import is_unstored
from holdfast.client import Client
from holdfast.errors import (
    BusyError,
    ConditionFailedError,
    HoldfastError,
    InvalidError,
    Reason,
    UnknownOutcomeError,
)
from holdfast.patterns._caching import caching

from holdfast_cli.commands import CommandError, note
from holdfast_cli.data.state_files import read_state, write_state
from holdfast_cli.files.redis.keys import ttl_now_ms
from holdfast_cli.files.rows import BadRow, Row
from holdfast_cli.warm import device_rows
from holdfast_cli.warm.sources import Pages

JITTER: Final = 0.1
PAGE_ROWS_MAX: Final = 200
SAVE_S: Final = 1.0
NOTE_EVERY: Final = 10  # progress is printed once in this many saves
BAD_SHOWN: Final = 10


class Warming:
    """One run of `holdfast warm`, which adds missing keys and counts the outcomes.

    `job` identifies the source and the target, so that the state file of another job is refused.
    """

    def __init__(self, rate: int, ttl_ms: int, stale_ms: int, state: Path | None, job: str) -> None:
        self.counts = {"added": 0, "present": 0, "bad": 0}
        self.page_rows = max(1, min(PAGE_ROWS_MAX, rate // 20))
        self.position: Any = None
        self._rate, self._ttl_ms, self._stale_ms, self._state = rate, ttl_ms, stale_ms, state
        self._job = hashlib.sha256(job.encode()).hexdigest()
        if saved := read_state(state) if state is not None else None:
            try:
                self.position = json.loads(saved)[self._job]
            except (ValueError, LookupError, TypeError):
                message = f"{state} belongs to another source or target, or the file has changed: remove it"
                raise CommandError(message) from None
        self._continues = self.position is not None

    def has_stored_nothing(self) -> bool:
        """Returns whether this run has neither added nor found a key, and did not resume an earlier run."""
        return not (self.counts["added"] or self.counts["present"] or self._continues)

    async def run(self, client: Client, pages: Pages) -> None:
        loop, saves = asyncio.get_running_loop(), 0
        due = save_at = loop.time()
        async for rows, position in pages:
            for outcome in await asyncio.gather(
                *(self._add(client, row) for row in rows), return_exceptions=True
            ):
                if outcome is not None:
                    raise outcome
            self.position, now = position, loop.time()
            if now >= save_at:
                save_at, saves = now + SAVE_S, saves + 1
                self.save()
                if not saves % NOTE_EVERY:
                    note(self.summary())
            due = max(now, due + len(rows) / self._rate)
            await asyncio.sleep(due - now)
        if self._state is not None:
            self._state.unlink(missing_ok=True)
        self.position = None

    async def _add(self, client: Client, row: Row | BadRow) -> None:
        if isinstance(row, BadRow):
            self._skip(f"line {row.line}: {row.message}" if row.line else row.message)
        else:
            await self._store(client, row)

    async def _store(self, client: Client, row: Row) -> None:
        ttl_ms = ttl_now_ms(row) or (
            self._ttl_ms and jittered(self._ttl_ms, row.key, JITTER) + self._stale_ms
        )
        try:
            await caching(client).put(row.key, row.value, ttl_ms=ttl_ms, if_absent=True)
            self.counts["added"] += 1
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

    def _skip(self, why: str) -> None:
        self.counts["bad"] += 1
        if self.counts["bad"] <= BAD_SHOWN:
            note(f"skipped {why}")

    def save(self) -> None:
        if self._state is not None and self.position is not None:
            write_state(self._state, json.dumps({self._job: self.position}).encode())

    def summary(self) -> str:
        return "{added} added, {present} already there, {bad} skipped".format(**self.counts)


class DeviceWarming(Warming):
    """Stores each row as the desired settings of a device."""

    _superseded = 0

    async def _store(self, client: Client, row: Row) -> None:
        try:
            done = await device_rows.store(client, row)
        except HoldfastError as error:
            is_invalid = isinstance(error, InvalidError) and error.field.startswith(("desired", "device"))
            if not is_invalid and error.reason is not Reason.WRONG_TYPE:
                raise  # the other rows would fail too
            self._skip(f"{row.key[:80]!r}: {error.message}")
            return
        self.counts["added" if done.created or done.changed != {} else "present"] += 1
        self._superseded += done.superseded
        if done.superseded and self._superseded <= BAD_SHOWN:
            note(
                f"{row.key[:80]!r} has a newer row_version than {device_rows.version_of(row.value)} and keeps"
                " its settings: unless the row has changed since the query, raise its version"
            )
