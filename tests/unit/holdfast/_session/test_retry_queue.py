"""Which operations wait for another attempt, and in which order they are sent."""

import asyncio

from holdfast._session.call import WRITE, Call
from holdfast._session.retry_queue import RetryQueue
from holdfast.types import Level


class Room:
    """A retry queue that records which calls it sends together."""

    def __init__(self):
        self.loop = asyncio.get_running_loop()
        self.left: list[list[int]] = []
        self.room = RetryQueue(self.loop, lambda calls: self.left.append([c.sequence for c in calls]))

    def call(self, sequence: int, key: bytes = b"k", level: int = WRITE) -> Call:
        return Call(self.loop, sequence, "default", key, key, b"", level, 0.0, 5.0, {})


def inside(act) -> list[list[int]]:
    async def run():
        room = Room()
        await act(room)
        return room.left

    return asyncio.run(run())


def test_retries_without_pause_are_sent_by_flush():
    """Within the same call, ordered by sequence."""

    async def act(it):
        for sequence in (3, 1, 2):
            it.room.add(it.call(sequence, b"k%d" % sequence), 0.0)
        it.room.flush()
        assert it.left == [[1, 2, 3]]

    assert inside(act) == [[1, 2, 3]]


def test_retries_due_within_a_slot_are_sent_together():
    """They can share a frame."""

    async def act(it):
        due = (int(it.loop.time() / 0.005) + 4) * 0.005 - it.loop.time()
        it.room.add(it.call(2, b"b"), due + 0.003)
        it.room.add(it.call(1, b"a"), due + 0.001)
        await asyncio.sleep(0.05)

    assert inside(act) == [[1, 2]]


def test_a_write_waits_for_an_earlier_one_to_its_key():
    """Both failed and new writes wait for the outcome of the earlier one. Then they are sent in order."""

    async def act(it):
        first, failed, new = it.call(1), it.call(2), it.call(3)
        it.room.add(first, 0.001)
        it.room.add(failed, 0.0)
        assert it.room.block(new)
        await asyncio.sleep(0.02)
        assert it.left == [[1]]
        first.cancel()
        await asyncio.sleep(0)
        assert not it.room.retried_writes

    assert inside(act) == [[1], [2, 3]]


def test_writes_with_the_same_hint_stay_together():
    """They are sent again as one frame."""

    async def act(it):
        for sequence in (1, 2):
            it.room.add(it.call(sequence), 0.0, has_hint=True)
        it.room.flush()

    assert inside(act) == [[1, 2]]


def test_reads_and_writes_to_other_keys_do_not_wait():
    async def act(it):
        it.room.add(it.call(1), 0.0)
        it.room.add(it.call(2, level=Level.LINEARIZABLE), 0.0)
        it.room.add(it.call(3, b"other"), 0.0)
        assert not it.room.block(it.call(4, b"third"))
        it.room.flush()

    assert inside(act) == [[1, 2, 3]]
