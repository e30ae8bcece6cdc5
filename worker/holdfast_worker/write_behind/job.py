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

import msgspec
from holdfast._admin.clients import cluster_of
from holdfast._admin.jobs import Jobs
from holdfast.changes import Change, ChangePage, Consumer, Refusals, Round
from holdfast.errors import HoldfastError, Reason

from holdfast_worker.destinations import Database
from holdfast_worker.run import RetryError, Run, StoppedError
from holdfast_worker.write_behind.delivery import Delivery, outages_pass
from holdfast_worker.write_behind.dialect import Refusal, Stage, Unusable
from holdfast_worker.write_behind.position import Position
from holdfast_worker.write_behind.settings import Settings, State
from holdfast_worker.write_behind.storing import Storing
from holdfast_worker.write_behind.table import Table

DOUBT_S: Final = 10.0
"""A job says that it works after its first round, or this time. A claim passes even if a row is locked."""
REPORT_S: Final = 0.5

_GAPS: Final = {
    Reason.UNKNOWN_CONSUMER: "its queue is gone, as after a restore, so keys and rows may differ",
    Reason.BAD_TOKEN: "the cluster was restored or recovered, so rows may be newer than their keys",
}


async def work(run: Run) -> None:
    """See run.py."""
    try:
        job = WriteBehind(run)
        async with contextlib.aclosing(job):
            await job.run()
    except Unusable as problem:
        raise RetryError(str(problem)) from None
    except HoldfastError as problem:
        if problem.reason not in _GAPS:
            raise
        raise _undecided(run, _GAPS[problem.reason]) from None


def _undecided(run: Run, why: str) -> StoppedError:
    command = f"holdfast write-behind resolve {run.job.path} --trust cache|database|both"
    return StoppedError(f"{why}. Say which side is right: {command}")


class WriteBehind:
    """One call of `work`."""

    def __init__(self, run: Run) -> None:
        assert isinstance(run.destination, Database), "kinds.py says so"
        self._run, self._changes = run, run.client.changes
        self._settings = settings = run.settings(Settings)
        self._state = msgspec.convert(run.state, State)
        prefix = settings.prefix_bytes
        self._consumer = Consumer(run.job.consumer, settings.consumer_id, settings.incarnation, prefix)
        # A table that is dropped later is not created again: its rows would be missing without a word.
        creates = settings.creates_table and self._state.term != settings.term
        self._table = Table(run.destination.url, settings.mapping, prefix, creates=creates)
        self._storing = Storing(self._table, settings.copy)
        self._delivery = Delivery(run.client, self._consumer, self._storing, self._store)
        self._figures: dict[str, object] = {}
        self._works_at = math.inf

    async def aclose(self) -> None:
        await self._storing.close()

    async def run(self) -> None:
        await self._changes.take(self._consumer, limit=1)  # only to see that the queue has no gap
        await self._claim()
        self._works_at = time.monotonic() + DOUBT_S
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(
                    self._changes.follow(self._consumer, self._hand_in, on_round=self._on_round, lease_s=None)
                )
                tasks.create_task(self._delivery.store_pages())
                tasks.create_task(self._delivery.retry_refused())
                tasks.create_task(self._delivery.retry_put_off())
                tasks.create_task(self._report_figures())
        except ExceptionGroup as group:
            raise group.exceptions[0] from None

    # ---- the claim ----

    async def _claim(self) -> None:
        settings = self._settings
        seen = await self._storing.call(self._table.open)
        if self._state.term == settings.term:
            self._check_continuity(seen)
        elif seen is not None and seen.term != settings.term:
            await self._check_is_free(seen)
        await self._storing.call(partial(self._table.claim, seen, self._run.job.path, settings.term))
        if self._state.term != settings.term:
            if settings.copy == "overwrite":  # only now: a worker of the term before would skip the copy
                await self._changes.create(
                    self._consumer.name, prefix=self._consumer.prefix, stores=True,
                    copy_number=settings.copy_number,
                )  # fmt: skip
            self._state = State(term=settings.term, is_copying=settings.copy != "none")
            await self._save()

    def _check_continuity(self, seen: Position | None) -> None:
        table, reached = self._settings.mapping.label, self._state.position
        if seen is None:
            why = f"the database has no position row for table {table}: it is another one, or was restored"
        elif seen.term != self._settings.term:
            why = f"table {table} was taken over by job {seen.job} of another cluster, or was restored"
        elif seen.position < reached:
            why = (
                f"the database has lost transactions: it is at position {seen.position}, and was at {reached}"
            )
        else:
            return
        raise _undecided(self._run, why)

    async def _check_is_free(self, seen: Position) -> None:
        """Keys of two jobs could name the same row."""
        namespace, _, name = seen.job.partition("/")
        other = await Jobs(self._run.client).get(namespace, name)
        if other is not None and other.job.settings.get("term") == seen.term:
            table = self._settings.mapping.label
            raise StoppedError(f"job {seen.job} writes table {table}, and a table can have only one job")

    async def _save(self) -> None:
        self._state.position = self._table.position
        if (state := msgspec.to_builtins(self._state)) != self._run.state:
            await self._run.save(state)

    # ---- pages ----

    async def _hand_in(self, page: ChangePage) -> Refusals:
        self._state.copied += len(page.changes) * page.is_copy
        return await self._delivery.hand_in(page)

    async def _store(self, changes: Sequence[Change], stages: Mapping[bytes, Stage]) -> dict[bytes, Refusal]:
        refusals = await self._storing.store(changes, stages)
        await self._save()
        self._run.count(len(changes) - len(refusals))
        return refusals

    async def _on_round(self, ended: Round) -> None:
        if not ended.all_complete_ms:
            return
        self._delivery.order.tried_ms = ended.all_complete_ms
        here = cluster_of(self._run.client)
        self._table.position_row.notes = msgspec.structs.replace(
            self._table.position_row.notes,
            cluster=here.id,
            incarnation=here.incarnation,
            complete_ms=ended.all_complete_ms,
        )
        if self._state.is_copying:
            async with self._delivery.turn:
                self._state.is_copying = False
                await self._save()
        self._works_at = 0
        self._report(done=None, total=None)

    # ---- reports ----

    async def _report_figures(self) -> None:
        while True:
            with outages_pass():
                for backlog in (c.backlog for c in await self._changes.list() if c.id == self._consumer.id):
                    lag_s = None if backlog.oldest_ms is None else backlog.oldest_ms / 1000
                    self._report(lag_s=lag_s, set_aside=backlog.refused)
                    if self._state.is_copying:
                        done, left = self._state.copied, backlog.uncopied_keys
                        self._report(done=done, total=None if left is None else done + left)
            await asyncio.sleep(REPORT_S if self._state.is_copying else 2 * REPORT_S)

    def _report(self, **figures: object) -> None:
        doing = "copying to" if self._state.is_copying else "storing in"
        details = {"retried": self._delivery.retried, "unsafe": self._table.unsafe}
        self._figures |= figures | {"details": {name: each for name, each in details.items() if each}}
        if time.monotonic() >= self._works_at or (self._state.is_copying and self._run.items):
            self._run.report(doing=f"{doing} {self._settings.mapping.label}", **self._figures)
