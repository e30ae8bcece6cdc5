"""Runs a write-behind job: claims the table, then stores and confirms the pages of its consumer.

Invariants:
- No page is taken before the claim. After any failure the call ends, and the next one claims again.
- A page is confirmed only after its position is saved. So a database that has lost it is noticed.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from holdfast._shared.text import bytes_text
from holdfast.changes import Change, ChangePage, Consumer, Refusals, Round
from holdfast.errors import HoldfastError, Reason

from holdfast_worker.connections import Unusable
from holdfast_worker.destinations import Database
from holdfast_worker.run import RetryError, Run
from holdfast_worker.write_behind.copies.claim import Claim, undecided
from holdfast_worker.write_behind.database.dialect import Refusal, Stage
from holdfast_worker.write_behind.delivery import Delivery, suppress_outages
from holdfast_worker.write_behind.settings import Settings
from holdfast_worker.write_behind.storing import Storing
from holdfast_worker.write_behind.table import Table

DOUBT_S: Final = 10.0
"""How long a job waits for its first round and scan before it reports that it is running anyway.

A successful claim does not prove that the job works, because it succeeds even if rows are locked.
"""
REPORT_S: Final = 0.5

_GAPS: Final = {
    Reason.UNKNOWN_CONSUMER: "its queue is gone, as after a restore, so keys and rows may differ",
    Reason.BAD_TOKEN: "the cluster was restored or recovered, so rows may be newer than their keys",
}


async def work(run: Run) -> None:
    """Runs one attempt of a write-behind job, under the contract in run.py."""
    try:
        job = WriteBehind(run)
        async with contextlib.aclosing(job):
            await job.run()
    except Unusable as error:
        raise RetryError(str(error), logged=error.logged) from None
    except HoldfastError as error:
        if error.reason not in _GAPS:
            raise
        raise undecided(run, _GAPS[error.reason]) from None


class WriteBehind:
    """Wires together and runs the components of a write-behind job for one attempt."""

    def __init__(self, run: Run) -> None:
        assert isinstance(run.destination, Database), "checked by kinds.py"
        self._run, self._changes = run, run.client.changes
        self._settings = settings = run.settings(Settings)
        prefix = settings.prefix_bytes
        self._consumer = Consumer(run.job.consumer, settings.consumer_id, settings.incarnation, prefix)
        # A table that is dropped later is not created again, because its rows would silently be missing.
        is_first = run.state.get("term") != settings.term
        self._table = Table(
            run.destination.url, settings.mapping, prefix, creates=settings.creates_table and is_first,
            is_new=settings.is_new and is_first,
        )  # fmt: skip
        self._storing = Storing(self._table, "overwrite" if settings.unclear == "cache" else settings.copy)
        self._claim = Claim(run, settings, self._consumer, self._storing)
        self._delivery = Delivery(run, self._consumer, self._storing, self._store)
        self._stats: dict[str, object] = {}
        self._works_at, self._complete_ms = math.inf, 0

    async def aclose(self) -> None:
        await self._storing.close()

    async def run(self) -> None:
        await self._claim.make(self._delivery.look_around)
        self._state, handle = self._claim.state, partial(self._claim.handle, self._submit)
        self._works_at = time.monotonic() + DOUBT_S
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(
                    self._changes.follow(
                        self._consumer, handle, on_round=self._on_round, empty=True, lease_s=None
                    )
                )
                tasks.create_task(self._delivery.store_pages())
                tasks.create_task(self._delivery.sweep_marks())
                tasks.create_task(self._delivery.retry_postponed())
                tasks.create_task(self._report_stats())
        except ExceptionGroup as group:
            raise group.exceptions[0] from None

    # ---- pages ----

    async def _submit(self, page: ChangePage) -> Refusals:
        if page.is_copy:
            self._state.copied += len(page.changes)
        return await self._delivery.submit(page)

    async def _store(
        self, changes: Sequence[Change], stages: Mapping[bytes, Stage], due: Sequence[Change] = ()
    ) -> dict[bytes, Refusal]:
        refusals = await self._storing.store(changes, stages, due)
        self._claim.record_stored(each.key for each in changes if each.key not in refusals)
        await self._claim.save()
        self._run.count(len(changes) - len(refusals))
        return refusals

    async def _on_round(self, ended: Round) -> None:
        if not ended.all_complete_ms:
            return
        self._delivery.order.tried_ms = ended.all_complete_ms
        if self._claim.record_round(ended.all_complete_ms):
            async with self._delivery.lock:
                await self._store((), {})  # writes the new notes, and saves the state
        self._complete_ms = ended.all_complete_ms
        self._report(done=None, total=None)

    # ---- reports ----

    async def _report_stats(self) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REPORT_S):
                await self._delivery.has_scanned.wait()
        while True:
            with suppress_outages():
                for backlog in (c.backlog for c in await self._changes.list() if c.id == self._consumer.id):
                    lag_s = None if backlog.oldest_ms is None else backlog.oldest_ms / 1000
                    self._report(lag_s=lag_s, set_aside=backlog.refused)
                    if self._state.is_copying:
                        done, left = self._state.copied, backlog.uncopied_keys
                        self._report(done=done, total=None if left is None else done + left)
            await asyncio.sleep(REPORT_S if self._state.is_copying else 2 * REPORT_S)

    def _report(self, **stats: object) -> None:
        doing = "copying to" if self._state.is_copying else "storing in"
        differences = {bytes_text(key[:200]): name for key, name in self._delivery.differences.items()}
        extras = {"retried": self._delivery.retried, "differences": differences, "unsafe": self._table.unsafe}
        details: dict[str, object] = {name: each for name, each in extras.items() if each}
        self._stats |= stats | {"details": details | {"complete_ms": self._complete_ms}}
        has_begun = self._complete_ms and self._delivery.has_scanned.is_set()
        if has_begun or time.monotonic() >= self._works_at or (self._state.is_copying and self._run.items):
            self._run.report(doing=f"{doing} {self._settings.mapping.label}", **self._stats)
