"""Tells standing rollouts which writes concern them, so that they can rest in between.

All standing rollouts of a namespace in one worker share one watch of its keys. A write concerns a rollout if
the device is in its group or has its mark, before or after, and something has changed that a verdict reads.

Invariant: news only decides when a rollout asks the nodes. What it does follows from their answers. While the
watch is not live, and whenever it may have missed a write, every rollout is told to count.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

from holdfast._shared.device_values import record_in
from holdfast._shared.documents import patches, rows
from holdfast._shared.documents.marks import is_new
from holdfast._shared.documents.selection import DAMAGE, reader_of
from holdfast._shared.documents.store import BRIDGE_KEY, SCHEMA_KEY
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.rollouts import mark_id
from holdfast.errors import HoldfastError
from holdfast.types import Event
from holdfast.v1.device_record_pb2 import DeviceRecord
from holdfast.v1.rollouts_pb2 import RolloutPlan

from holdfast_worker.rollout.turns import Turns

if TYPE_CHECKING:
    from holdfast.client import Client
    from holdfast.watch import Watch

MOVERS_MAX: Final = 1000
"""The most names that a rollout is told at once. Its next count finds the other devices."""
RETRY_S = 5.0
KNOWN_TO_NODES_S: Final = 6.0
"""The time after which no node has the earlier schema or run of the bridge in its cache."""
EVENTS_IN_A_TURN: Final = 200
"""The number of events after which other jobs and their leases get the loop."""
_NOTHING: Final = DeviceRecord()

log = logging.getLogger(__name__)


class News:
    """What has happened to the devices of one standing rollout.

    Attributes:
        is_live: Whether every write from now on is noticed.
        must_count: Whether an outcome may have changed since the owner has reset it.
        movers: The devices that may have joined or left the group, which the owner removes.
        has_lost_movers: Whether there were too many of those since the owner has reset it.
        has_gap: Whether the watch may have missed a write since the owner has reset it.
        label: One of the labels that all members have, or None if the group is selected without any.
        turns: The queue for counts that it shares with the other rollouts of its feed.
    """

    def __init__(self, plan: RolloutPlan, job_id: str) -> None:
        self.is_live, self.must_count, self.movers = False, True, dict[str, None]()
        self.mark, self._changed = mark_id(job_id), asyncio.Event()
        self.has_lost_movers, self.has_gap, self.turns = False, True, Turns()
        self._prefix, self._labels = plan.selection.prefix, dict(plan.selection.labels).items()
        self.label = min(self._labels, default=None)
        self._readers = [
            reader_of(("reported", *path)) for path in patches.fields(patches.loads(plan.desired))
        ]

    async def wait(self, seconds: float) -> None:
        """Returns after this time, or earlier if there are movers, a reason to count, or a turn."""
        self._changed.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._changed.wait()

    def turn_at(self) -> float:
        """Asks for a turn to count, and returns its time. A group with unserved movers need not wait."""
        return 0.0 if self.has_lost_movers else self.turns.join(self._changed, has_gap=self.has_gap)

    def end_turn(self, busy_s: float | None = None) -> None:
        self.turns.leave(self._changed, busy_s)

    def tell(self) -> None:
        if not self.must_count:
            self._changed.set()
        self.must_count = True

    def add_mover(self, device: str) -> None:
        if len(self.movers) < MOVERS_MAX:
            self.movers[device] = None
        else:
            self.has_lost_movers = self.must_count = True
        self._changed.set()

    def selects(self, device: str, labels: patches.Json | None) -> bool:
        return labels is not None and self._labels <= labels.items() and device.startswith(self._prefix)

    def follow(
        self, device: str, old: patches.Json | None, new: patches.Json | None, *, had_mark: bool,
        mark: DeviceRecord.Mark | None,
    ) -> None:  # fmt: skip
        """Handles a write that is more than a report, given the device's labels before and after it."""
        was_member, is_member = self.selects(device, old), self.selects(device, new)
        has_change = mark is not None and not mark.withdrawn
        if is_member != has_change or (was_member and not is_member):
            self.add_mover(device)
        if is_member and not had_mark:
            has_joined = not was_member and mark is None
            was_served = was_member and mark is not None and is_new(mark)
            if has_joined or was_served:  # the step that serves a new member accounts for both writes
                return
        if was_member or is_member or had_mark or mark is not None:
            self.tell()

    def reads_change(self, before: DeviceRecord, after: DeviceRecord, mark: DeviceRecord.Mark) -> bool:
        """Returns whether a report or a contact can have changed the verdict of a device with the mark."""
        since_ms = max(mark.fetched_ms, mark.trial.received_ms, mark.trial.calm_ms)
        is_listening = mark.listen_ms and before.heard_ms < since_ms + mark.listen_ms
        if (is_listening or mark.restored) and before.heard_ms != after.heard_ms:
            return True
        return not all(patches.is_identical(read(before), read(after)) for read in self._readers)


class Feed:
    """The watch of one namespace. One of the rollouts that follow it runs it with its own client."""

    def __init__(self) -> None:
        self._news: dict[News, None] = {}
        self._by_mark: dict[int, News] = {}
        self._by_label: dict[tuple[str, str] | None, list[News]] = {}
        self._watcher, self._is_live, self._turns = asyncio.Lock(), False, Turns()

    @asynccontextmanager
    async def following(self, news: News, client: Client) -> AsyncIterator[None]:
        self.add(news)
        watching = asyncio.create_task(self._keep_watching(client))
        try:
            yield
        finally:
            self.remove(news)
            watching.cancel()
            await asyncio.wait([watching])

    def add(self, news: News) -> None:
        self._news[news], self._by_mark[news.mark], news.is_live = None, news, self._is_live
        news.turns = self._turns
        self._by_label.setdefault(news.label, []).append(news)

    def remove(self, news: News) -> None:
        news.end_turn()
        del self._news[news]
        self._by_label[news.label].remove(news)
        self._by_mark = {each.mark: each for each in self._news}

    def set_live(self, *, is_live: bool) -> None:
        self._is_live = is_live
        for news in self._news:
            news.is_live, news.has_gap = is_live, True
        self._tell_all()

    async def _keep_watching(self, client: Client) -> None:
        async with self._watcher:
            while True:
                try:
                    async with client.watch(with_previous=True) as watch:
                        await self._follow(watch)
                except HoldfastError as error:
                    log.warning(
                        "rollout.polls namespace=%s problem=%r", client.namespace, logged_error(error)
                    )
                except Exception:  # the rollouts poll until the next watch, and so miss nothing
                    log.exception("rollout.watch_failed namespace=%s", client.namespace)
                await asyncio.sleep(RETRY_S)

    async def _follow(self, watch: Watch) -> None:
        events = 0
        self.set_live(is_live=not watch.over)
        try:
            async for event in watch:
                if isinstance(event, Event):
                    self.handle(event.key, event.previous, event.value)
                if (events := events + 1) % EVENTS_IN_A_TURN == 0:
                    await asyncio.sleep(0)
        finally:
            self.set_live(is_live=False)

    def handle(self, key: bytes, previous: bytes | None, value: bytes | None) -> None:
        """Passes a write on to the rollouts that it concerns."""
        try:
            if key not in (SCHEMA_KEY, BRIDGE_KEY):
                before, after = (record_in(each or b"") or _NOTHING for each in (previous, value))
                if before is not after:
                    self._handle_document(key.decode(), before, after)
                return
        except (LookupError, *DAMAGE):
            pass  # nobody can tell whom it concerns
        if previous != value:
            self._tell_all()
            asyncio.get_running_loop().call_later(KNOWN_TO_NODES_S, self._tell_all)

    def _tell_all(self) -> None:
        for news in self._news:
            news.tell()

    def _handle_document(self, device: str, before: DeviceRecord, after: DeviceRecord) -> None:
        marks = {mark.id: mark for mark in after.marks[:]}
        if _essence(before) == _essence(after):
            for each in marks.values():
                if (news := self._by_mark.get(each.id)) and news.reads_change(before, after, each):
                    news.tell()
            return
        old, new = (
            None if it is _NOTHING or rows.is_deleted(it) else patches.loads(it.labels.json or "{}")
            for it in (before, after)
        )
        earlier = {mark.id for mark in before.marks[:]}
        for news in self._concerned((old, new), (*earlier, *marks)):
            news.follow(device, old, new, had_mark=news.mark in earlier, mark=marks.get(news.mark))

    def _concerned(self, sections: Iterable[patches.Json | None], marks: Iterable[int]) -> Iterable[News]:
        """Returns the rollouts that may select a device with these labels, or that have one of the marks."""
        labels = [label for each in sections for label in (each or {}).items() if isinstance(label[1], str)]
        selecting = [news for label in (None, *labels) for news in self._by_label.get(label, ())]
        return dict.fromkeys([*selecting, *(self._by_mark[mark] for mark in marks if mark in self._by_mark)])


def _essence(record: DeviceRecord) -> tuple[object, ...]:
    """Returns what a verdict reads, except for the report and the last contact."""
    sections = record.labels.json, record.desired.json
    return record.created_ms, sections, record.row_deleted, record.marks[:], record.connection
