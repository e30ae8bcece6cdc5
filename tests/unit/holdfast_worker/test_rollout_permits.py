import asyncio
import functools

from holdfast_worker.rollout import permits
from holdfast_worker.rollout.permits import Permits


def in_a_loop(test):
    return functools.wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))


class Users:
    """Tasks that each keep their permit until they are cancelled."""

    def __init__(self):
        self.permits, self.served, self.tasks = Permits(), [], {}

    async def ask(self, priority):
        async def use():
            async with self.permits.one(priority):
                self.served.append(priority)
                await asyncio.Event().wait()

        self.tasks[priority] = asyncio.create_task(use())
        await asyncio.sleep(0)

    async def leave(self, priority):
        self.tasks[priority].cancel()
        await asyncio.wait([self.tasks[priority]])
        await asyncio.sleep(0)


@in_a_loop
async def test_a_free_permit_goes_to_the_lowest_priority_that_still_waits():
    users = Users()
    for priority in (9, 8, 7, 1, 2):
        await users.ask(priority)
    assert users.served == [9, 8]

    await users.leave(1)
    await users.leave(9)

    assert users.served == [9, 8, 2]


@in_a_loop
async def test_one_that_has_waited_in_vain_leaves_the_queue():
    users = Users()
    for priority in (9, 8, 7):
        await users.ask(priority)

    async with users.permits.one(1, timeout_s=0) as has_permit:
        assert not has_permit
    assert users.served == [9, 8]
    await users.leave(9)

    assert users.served == [9, 8, 7]


@in_a_loop
async def test_those_that_hang_lose_their_permits(monkeypatch):
    monkeypatch.setattr(permits, "HELD_S_MAX", 0.01)
    users = Users()
    for priority in (1, 2):
        await users.ask(priority)

    async with users.permits.one(3, timeout_s=60) as has_permit:
        assert has_permit
