"""Watches during a run: what they show, and the changes that they are compared with.

Each watcher follows a key range. From time to time it closes its watch and resumes it at its points; some
begin with a snapshot. An event does not contain its group. The points of the watch do, once the event's
revision has been shown completely, so events are written at that time.

After healing, one more watch collects the reference: it starts at the very beginning of every shard's
history. It either shows every change, or it fails with COMPACTED, and the run cannot be checked.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

import holdfast
from holdfast import Event, EventKind, Mark, MarkKind, WatchPoint

from holdfast_chaos.workloads.recorder import Recorder

PREFIX: Final = "w/"
IDLE_S: Final = 0.3
STUCK_AFTER_S: Final = 30.0
"""The time without progress after which a watch on a healed cluster counts as stuck."""
MARKED_AGAIN_MAX: Final = 100
"""The maximum number of times that the marker keys are rewritten.

Each marker makes the watch advance, so a limit is needed in case the groups never match.
"""
AGAIN_S: Final = 0.2


class Watcher:
    """Follows the watched range and records its events, closing and resuming the watch at random."""

    def __init__(self, name: str, client: holdfast.Client, recorder: Recorder, rng: random.Random) -> None:
        self.name = name
        self.resumed = 0
        self._client = client
        self._recorder = recorder
        self._rng = rng
        self._pending: list[Event] = []
        self._marked: dict[tuple[bytes, bytes], tuple[int, int]] = {}

    async def run(self) -> None:
        """Records the watch's events until the task is cancelled or the history has been compacted."""
        end = PREFIX[:-1] + chr(ord(PREFIX[-1]) + 1)
        self._record_note("watch-open", start=PREFIX, end=end)
        points: Sequence[WatchPoint] = ()
        first, or_snapshot = True, self._rng.random() < 0.3
        while True:
            watch = self._client.watch(prefix=PREFIX, from_=points, or_snapshot=first and or_snapshot)
            if not first:
                self.resumed += 1
                self._record_note("watch-resume", points=[_as_json(point) for point in points])
            with suppress(holdfast.DeadlineError):  # a watch from now could not begin
                async with watch:
                    await self._follow(watch, self._rng.uniform(1.0, 8.0))
                    points = watch.points
            self._pending.clear()
            # Without points it cannot resume, and a new start would skip changes.
            first = first and not points
            if first:
                await asyncio.sleep(AGAIN_S)

    async def _follow(self, watch: holdfast.Watch, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        while loop.time() < end or not watch.points:
            try:
                async with asyncio.timeout(IDLE_S):
                    item = await anext(watch)
            except TimeoutError:
                self._mark(watch)
                continue
            self._handle_item(watch, item)

    def _handle_item(self, watch: holdfast.Watch, item: Event | Mark) -> None:
        if isinstance(item, Mark):
            if item.kind is MarkKind.CAUGHT_UP:
                self._flush(watch)
                points = [_as_json(p) for p in watch.points if (p.start, p.end) == (item.start, item.end)]
                self._record_note("watch-caught-up", points=points)
            return
        if item.kind is EventKind.SNAPSHOT:
            self._write(item, 0)
            return
        self._pending.append(item)
        self._flush(watch)

    def _flush(self, watch: holdfast.Watch) -> None:
        """Records the buffered watch events whose revisions the watch has delivered completely."""
        left: list[Event] = []
        for event in self._pending:
            point = next((p for p in watch.points if _covers(p, event.key)), None)
            if point is None or point.revision < event.revision or left:
                left.append(event)
            else:
                self._write(event, point.group)
        self._pending = left

    def _mark(self, watch: holdfast.Watch) -> None:
        """Records the progress that an idle watch claims."""
        self._flush(watch)
        for point in watch.points if not self._pending else ():
            name, place = (point.start, point.end), (point.group, point.revision)
            if self._marked.get(name) != place:
                self._marked[name] = place
                value = {"watch": self.name, "start": point.start.decode(), "end": point.end.decode()}
                self._recorder.note("watch-mark", value, group=point.group, revision=point.revision)

    def _write(self, event: Event, group: int) -> None:
        self._recorder.note(
            "watch-event",
            {"watch": self.name, **_kind_and_value(event)},
            key=event.key.decode(),
            group=group,
            revision=event.revision,
        )

    def _record_note(self, f: str, **value: object) -> None:
        self._recorder.note(f, {"watch": self.name, **value})


Marked = Callable[[], Awaitable[Mapping[int, int]]]
"""A function that writes a key into every watched shard and returns the revisions by group."""


async def record_changes(
    client: holdfast.Client, beginning: Sequence[WatchPoint], marked: Marked, recorder: Recorder
) -> int:
    """Records every change in the watched range since `beginning`, and returns how many there were.

    The list is complete when the watch has passed, in every shard, a write that came after all others. If
    shards change in the meantime, new writes are made. Raises HoldfastError, or TimeoutError if the watch
    gets stuck.
    """
    changes: list[tuple[Event, int]] = []
    pending: list[Event] = []
    loop = asyncio.get_running_loop()
    until, points, moved_at = await marked(), beginning, loop.time()
    again = MARKED_AGAIN_MAX
    async with client.watch(prefix=PREFIX, from_=beginning) as watch:
        while pending or not _passed(watch.points, until):
            try:
                async with asyncio.timeout(IDLE_S):
                    pending.append(_event(await anext(watch)))
            except TimeoutError:
                if loop.time() - moved_at > STUCK_AFTER_S:
                    progress = f"is stuck at {watch.points} for {STUCK_AFTER_S:g} s, before {dict(until)}"
                    raise TimeoutError(f"the watch of all changes {progress}") from None
                if again and {point.group for point in watch.points} != set(until):
                    again -= 1
                    until = await marked()
            if watch.points != points:
                moved_at, points = loop.time(), watch.points
            point = next((p for p in points if pending and _covers(p, pending[-1].key)), None)
            if point is not None and point.revision >= pending[-1].revision:
                changes += [(event, point.group) for event in pending]
                pending.clear()
    for event, group in changes:
        recorder.note(
            "change", _kind_and_value(event), key=event.key.decode(), group=group, revision=event.revision
        )
    return len(changes)


def _passed(points: Sequence[WatchPoint], until: Mapping[int, int]) -> bool:
    """Returns whether a watch covers exactly these groups and has reached their revisions."""
    is_there = {point.group for point in points} == set(until)
    return is_there and all(point.revision >= until[point.group] for point in points)


def _event(item: Event | Mark) -> Event:
    assert isinstance(item, Event), "a watch without a snapshot has no marks"
    return item


def _kind_and_value(event: Event) -> dict[str, str | None]:
    return {"kind": event.kind.name, "value": None if event.value is None else event.value.decode()}


def _covers(point: WatchPoint, key: bytes) -> bool:
    return key >= point.start and (not point.end or key < point.end)


def _as_json(point: WatchPoint) -> list[object]:
    return [point.group, point.revision, point.start.decode(), point.end.decode()]
