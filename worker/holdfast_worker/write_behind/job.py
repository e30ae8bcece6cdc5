"""Runs a write-behind job: claims the table, then stores and confirms the pages of its consumer.

Invariants:
- No page is taken before the claim. After any failure the call ends, and the next one claims again.
- The changes of a key reach the table in their order: `follow` hands out one page of a range at a time, and
  refused changes are taken and stored while nothing else is stored.
- A page is confirmed only after its position is saved. So a database that has lost it is noticed.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
from holdfast._admin.clients import cluster_of
from holdfast._admin.jobs import Jobs
from holdfast._shared import retry
from holdfast._shared.retry import NOT_YET
from holdfast.changes import Change, ChangePage, Consumer, Refusals, Round
from holdfast.errors import HoldfastError, Reason

from holdfast_worker.destinations import Database
from holdfast_worker.run import RetryError, Run, StoppedError
from holdfast_worker.write_behind.dialect import Refusal, Unusable
from holdfast_worker.write_behind.position import Notes, Position
from holdfast_worker.write_behind.settings import Settings, State
from holdfast_worker.write_behind.storing import Storing
from holdfast_worker.write_behind.table import Table

GAP_S: Final = 0.02
"""Between the starts of transactions that are not full, so that a busy job makes few and large ones."""
FULL_ROWS: Final = 1000
PROBE_S: Final = 5.0
"""An idle job checks its database so often."""
DOUBT_S: Final = 10.0
"""A job says that it works after its first round, or this time. A claim passes even if a row is locked."""
REPORT_S: Final = 0.5
RETRY_S_MIN, RETRY_S_MAX = 1.0, 60.0
"""Between the tries of refused rows. The pause doubles while none of them is stored."""
PUT_OFF_S: Final = 0.3
"""Between the tries of rows that are only put off."""
EARLY_KEYS_MAX: Final = 100_000
RETRY_SHARE: Final = 0.1
"""Of the job's time, at most."""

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
        self._turn = asyncio.Lock()  # for the table
        self._waiting: asyncio.Queue[tuple[ChangePage, asyncio.Future[Refusals]]] = asyncio.Queue()
        self._has_put_off = asyncio.Event()
        # Rows that may need one of a later page, with the time of their own. A later round decides.
        self._early: dict[bytes, int] = {}
        self._complete_ms = self._put_off_ms = 0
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
                tasks.create_task(self._store_pages())
                tasks.create_task(self._retry_refused())
                tasks.create_task(self._retry_put_off())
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

    def _hand_in(self, page: ChangePage) -> asyncio.Future[Refusals]:
        self._waiting.put_nowait((page, stored := asyncio.get_running_loop().create_future()))
        return stored

    async def _store_pages(self) -> None:
        """The pages of all ranges that wait share a transaction."""
        while True:
            batch = []
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PROBE_S):
                    batch.append(await self._waiting.get())
            began = time.monotonic()
            batch += [self._waiting.get_nowait() for _ in range(self._waiting.qsize())]
            changes = [change for page, _ in batch for change in page.changes]
            self._state.copied += sum(len(page.changes) for page, _ in batch if page.is_copy)
            async with self._turn:
                refusals = await self._store(changes)
            for page, stored in batch:
                self._note_early(page, refusals)
                if not stored.cancelled():
                    stored.set_result(self._reasons(page, refusals))
            if len(changes) < FULL_ROWS and not any(page.next for page, _ in batch):
                await asyncio.sleep(began + GAP_S - time.monotonic())

    async def _store(self, changes: Sequence[Change]) -> dict[bytes, Refusal]:
        refusals = await self._storing.store(changes)
        await self._save()
        self._run.count(len(changes) - len(refusals))
        return refusals

    async def _on_round(self, ended: Round) -> None:
        if not ended.all_complete_ms:
            return
        self._complete_ms = ended.all_complete_ms
        here = cluster_of(self._run.client)
        self._table.position_row.notes = Notes(
            cluster=here.id, incarnation=here.incarnation, complete_ms=self._complete_ms
        )
        if self._state.is_copying:
            async with self._turn:
                self._state.is_copying = False
                await self._save()
        self._works_at = 0
        self._report(done=None, total=None)

    # ---- refused rows ----

    def _note_early(self, page: ChangePage, refusals: dict[bytes, Refusal]) -> None:
        for key in (each.key for each in page.changes if each.key in refusals):
            if refusals[key].may_be_order and len(self._early) < EARLY_KEYS_MAX:
                self._early[key] = page.complete_ms

    def _reasons(self, page: ChangePage, refusals: dict[bytes, Refusal]) -> dict[bytes, str]:
        """For the confirmation of the page. Rows that it puts off will be tried again."""
        reasons = {}
        for key in (each.key for each in page.changes if each.key in refusals):
            reason, may_be_order = refusals[key]
            reasons[key] = NOT_YET + reason if may_be_order and key in self._early else reason
            if reasons[key].startswith(NOT_YET):
                self._put_off_ms = max(self._put_off_ms, page.complete_ms)
                self._has_put_off.set()
        return reasons

    async def _retry_refused(self) -> None:
        pause_s = RETRY_S_MIN
        while True:
            began, stored = time.monotonic(), 0
            with _outages_pass():
                stored, left = await self._retry(beginning="")
                self._report(details={"retried": {"stored": stored, "refused": left}})
            pause_s = RETRY_S_MIN if stored else min(2 * pause_s, RETRY_S_MAX)
            await asyncio.sleep(max(pause_s, (time.monotonic() - began) / RETRY_SHARE))

    async def _retry_put_off(self) -> None:
        """Callers wait for these, so they do not share the long pauses of the others."""
        took_s = 0.0
        while await self._has_put_off.wait():
            await asyncio.sleep(max(PUT_OFF_S, took_s / RETRY_SHARE))
            began, complete_ms = time.monotonic(), self._complete_ms
            self._early = {key: at_ms for key, at_ms in self._early.items() if at_ms >= complete_ms}
            self._has_put_off.clear()
            is_done = False
            with _outages_pass():
                await self._retry(beginning=NOT_YET)
                is_done = self._put_off_ms < complete_ms  # or a row may be set aside only after this try
            if not is_done:
                self._has_put_off.set()
            took_s = time.monotonic() - began

    async def _retry(self, beginning: str) -> tuple[int, int]:
        """Tries the rows whose reasons begin so. Returns how many are stored now, and how many are not."""
        start, stored, left = b"", 0, 0
        while True:
            async with self._turn:  # or a later write of a key could be stored between the take and the store
                page = await self._changes.take(self._consumer, start=start, refused=True, limit=200)
                before = {each.key: each.refusal for each in page.changes}
                tried = [each for each in page.changes if each.refusal.startswith(beginning)]
                reasons = self._reasons(page, await self._store(tried) if tried else {})
                reasons |= {key: reason for key, reason in before.items() if not reason.startswith(beginning)}
                if reasons != before:
                    await self._changes.confirm(page, reasons)
            stored, left = stored + len(before) - len(reasons), left + len(reasons)
            if not (start := page.next):
                return stored, left

    # ---- reports ----

    async def _report_figures(self) -> None:
        while True:
            with _outages_pass():
                for backlog in (c.backlog for c in await self._changes.list() if c.id == self._consumer.id):
                    lag_s = None if backlog.oldest_ms is None else backlog.oldest_ms / 1000
                    self._report(lag_s=lag_s, set_aside=backlog.refused)
                    if self._state.is_copying:
                        done, left = self._state.copied, backlog.uncopied_keys
                        self._report(done=done, total=None if left is None else done + left)
            await asyncio.sleep(REPORT_S if self._state.is_copying else 2 * REPORT_S)

    def _report(self, **figures: object) -> None:
        doing = "copying to" if self._state.is_copying else "storing in"
        self._figures |= figures
        if time.monotonic() >= self._works_at or (self._state.is_copying and self._run.items):
            self._run.report(doing=f"{doing} {self._settings.mapping.label}", **self._figures)


@contextlib.contextmanager
def _outages_pass() -> Iterator[None]:
    """A shard that is down must not hold up the pages of others."""
    try:
        yield
    except HoldfastError as problem:
        if not retry.may_pass(problem.reason):
            raise
