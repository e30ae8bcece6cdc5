"""Marks missing keys before their rows are read, so that an invalidation wins against `warm`.

Invariant: a row is stored only in place of a marker that its key had before the query began. An invalidation
deletes that marker. Nobody waits for it: a cache that meets one loads the row itself.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from holdfast._shared.cached_values import NO_VALUE_YET, PLACEHOLDER_MS, UNCLAIMED, is_loading
from holdfast._shared.retry import is_unstored
from holdfast._shared.system import elapsed_ms
from holdfast.client import Client
from holdfast.errors import BusyError, ConditionFailedError, UnknownOutcomeError
from holdfast.patterns._caching import caching

from holdfast_cli.bulk.pipeline import all_of
from holdfast_cli.commands import CommandError

PRESENT: Final = 0
"""Stands for the marker of a key that has a value, or is about to get one."""
REMOVE_KEYS: Final = 200


class Markers:
    """The markers of one run. Their revisions wait in a temporary SQLite table.

    Attributes:
        count: How many keys it has dealt with.
    """

    def __init__(self, client: Client, pace: Callable[[int], Awaitable[None]], rate: int) -> None:
        self._client, self._pace, self._rate = client, pace, rate
        self._file = sqlite3.connect("")
        self._file.execute("CREATE TABLE markers (key BLOB PRIMARY KEY, revision INTEGER) WITHOUT ROWID")
        self.count, self._ttl_ms, self._began_ms = 0, 0, 0.0

    async def place(self, keys: Sequence[bytes], total: int) -> None:
        """Marks those of the keys that have no value. The run has `total` keys, which its markers outlast."""
        if not self.count:
            self._ttl_ms, self._began_ms = PLACEHOLDER_MS + 2000 * total // self._rate, elapsed_ms()
        await all_of(map(self._place, keys))
        self.count += len(keys)
        await self._pace(len(keys))

    async def _place(self, key: bytes) -> None:
        revision = await self._mark(key)
        try:
            self._file.execute("REPLACE INTO markers VALUES (?, ?)", (key, revision))
        except sqlite3.Error as error:
            raise CommandError(f"cannot keep the keys in a temporary file (TMPDIR): {error}") from None

    async def _mark(self, key: bytes) -> int:
        """A marker that nobody is loading for, as after an interrupted run, is replaced."""
        while True:
            seen = await self._client.get(key)
            if seen and (seen.value not in NO_VALUE_YET or is_loading(seen.value, seen.ttl_ms)):
                return PRESENT
            try:
                writer = caching(self._client)
                marker = await writer.compare_and_set(key, seen.revision, UNCLAIMED, ttl_ms=self._ttl_ms)
            except (ConditionFailedError, UnknownOutcomeError) as error:
                if isinstance(error, UnknownOutcomeError) and not error.revision:
                    raise
            except BusyError as error:
                if not is_unstored(error):
                    raise
                return PRESENT  # the queue of write-behind has a newer value, or a removal
            else:
                return marker.revision

    def revision_of(self, key: bytes) -> int | None:
        """Returns the revision of the key's marker, PRESENT, or None if the first query had no such row."""
        if self.count and elapsed_ms() > self._began_ms + self._ttl_ms:
            raise CommandError(
                "the run was so much slower than --rate that its markers expired: lower --rate"
            )
        found = self._file.execute("SELECT revision FROM markers WHERE key = ?", [key]).fetchone()
        return int(found[0]) if found else None

    def forget(self, key: bytes) -> None:
        """Records that the key no longer has its marker."""
        self._file.execute("DELETE FROM markers WHERE key = ?", [key])

    async def remove_rest(self) -> None:
        """Deletes the markers that no row has replaced."""
        rest = self._file.execute("SELECT key, revision FROM markers WHERE revision != ?", [PRESENT])
        while markers := rest.fetchmany(REMOVE_KEYS):
            await all_of(self._remove(key, revision) for key, revision in markers)

    async def _remove(self, key: bytes, revision: int) -> None:
        with suppress(ConditionFailedError):
            await self._client.delete(key, if_revision=revision)

    def close(self) -> None:
        self._file.close()
