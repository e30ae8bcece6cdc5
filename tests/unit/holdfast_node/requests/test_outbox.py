"""The bound on the events of all watchers."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from holdfast_node.limits import MIB, NODE_WATCH_BYTES_MAX
from holdfast_node.requests.call import StatusError
from holdfast_node.requests.events import Divisible, Events
from holdfast_node.requests.outbox import Outbox, Outboxes

from tests import counted_time


class Stalled(Divisible):
    """A call whose client takes nothing. The first events are under way, and the others wait."""

    def __init__(self, outboxes: Outboxes, first: Events, *waiting: Events) -> None:
        stream: Any = self
        self.outbox, self.waiting = Outbox(outboxes, stream, self.drop), list(waiting)
        for events in (first, *waiting):
            self.outbox.hold(events)
        self.task = asyncio.create_task(self.outbox.send(b"", [first]))

    def drop(self, _: object) -> None:
        while self.waiting:
            self.outbox.release(self.waiting.pop())

    async def framed(self, rest: bytes, events: Sequence[Events]) -> list[bytes]:
        return [rest, *events[0].encoded]

    async def write_chunk(self, data: bytes, /, *, is_last: bool) -> None:
        await asyncio.Event().wait()

    def break_off(self, status: StatusError) -> None:
        self.task.cancel()


def events_of(share: float) -> Events:
    return Events([bytes(MIB)] * int(share * NODE_WATCH_BYTES_MAX / MIB))


def test_shared_events_count_once_and_the_call_with_the_most_loses_its_queue_first() -> None:
    """Its message under way stays, so its client gets a whole response and then the reason."""

    async def main() -> None:
        outboxes, shared = Outboxes(), (events_of(0.1), events_of(0.2))
        others = [Stalled(outboxes, *shared) for _ in range(20)]
        slowest = Stalled(outboxes, *shared, events_of(0.8))
        await asyncio.sleep(60)

        assert all(each.waiting for each in others)
        assert (slowest.waiting, slowest.task.done()) == ([], False)

    counted_time.run(main())


def test_messages_under_way_are_broken_off_if_they_alone_are_too_much() -> None:
    """Only as many as needed, and nothing stays counted."""

    async def main() -> None:
        outboxes = Outboxes()
        calls = []
        for _ in range(6):
            calls.append(Stalled(outboxes, events_of(0.2)))
            await asyncio.sleep(0)  # its message is under way
        await asyncio.sleep(60)
        assert sum(not each.task.done() for each in calls) == 2

        for each in calls:
            each.task.cancel()
        await asyncio.sleep(1)
        assert (outboxes.bytes, outboxes.busy) == (0, {})

    counted_time.run(main())
