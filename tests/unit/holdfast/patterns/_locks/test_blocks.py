"""However a block is left, its lock becomes free."""

from __future__ import annotations

import asyncio
import gc
import signal
import threading

import anyio
import pytest
from holdfast import Outcome
from holdfast.patterns import BlockingLock, Lock, LockTimeoutError
from holdfast.patterns._locks import blocks
from holdfast.testing import FakeBlockingClient, FakeClient


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(blocks, "RELEASE_WAIT_S", 30)


async def turns(number):
    for _ in range(number):
        await asyncio.sleep(0)


async def hold_briefly(client):
    async with Lock(client, "job").hold():
        await turns(2)


async def hold_for_ever(client):
    async with Lock(client, "job").hold():
        await asyncio.Future()


@pytest.mark.parametrize("kind", [FakeClient, FakeBlockingClient])
def test_a_cancellation_at_any_await_leaves_no_lock(kind):
    """anyio repeats it at every later await, also at those of the release."""

    async def run(client):
        for delay in range(40):
            async with anyio.create_task_group() as group:
                group.start_soon(hold_briefly, client)
                await turns(delay)
                group.cancel_scope.cancel()
            assert not await Lock(client, "job").locked(), delay

    client = kind()
    asyncio.run(run(client))
    if kind is FakeBlockingClient:
        client.close()


def test_a_client_that_closes_right_after_a_cancellation_releases_first():
    """The task has not even seen its cancellation yet."""

    async def run(delay):
        async with FakeClient() as client:
            task = asyncio.create_task(hold_for_ever(client))
            await turns(delay)
            task.cancel()
        await asyncio.wait([task])
        assert not client.backend.store.keys, delay

    for delay in range(20):
        asyncio.run(run(delay))


def test_a_caller_that_gives_up_returns_what_it_took_without_an_answer():
    """Nobody would hold the lock, and nobody could take it."""
    with FakeBlockingClient() as client:
        client.fail_next("compare_and_set", Outcome.UNKNOWN, happened=True)
        with pytest.raises(LockTimeoutError), BlockingLock(client, "job").hold(wait=0):
            pass
        assert not client.get("job")


def test_ctrl_c_ends_a_wait_without_limit():
    """The interrupted caller does not take the lock later."""
    with FakeBlockingClient() as client:
        lock = BlockingLock(client, "job")
        interrupt = threading.Timer(0.05, signal.pthread_kill, [threading.get_ident(), signal.SIGINT])
        with lock.hold(), pytest.raises(KeyboardInterrupt):  # noqa: PT012
            interrupt.start()
            lock.hold(wait=None).__enter__()
        assert not lock.locked()


def test_a_block_that_is_never_left_releases(monkeypatch, request):
    """Ctrl-C can come just before `__exit__`. A quiet process does not collect a dropped generator."""
    monkeypatch.setattr(blocks, "COLLECT_PAUSE_S", 0)
    gc.disable()
    request.addfinalizer(gc.enable)
    with FakeBlockingClient() as client:
        lock = BlockingLock(client, "job", ttl=0.5)
        lock.hold().__enter__()

        def rows():
            with lock.hold():
                yield 1

        cycle = [rows()]
        cycle.append(cycle)
        next(cycle[0])
        del cycle
        with lock.hold():
            pass


def test_a_generator_releases_when_its_task_is_cancelled_between_items():
    """Nothing closes it, and something still refers to it."""

    async def run():
        lock, has_item = Lock(FakeClient(), "job", ttl=1000), asyncio.Event()

        async def rows():
            async with lock.hold():
                yield 1

        async def download():
            async for _ in body:
                has_item.set()
                await asyncio.Future()

        body, task = rows(), asyncio.create_task(download())
        await has_item.wait()
        task.cancel()
        async with lock.hold(wait=5):
            await body.aclose()
            assert await lock.locked()

    asyncio.run(run())
