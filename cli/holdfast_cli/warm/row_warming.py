"""Stores the rows of a query as cached values, unless their keys were written or invalidated meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Any, Final

from holdfast.client import Client
from holdfast.errors import ConditionFailedError, HoldfastError

from holdfast_cli.bulk.pipeline import Pipeline
from holdfast_cli.files.rows import Row
from holdfast_cli.warm.markers import PRESENT, Markers
from holdfast_cli.warm.sources import Pages
from holdfast_cli.warm.warming import Warming

CLEANUP_S: Final = 10.0
"""How long a run that has failed keeps removing its markers. The others expire."""
INVALIDATED_SHARE: Final = 0.1
"""The share of its rows that a run expects the application to invalidate at most."""


class RowWarming(Warming):
    """One run of `holdfast warm --database`. Its source must call `mark` before it reads the rows."""

    def __init__(self, pipeline: Pipeline, ttl_ms: int, stale_ms: int, rate: int) -> None:
        super().__init__(pipeline, ttl_ms, stale_ms)
        self._rate = rate

    async def run(self, client: Client, read: Callable[[Any], Pages]) -> None:
        with closing(Markers(client, self._pipeline.pace, self._rate)) as self._markers:
            try:
                await super().run(client, read)
            except BaseException:
                with suppress(HoldfastError, TimeoutError):
                    async with asyncio.timeout(CLEANUP_S):
                        await self._markers.remove_rest()
                raise
            await self._markers.remove_rest()

    async def mark(self, keys: Sequence[bytes], total: int) -> None:
        await self._markers.place(keys, total)

    async def count_missing(self, client: Client) -> int:
        """Returns how many keys and markers are gone, or 0 if so few that invalidations explain it.

        An evicted key looks like an invalidated one. A cache without room evicts the markers first, so the
        rows that count as changed may be the only sign of it.
        """
        gone = self.counts["changed"] + await super().count_missing(client)
        rows = self.counts["added"] + self.counts["present"] + self.counts["changed"]
        return gone if gone > max(1, INVALIDATED_SHARE * rows) else 0

    def _progress(self) -> str:
        return super()._progress() if any(self.counts.values()) else f"{self._markers.count} keys marked"

    async def _put(self, client: Client, row: Row, ttl_ms: int) -> str:
        revision = self._markers.revision_of(row.key)
        if revision is None:
            return "changed"
        if revision == PRESENT:
            return "present"
        try:
            await client.compare_and_set(row.key, revision, row.value, ttl_ms=ttl_ms)
            outcome = "added"
        except ConditionFailedError as error:
            outcome = "present" if error.revision else "changed"
        self._markers.forget(row.key)
        return outcome
