"""The queue of calls for devices."""

import asyncio

from holdfast_node.requests import admission
from holdfast_node.requests.admission import BATCH_MAX, Queue


def test_a_crowd_is_served_in_batches_or_told_when_to_return():
    """Each refused caller gets a later time, and cancelled ones hold up nobody."""
    queue, working, sizes = Queue(lambda: 0.0), set(), []

    async def call(number):
        leave = await queue.enter(120)
        working.add(number)
        await asyncio.sleep(0)
        sizes.append(len(working))
        working.remove(number)
        leave()

    async def crowd():
        tasks = [asyncio.create_task(call(number)) for number in range(1000)]
        await asyncio.sleep(0)
        for task in tasks[1:100]:
            task.cancel()
        return await asyncio.gather(*tasks[100:], return_exceptions=True)

    times = [refusal.retry_after_ms for refusal in asyncio.run(crowd()) if refusal]
    assert (max(sizes), len(sizes) + len(times)) == (BATCH_MAX, 901)
    assert times == sorted(set(times)) != []


def test_a_lone_call_does_not_wait_for_another():
    """An operator's calls would otherwise add up their latencies while the node is busy."""

    async def both():
        queue = Queue(lambda: 0.0)
        await queue.enter(120)
        second = asyncio.create_task(queue.enter(120))
        await asyncio.sleep(0)
        return second.done()

    assert asyncio.run(both())


def test_a_stuck_shard_holds_up_only_one_batch(monkeypatch):
    """After that one, no timer is needed to serve the calls for other shards."""
    monkeypatch.setattr(admission, "BATCH_S_MAX", 0.001)

    async def mixed():
        queue = Queue(lambda: 0.0)
        await asyncio.gather(*(queue.enter(120, group=1) for _ in range(BATCH_MAX)))

        async def call(group):
            leave = await queue.enter(120, group)
            if group == 2:
                leave()

        waiting = asyncio.gather(*(call(1 + number % 2) for number in range(6 * BATCH_MAX)))
        monkeypatch.setattr(admission, "BATCH_S_MAX", 1000)
        await asyncio.wait_for(waiting, 20)

    asyncio.run(mixed())
