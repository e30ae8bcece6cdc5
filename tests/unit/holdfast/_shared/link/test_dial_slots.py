"""A process makes only a few connections to one address at a time, in order."""

from __future__ import annotations

import asyncio
import threading

import pytest
from holdfast._shared.link import dial_slots
from holdfast._shared.link.dial_slots import DialSlots


async def settled() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def test_connections_are_made_in_order():
    """As many at a time as there are slots."""

    async def run() -> list[list[int]]:
        slots, dialling, seen = DialSlots(2), [], []
        done = [asyncio.Event() for _ in range(4)]

        async def dial(number: int) -> None:
            async with slots:
                dialling.append(number)
                await done[number].wait()
                dialling.remove(number)

        tasks = [asyncio.create_task(dial(n)) for n in range(4)]
        for event in done:
            await settled()
            seen.append(list(dialling))
            event.set()
        await asyncio.gather(*tasks)
        assert repr(slots) == "<DialSlots, 2 free, 0 waiting>"
        return seen

    assert asyncio.run(run()) == [[0, 1], [1, 2], [2, 3], [3]]


@pytest.mark.parametrize("has_come", [False, True])
def test_a_slot_of_a_cancelled_client_goes_to_the_next(has_come):
    """Also if it is cancelled at the moment it gets the slot."""

    async def run() -> str:
        slots = DialSlots(1)

        async def dial() -> None:
            async with slots:
                pass

        async with slots:
            leaving, staying = asyncio.create_task(dial()), asyncio.create_task(dial())
            await settled()
            if not has_come:
                leaving.cancel()
        if has_come:
            asyncio.get_running_loop().call_soon(leaving.cancel)
        await asyncio.gather(leaving, staying, return_exceptions=True)
        await settled()
        assert staying.exception() is None
        return repr(slots)

    assert asyncio.run(run()) == "<DialSlots, 1 free, 0 waiting>"


def test_a_closed_loop_gets_no_slot():
    """A client in another thread may have ended with its loop while it waited."""
    slots = DialSlots(1)

    async def wait_in_vain() -> None:
        task = asyncio.ensure_future(slots.__aenter__())
        await settled()
        slots._waiting.append(asyncio.get_running_loop().create_future())  # of a task that was not cancelled
        task.cancel()

    async def run() -> None:
        async with slots:
            thread = threading.Thread(target=asyncio.run, args=(wait_in_vain(),))
            thread.start()
            await asyncio.to_thread(thread.join)

    asyncio.run(run())
    assert repr(slots) == "<DialSlots, 1 free, 0 waiting>"


def test_each_address_has_its_own_slots():
    """A node that does not answer delays no connection to another one."""
    one = dial_slots.slots_of("a:1")

    assert dial_slots.slots_of("a:1") is one
    assert dial_slots.slots_of("b:1") is not one
