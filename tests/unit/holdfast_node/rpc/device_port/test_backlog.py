"""The calls that wait in the device port."""

import asyncio

from holdfast_node.limits import WAIT_SHARE
from holdfast_node.rpc.device_port.backlog import FIRST_CALL_S, WAITING_BYTES_MAX, WINDOW, Backlog


def test_a_crowd_waits_in_order_or_is_told_when_to_return():
    """The node never has more than the window, and calls that are cancelled at any step lose no place."""
    backlog, inside, order, sizes = Backlog(lambda: 0.0), set(), [], []
    room = int(WAIT_SHARE * 40 / FIRST_CALL_S)

    async def call(number, tasks):
        await backlog.enter(40)
        inside.add(number)
        order.append(number)
        try:
            await asyncio.sleep(0)
        finally:
            sizes.append(len(inside))
            inside.remove(number)
            backlog.leave()
            if number < 10:  # this one has just been given the place
                tasks[WINDOW + number].cancel()

    async def crowd():
        tasks = []
        tasks += [asyncio.create_task(call(number, tasks)) for number in range(WINDOW + room + 100)]
        await asyncio.sleep(0)
        for task in tasks[200:300]:
            task.cancel()
        ended = await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.wait_for(asyncio.gather(*(backlog.enter(40) for _ in range(WINDOW))), 20)
        return ended

    times = [refusal.retry_after_ms for refusal in asyncio.run(crowd())[-100:]]
    assert (max(sizes), len(order)) == (WINDOW, WINDOW + room - 110)
    assert order == sorted(order)
    assert times == sorted(set(times))


def test_large_calls_fill_it_sooner():
    """Their room is free again when they have left."""

    async def crowd(backlog):
        tasks = [asyncio.create_task(backlog.enter(120, WAITING_BYTES_MAX // 10)) for _ in range(30)]
        await asyncio.sleep(0)
        waiting = sum(task.cancel() for task in tasks)
        await asyncio.gather(*tasks, return_exceptions=True)
        return waiting

    async def twice():
        backlog = Backlog(lambda: 0.0)
        for _ in range(WINDOW):
            await backlog.enter(120)
        return [await crowd(backlog), await crowd(backlog)]

    assert asyncio.run(twice()) == [10, 10]
