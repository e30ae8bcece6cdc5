"""The queue of calls for devices."""

import asyncio

import pytest
from holdfast.errors import BusyError, Reason
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.quotas.tenants.queue import LightTraffic
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests import admission
from holdfast_node.requests.admission import BATCH_MAX, Queue, Ticket
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext


def enter(queue, *, group=0, timeout_s=120):
    """Queues a call that began at time 0. The future receives its refusal, or None when it starts."""
    turn = asyncio.get_running_loop().create_future()
    ticket = Ticket(Call(None, 0.0, timeout_s), group, lambda _, refusal: turn.set_result(refusal))
    queue.enter(ticket)
    return ticket, turn


def test_a_burst_is_served_in_batches_or_told_when_to_retry(monkeypatch):
    """It keeps its order. Each refused caller gets a later time, and cancelled ones hold up nobody."""
    monkeypatch.setattr(admission, "WAITING_MAX", 599)
    monkeypatch.setattr(admission, "BATCH_S_MAX", 1000)
    working, order, sizes, times = set(), [], [], []

    async def work(queue, number, ticket, turn):
        assert await turn is None
        working.add(number)
        order.append(number)
        await asyncio.sleep(0)
        sizes.append(len(working))
        working.remove(number)
        queue.leave(ticket)

    async def crowd():
        queue, places = Queue(lambda: 0.0), []
        for number in range(1000):
            try:
                places.append((number, *enter(queue)))
            except BusyError as refusal:
                times.append(refusal.retry_after_ms)
        for _, ticket, _ in places[1:100]:
            ticket.call.end()
        async with asyncio.timeout(20):
            await asyncio.gather(*(work(queue, *place) for place in [places[0], *places[100:]]))
        assert not any(turn.done() for *_, turn in places[1:100])

    asyncio.run(crowd())

    assert (max(sizes), order) == (BATCH_MAX, [0, *range(100, 600)])
    assert (len(times), times) == (400, sorted(times))
    assert len(set(times)) >= 200  # whole milliseconds, at the first estimate of two calls in each


def test_a_call_is_refused_at_once_if_its_turn_would_come_too_late():
    """A more patient one may still wait."""

    async def main():
        queue = Queue(lambda: 0.0)
        for _ in range(1000):
            enter(queue)
        with pytest.raises(BusyError):
            enter(queue, timeout_s=0.1)
        enter(queue, timeout_s=120)

    asyncio.run(main())


def test_a_call_that_has_waited_for_most_of_its_time_is_refused():
    """So the refusal reaches its caller before the deadline."""

    async def main():
        clock = [0.0]
        queue = Queue(lambda: clock[0])
        turns = [enter(queue, timeout_s=timeout_s)[1] for timeout_s in (10, 20)]
        clock[0] = 8.0
        return await asyncio.gather(*turns)

    hurried, patient = asyncio.run(main())

    assert (hurried.reason, patient) == (Reason.BUSY, None)


def test_a_lone_call_does_not_wait_for_another():
    """An operator's calls would otherwise add up their latencies while the node is busy."""

    async def both():
        queue = Queue(lambda: 0.0)
        await enter(queue)[1]
        return enter(queue)[1].done()

    assert asyncio.run(both())


def test_a_stuck_shard_holds_up_only_one_batch(monkeypatch):
    """After that one, no timer is needed to serve the calls for other shards."""
    monkeypatch.setattr(admission, "BATCH_S_MAX", 0.001)

    async def call(queue, group):
        ticket, turn = enter(queue, group=group)
        assert await turn is None
        if group == 2:
            queue.leave(ticket)

    async def mixed():
        queue = Queue(lambda: 0.0)
        await asyncio.gather(*(call(queue, 1) for _ in range(BATCH_MAX)))
        waiting = asyncio.gather(*(call(queue, 1 + number % 2) for number in range(4 * BATCH_MAX)))
        monkeypatch.setattr(admission, "BATCH_S_MAX", 1000)
        await asyncio.wait_for(waiting, 20)

    asyncio.run(mixed())


def test_a_namespace_that_has_filled_the_node_does_not_lock_out_another():
    """Also not a hurried one, which has less room than the patient flood holds."""
    context = NodeContext("test", 1, None, Traffic(), float, int, str)
    flood, light = (Tenant(name, LightTraffic(), float, lambda: None) for name in ("flood", "light"))
    while not admission.refusal(context, flood, 1000, 1000, 0):
        context.hold(flood, 1000, 1000)

    assert admission.refusal(context, light, 1000, 1000, 100) is None
    context.hold(light, 5000, 5000)
    assert admission.refusal(context, light, 1000, 1000, 100).reason is Reason.BUSY
