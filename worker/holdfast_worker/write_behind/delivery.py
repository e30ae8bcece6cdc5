"""Stores the pages of a job's queue, and tries the rows again that were refused or put off.

Invariants:
- The changes of a key reach the table in their order: `follow` hands out one page of a range at a time, and
  refused changes are taken and stored while nothing else is stored.
- A mark is forgotten only when no page can have it again.

How long a row is put off is decided in order.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
from holdfast._shared import retry
from holdfast._shared.retry import NOT_YET
from holdfast.changes import Change, ChangePage, Consumer, Refusals
from holdfast.errors import HoldfastError

from holdfast_worker.run import Run
from holdfast_worker.write_behind.database.dialect import Refusal, Stage
from holdfast_worker.write_behind.database.links import Name
from holdfast_worker.write_behind.marks import Sweep, marks_of
from holdfast_worker.write_behind.order import OUTLIVED, Order
from holdfast_worker.write_behind.peers import Peers
from holdfast_worker.write_behind.position import Position
from holdfast_worker.write_behind.storing import Storing

GAP_S: Final = 0.02
"""Between the starts of transactions that are not full, so that a busy job makes few and large ones."""
FULL_ROWS: Final = 1000
PROBE_S: Final = 1.0
"""An idle job checks its database so often, which also shows others that it lives."""
RETRY_S_MIN, RETRY_S_MAX = 1.0, 60.0
"""Between the tries of refused rows. The pause doubles while none of them is stored."""
MARKS_MAX: Final = 100
"""With more applied marks the pause is the shortest: those tries also find the marks that can go."""
PUT_OFF_S: Final = 0.25
"""Between the tries of rows that are only put off."""
RETRY_SHARE, PUT_OFF_SHARE = 0.1, 0.3
"""Of the job's time, at most, for tries that store nothing."""

Store = Callable[[Sequence[Change], Mapping[bytes, Stage]], Awaitable[dict[bytes, Refusal]]]


class _Scan(NamedTuple):
    stored: int = 0
    left: int = 0
    wasted_s: float = 0.0
    complete_ms: int = 0


class Delivery:
    """That of one claim. store: as `Storing.store`, and it saves the position.

    Attributes:
        turn: for the table.
        retried: how many refused rows their last try has stored, and left.
    """

    def __init__(self, run: Run, consumer: Consumer, storing: Storing, store: Store) -> None:
        self._consumer, self._storing, self._store = consumer, storing, store
        self._changes, self._table = run.client.changes, storing.table
        self._peers = Peers(run.client, run.job.destination, self._table.neighbours)
        self.turn, self.order, self._sweep = asyncio.Lock(), Order(), Sweep()
        storing.is_clear = self.order.is_clear
        self.retried: dict[str, int] = {}
        self._waiting: asyncio.Queue[tuple[ChangePage, asyncio.Future[Refusals]]] = asyncio.Queue()
        self._knows_all = False  # of the rows that are put off

    # ---- pages ----

    async def hand_in(self, page: ChangePage) -> Refusals:
        """The handler for `follow`."""
        self._waiting.put_nowait((page, stored := asyncio.get_running_loop().create_future()))
        reasons: Refusals = await stored
        if self._table.marks and (
            marks := {each for each in marks_of(page.changes) if each[0] not in reasons}
        ):
            with outages_pass():  # `follow` does not report when it has confirmed
                await self._changes.confirm(page, reasons)
                self._table.marks -= marks
        return reasons

    async def store_pages(self) -> None:
        """The pages of all ranges that wait share a transaction. It runs until it is cancelled."""
        while True:
            batch = []
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PROBE_S):
                    batch.append(await self._waiting.get())
            began = time.monotonic()
            batch += [self._waiting.get_nowait() for _ in range(self._waiting.qsize())]
            changes = [change for page, _ in batch for change in page.changes]
            async with self.turn:
                self._sweep.saw(changes)
                refusals = await self._try(changes, stages := self.order.stages(changes))
                for page, stored in batch:
                    reasons = self.order.reasons(page, page.changes, stages, refusals)
                    if not stored.cancelled():
                        stored.set_result(reasons)
            if len(changes) < FULL_ROWS and not any(page.next for page, _ in batch):
                await asyncio.sleep(began + GAP_S - time.monotonic())

    async def _try(self, changes: Sequence[Change], stages: Mapping[bytes, Stage]) -> dict[bytes, Refusal]:
        if changes and (neighbours := self._table.neighbours).linked:
            removes = any(each.value is None or each.removed_at for each in changes)
            await self._peers.find_unclaimed(neighbours.reached(removes=removes))
        return {key: self._peers.advised(each) for key, each in (await self._store(changes, stages)).items()}

    # ---- rows that are set aside ----

    async def retry_refused(self) -> None:
        """Runs until it is cancelled."""
        pause_s = RETRY_S_MIN
        while True:
            scan = _Scan()
            with outages_pass():
                if children := self._table.neighbours.needs("remove"):  # without a job they refuse no removal
                    await self._peers.ended((await self.look_around())[1], children)
                self._sweep.begin_scan(self._table.marks, self.order.tried_ms)
                scan = await self._scan(beginning="")
                self._table.marks -= self._sweep.end_scan(scan.complete_ms)
                self.retried = {"stored": scan.stored, "refused": scan.left}
            pause_s = RETRY_S_MIN if scan.stored else min(2 * pause_s, RETRY_S_MAX)
            await asyncio.sleep(max(RETRY_S_MIN, scan.wasted_s / RETRY_SHARE))
            for _ in range(round(pause_s / RETRY_S_MIN) - 1):
                if len(self._table.marks) < MARKS_MAX:
                    await asyncio.sleep(RETRY_S_MIN)

    async def retry_put_off(self) -> None:
        """Callers and other jobs wait for these, so they do not share the long pauses. It never ends."""
        while True:
            wasted_s = 0.0
            with outages_pass():
                wasted_s = await self._pass()
            is_needed = self.order.is_waiting or self._table.neighbours.linked
            await asyncio.sleep(max(PUT_OFF_S if is_needed else PROBE_S, wasted_s / PUT_OFF_SHARE))

    async def _pass(self) -> float:
        """Returns the time of the tries that have stored nothing."""
        scan, row, neighbours = _Scan(), self._table.position_row, self._table.neighbours
        if self.order.is_waiting:
            await self._peers.find_unclaimed(neighbours.linked)
        began_ms, positions = await self.look_around()
        others = {name: each.notes.tries for name, each in positions.items()}
        if await self._peers.ended(positions, self.order.needed(others)):
            return 0.0  # the next pass sees whether a new job has that table
        self.order.begin_pass(neighbours.own, others, is_in_cycle=neighbours.is_in_cycle)
        if self.order.is_waiting or not self._knows_all:
            self._knows_all = False
            scan = await self._scan(beginning=NOT_YET)
            self._knows_all = True
        async with self.turn:
            row.notes = msgspec.structs.replace(row.notes, tries=self.order.end_pass(began_ms))
            if others and any(each.needs for each in (row.notes.tries, *others.values())):
                await self._store((), {})  # somebody waits for the notes
        return scan.wasted_s

    async def look_around(self) -> tuple[int, dict[Name, Position]]:
        """As that of the table. Raises Unusable if this job is unsafe beside the others."""
        async with self.turn:
            now_ms, positions = await self._storing.call(self._table.look_around)
        if self._table.mapping.accepts is not None:  # older jobs report the risk `cascades`
            await self._peers.check_cascades(positions)
        return now_ms, positions

    async def _scan(self, beginning: str) -> _Scan:
        """Tries the rows whose reasons begin so."""
        start, stored, left, wasted_s = b"", 0, 0, 0.0
        while True:
            async with self.turn:  # or a later write of a key could be stored between the take and the store
                began = time.monotonic()
                page = await self._changes.take(self._consumer, start=start, refused=True, limit=200)
                self._sweep.saw(page.changes)
                before = {each.key: each.refusal for each in page.changes}
                reasons = {
                    key: reason
                    for key, reason in before.items()
                    if not reason.startswith(beginning) or reason.startswith(OUTLIVED)
                }
                if tried := [each for each in page.changes if each.key not in reasons]:
                    refusals = await self._try(tried, stages := self.order.stages(tried))
                    reasons |= self.order.reasons(page, tried, stages, refusals)
                if reasons != before:
                    await self._changes.confirm(page, reasons)
            stored, left = stored + len(before) - len(reasons), left + len(reasons)
            if len(reasons) == len(before):
                wasted_s += time.monotonic() - began
            if not (start := page.next):
                return _Scan(stored, left, wasted_s, page.complete_ms)


@contextlib.contextmanager
def outages_pass() -> Iterator[None]:
    """A shard that is down must not hold up the pages of others."""
    try:
        yield
    except HoldfastError as problem:
        if not retry.may_pass(problem.reason):
            raise
