"""Stores the pages of a job's queue in its table, and retries the rows that were postponed.

Invariants:
- The changes of a key reach the table in their order: `follow` hands out one page of a range at a time, and
  postponed changes are taken and stored while nothing else is stored.
- A refused change is not tried again, until an operator turns it into one that is postponed.
- A key that differs from its row is invalidated before its change is confirmed, so before `wait` ends.
- Without changes, the database is left alone.
- A mark is forgotten only when no page can have it again.

How long a row is postponed is decided in order.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Protocol

import msgspec
from holdfast._admin.clients import increment, present_shard
from holdfast._shared import retry
from holdfast._shared.protocol.arguments import Compare, Step
from holdfast._shared.retry import NOT_YET
from holdfast.changes import Change, ChangePage, Consumer, Refusals
from holdfast.errors import ConditionFailedError, HoldfastError
from holdfast.units import EVERYWHERE
from holdfast.v1.cache_pb2 import Increment

from holdfast_worker.run import Run
from holdfast_worker.write_behind.copies.comparing import pages_of
from holdfast_worker.write_behind.database.dialect import OF_REMOVAL, Refusal, Stage
from holdfast_worker.write_behind.database.links import Name
from holdfast_worker.write_behind.marks import Mark, Sweep, marks_of, removed_at
from holdfast_worker.write_behind.order import RETRIED, Order
from holdfast_worker.write_behind.peers import Peers
from holdfast_worker.write_behind.position import Position
from holdfast_worker.write_behind.storing import Storing

GAP_S: Final = 0.02
"""The minimum interval between transactions that are not full, so that a busy job batches rows."""
FULL_ROWS: Final = 1000
IDLE_S: Final = 1.0
"""The idle time after which the job writes its notes once more, and then leaves the database alone."""
SWEEP_S: Final = 30.0
"""The longest pause between two searches for obsolete marks.

The cap is needed because an outage may have made the last search slow.
"""
MARKS_MAX, SWEEP_REST = 100, 10
"""From MARKS_MAX marks on, the job searches sooner: it pauses only SWEEP_REST times as long as the search."""
POSTPONED_S_MIN, POSTPONED_S_MAX = 0.25, 5.0
"""The bounds of the pause after a pass over the postponed rows, which is twice the pass's duration."""
DUE_MAX: Final = 16
"""The most removals that a page may have to be stored in revision order.

Each such removal needs transactions of its own.
"""
SHARD_READ_S: Final = 1.0
"""The timeout of the read that finds a page's shard.

The page waits for this read, and a rate limit may delay it.
"""
DIFFERENCES_MAX: Final = 10
RECOUNT_MS: Final = 10_000
"""The minimum time to live of a counter to which its row's number is added.

Otherwise it could expire at each attempt.
"""
_RECOUNTED: Final = Refusal("the increments are being added to the number of the row", is_lock=True)


class Store(Protocol):
    """A function that stores changes like `Storing.store`, and also saves the position."""

    async def __call__(
        self, changes: Sequence[Change], stages: Mapping[bytes, Stage], due: Sequence[Change] = ()
    ) -> dict[bytes, Refusal]: ...


class Delivery:
    """Writes a job's queued changes to its table for as long as the job owns that table.

    Attributes:
        lock: The lock that a task holds while it uses the table.
        retried: How many set-aside rows the last pass stored, and how many it left.
        has_scanned: Set once `retried` is known.
        differences: The latest keys that stayed cached although their rows differ, each with a column.
    """

    def __init__(self, run: Run, consumer: Consumer, storing: Storing, store: Store) -> None:
        self._consumer, self._storing, self._store = consumer, storing, store
        self._client, self._changes, self._table = run.client, run.client.changes, storing.table
        self._peers = Peers(run.client, run.job.destination, self._table.neighbours)
        self.lock, self.order, self._sweep = asyncio.Lock(), Order(), Sweep()
        storing.is_clear = self.order.is_clear
        self.retried: dict[str, int] = {}
        self.has_scanned = asyncio.Event()
        self.differences: dict[bytes, str] = {}
        self._has_work, self._is_idle = asyncio.Event(), False
        self._waiting: asyncio.Queue[tuple[ChangePage, asyncio.Future[Refusals]]] = asyncio.Queue()
        self._knows_all = False  # whether `order` has seen all rows that are postponed

    # ---- pages ----

    async def submit(self, page: ChangePage) -> Refusals:
        """Queues a page for storing, and returns its refusals once it is stored."""
        self._waiting.put_nowait((page, stored := asyncio.get_running_loop().create_future()))
        reasons: Refusals = await stored
        outdated = self._outdated(page.changes, reasons)
        while outdated:
            with suppress_outages():
                await self._invalidate(outdated)
                break
        if marks := self._table.marks & marks_of(each for each in page.changes if each.key not in reasons):
            with suppress_outages():  # `follow` does not report when it has confirmed
                await self._changes.confirm(page, reasons)
                self._table.marks -= marks
        return reasons

    async def store_pages(self) -> None:
        """Stores pages until it is cancelled, with one transaction for all pages that are waiting."""
        while True:
            batch = [await self._waiting.get()]
            began = time.monotonic()
            if self._is_idle:  # tables and jobs may have changed
                self._is_idle = False
                await self.look_around()
            batch += [self._waiting.get_nowait() for _ in range(self._waiting.qsize())]
            changes = [change for page, _ in batch for change in page.changes]
            async with self.lock:
                self._sweep.saw(changes)
                due = [each for page, _ in batch for each in await self._due_removals(page)]
                refusals = await self._try(changes, stages := self.order.stages(changes), due)
                for page, stored in batch:
                    reasons = self.order.reasons(page, page.changes, stages, refusals)
                    await self._record_refused_marks(page.changes, reasons)
                    if not stored.cancelled():
                        stored.set_result(reasons)
            self._has_work.set()
            if len(changes) < FULL_ROWS and not any(page.next for page, _ in batch):
                await asyncio.sleep(began + GAP_S - time.monotonic())

    async def _due_removals(self, page: ChangePage) -> list[Change]:
        """Returns the page's removals, oldest first, if the page can be stored in revision order.

        That requires the page to contain every write that must precede them. Otherwise the list is empty.
        """
        neighbours = self._table.neighbours
        if not neighbours.is_in_cycle or page.is_copy or page.places != EVERYWHERE:
            return []
        removals = sorted(filter(removed_at, page.changes), key=removed_at)
        if not 0 < len(removals) <= DUE_MAX:
            return []
        await self._peers.find_unclaimed(neighbours.reached(removes=True))
        await self._storing.call(self._table.look_around)
        if neighbours.referring_jobs() != {neighbours.own}:
            return []
        with contextlib.suppress(HoldfastError):  # then the order is not known
            if not await self._may_have_postponed_writes() and await self._has_original_shard(
                removals[0].key
            ):
                return removals
        return []

    async def _may_have_postponed_writes(self) -> bool:
        """Returns whether the job's queue may contain a postponed write.

        It reads the queue, because `order` knows no such writes until the first pass.
        """
        aside = await self._changes.take(self._consumer, refused=True, limit=200)
        writes = [each for each in aside.changes if each.value is not None]
        return bool(aside.next) or any(each.refusal.startswith(NOT_YET) for each in writes)

    async def _has_original_shard(self, key: bytes) -> bool:
        """Returns whether the key's shard is older than the queue.

        A newer shard may come from a merge, which mixes unrelated revisions.
        """
        shard = await present_shard(self._client, key, timeout_s=SHARD_READ_S)
        return shard is not None and shard.epoch < self._consumer.id  # an id is an epoch

    async def _try(
        self, changes: Sequence[Change], stages: Mapping[bytes, Stage], due: Sequence[Change] = ()
    ) -> dict[bytes, Refusal]:
        if changes and (neighbours := self._table.neighbours).linked:
            removes = any(each.value is None or each.removed_at for each in changes)
            await self._peers.find_unclaimed(neighbours.reached(removes=removes))
        refusals = await self._store(changes, stages, due)
        for change in (each for each in changes if each.key in refusals):
            number = refusals[change.key].number
            if number is not None and await self._add_to_counter(change, number):
                refusals[change.key] = _RECOUNTED
        return {key: self._peers.advised(each) for key, each in refusals.items()}

    async def _add_to_counter(self, change: Change, number: int) -> bool:
        """Adds a table row's number to its cached counter, and returns whether the change is retried.

        The sum cannot go directly to the row, because the next increment would continue from the cached key
        and overwrite it.
        """
        if change.counted_from:  # the key had a number of its own, and either may be right
            return False
        if change.bounded:  # the sum might break the bound
            return False
        ttl_ms = max(change.ttl_ms, RECOUNT_MS) if change.ttl_ms else None
        fits = max(abs(number), abs(number + int(change.value or 0))) < 1 << 63
        try:
            if fits:
                summand = Increment(by=number, ttl_ms=ttl_ms or 0, settles=change.counted_at)
                await increment(self._client, change.key, summand)
            else:
                await self._put_sum(change, number, ttl_ms)
        except HoldfastError as error:
            return isinstance(error, ConditionFailedError) or retry.is_transient(error.reason)
        return True

    async def _put_sum(self, change: Change, number: int, ttl_ms: int | None) -> None:
        """Adds the number in a table row to its cached counter, unless another increment came first."""
        key, counted, client = change.key, int(change.value or 0), self._client
        # This brings back a key that has left the cache, from its queued change. After a removal it fails.
        again = Step.increment(key, 0, initial=counted ^ 1, minimum=counted, maximum=counted, ttl_ms=ttl_ms)
        total = Step.put(key, str(number + counted), ttl_ms=ttl_ms)
        if not await client.txn([Compare.revision(key, change.revision)], [total]):
            await client.txn([Compare.revision(key, 0)], [again])

    async def _record_refused_marks(self, changes: Sequence[Change], reasons: Refusals) -> None:
        """Records in the table's marks which removals and increments were refused.

        This must precede the confirmation of the refusal, because a later write of the key inherits the
        marks.
        """
        marks = set()
        for change in _refused(changes, reasons):
            is_of_removal = change.value is None or OF_REMOVAL in reasons[change.key]
            if is_of_removal and self._table.mapping.only_updates:
                continue  # no removal can pass
            if revision := removed_at(change) if is_of_removal else change.counted_at:
                marks.add(Mark(change.key, revision).refused())
        if marks - self._table.marks:
            self._table.marks |= marks
            await self._store((), {})

    # ---- keys that differ from their rows ----

    def _outdated(self, changes: Sequence[Change], reasons: Refusals) -> list[tuple[Change, str]]:
        """Returns the changes that differ from their rows, each with the name of a differing column.

        Refused changes are included, with an empty name.
        """
        differing = self._table.differences
        for change in changes if self.differences else ():
            self.differences.pop(change.key, None)
        stored = (
            [(each, differing.pop(each.key)) for each in changes if each.key in differing]
            if differing
            else []
        )
        return stored + [(each, "") for each in _refused(changes, reasons)]

    async def _invalidate(self, outdated: Sequence[tuple[Change, str]]) -> None:
        """Deletes the outdated keys that have a time to live and can be reloaded from their rows.

        Readers of such keys must already cope with a miss. The other keys stay cached.
        """

        async def stays(change: Change) -> bool:
            if not (change.value is not None and change.ttl_ms and self._table.holds_whole(change.value)):
                return True
            try:
                await self._client.delete(change.key, if_revision=change.revision)
            except HoldfastError as error:  # a namespace that is handed over takes no deletes
                if retry.is_transient(error.reason):
                    raise
                return not isinstance(error, ConditionFailedError)
            return False

        results = await asyncio.gather(*(stays(change) for change, _ in outdated))
        for (change, column), has_stayed in zip(outdated, results, strict=True):
            if has_stayed and column:
                self.differences[change.key] = column
        self.differences = dict(list(self.differences.items())[-DIFFERENCES_MAX:])

    # ---- rows that are set aside ----

    async def sweep_marks(self) -> None:
        """Periodically drops the marks of changes that have left the queue, until it is cancelled."""
        while True:
            began = time.monotonic()
            with suppress_outages():
                if self._table.marks:
                    self._sweep.begin_scan(self._table.marks, self.order.tried_ms)
                    async for page in pages_of(self._client, self._consumer, refused=True):
                        self._sweep.saw(page.changes)
                    self._table.marks -= self._sweep.end_scan(page.complete_ms)
            await asyncio.sleep(min(max(IDLE_S, SWEEP_REST * (time.monotonic() - began)), SWEEP_S))
            # It polls, because the marks are a plain set that grows in several places and signals nothing.
            while len(self._table.marks) < MARKS_MAX and time.monotonic() < began + SWEEP_S:  # noqa: ASYNC110
                await asyncio.sleep(IDLE_S)

    async def retry_postponed(self) -> None:
        """Keeps retrying the postponed rows whenever there are any, until the task is cancelled."""
        while True:
            self._has_work.clear()
            began, must_go_on = time.monotonic(), True
            with suppress_outages():
                must_go_on = await self._pass()
            await asyncio.sleep(min(max(POSTPONED_S_MIN, 2 * (time.monotonic() - began)), POSTPONED_S_MAX))
            if must_go_on:
                continue
            try:
                async with asyncio.timeout(IDLE_S):
                    await self._has_work.wait()
            except TimeoutError:
                async with self.lock:
                    await self._store((), {})
                self._is_idle = True
                await self._has_work.wait()

    async def _pass(self) -> bool:
        """Makes one retry pass over the postponed rows, and returns whether another is needed."""
        row, neighbours = self._table.position_row, self._table.neighbours
        if self.order.is_waiting:
            await self._peers.find_unclaimed(neighbours.linked)
        began_ms, positions = await self.look_around()
        needed = self.order.needed({name: each.notes.tries for name, each in positions.items()})
        if await self._peers.ended(positions, needed):
            return True  # the next pass sees whether a new job has that table
        others = await self._peers.tries(positions, needed, began_ms)
        self.order.begin_pass(neighbours.own, others, is_in_cycle=neighbours.is_in_cycle)
        if self.order.is_waiting or not self._knows_all:
            self._knows_all = False
            await self._scan()
            self._knows_all = True
        async with self.lock:
            row.notes = msgspec.structs.replace(row.notes, tries=self.order.end_pass(began_ms))
            if others and any(each.needs for each in (row.notes.tries, *others.values())):
                await self._store((), {})  # somebody waits for the notes
        # A job of another cluster cannot see that this one is idle.
        is_watched = any(
            self._peers.is_foreign(positions[name]) for name in neighbours.dependants & positions.keys()
        )
        return self.order.is_waiting or is_watched

    async def look_around(self) -> tuple[int, dict[Name, Position]]:
        """Returns the database's current time and the position rows of the other jobs.

        Raises Unusable if this job is unsafe beside the others.
        """
        async with self.lock:
            now_ms, positions = await self._storing.call(self._table.look_around)
        if self._table.mapping.accepts is not None:  # older jobs report the risk `cascades`
            await self._peers.check_cascades(positions)
        return now_ms, positions

    async def _scan(self) -> None:
        """Scans the queue's set-aside changes, and retries the ones that were only postponed."""
        start, stored, left = b"", 0, 0
        while True:
            async with self.lock:  # or a later write of a key could be stored between the take and the store
                page = await self._changes.take(self._consumer, start=start, refused=True, limit=200)
                before = {each.key: each.refusal for each in page.changes}
                reasons = {key: reason for key, reason in before.items() if not reason.startswith(NOT_YET)}
                if tried := [each for each in page.changes if each.key not in reasons]:
                    retried = marks_of(each for each in tried if each.refusal == RETRIED)
                    self._table.marks -= {mark.refused() for mark in retried}
                    refusals = await self._try(tried, stages := self.order.stages(tried))
                    reasons |= self.order.reasons(page, tried, stages, refusals)
                    await self._record_refused_marks(tried, reasons)
                    await self._invalidate(self._outdated(tried, reasons))
                if reasons != before:
                    await self._changes.confirm(page, reasons)
            stored, left = stored + len(before) - len(reasons), left + len(reasons)
            if not (start := page.next):
                self.retried = {"stored": stored, "refused": left}
                self.has_scanned.set()
                return


def _refused(changes: Sequence[Change], reasons: Refusals) -> list[Change]:
    """Returns the changes that are permanently refused, rather than only postponed."""
    return [each for each in changes if each.key in reasons and not reasons[each.key].startswith(NOT_YET)]


@contextlib.contextmanager
def suppress_outages() -> Iterator[None]:
    """Suppresses transient errors, so that a shard that is down does not hold up the others' pages."""
    try:
        yield
    except HoldfastError as error:
        if not retry.is_transient(error.reason):
            raise
