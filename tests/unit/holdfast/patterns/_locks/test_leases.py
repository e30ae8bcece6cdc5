"""Locks and semaphores on the fake."""

from __future__ import annotations

import asyncio

import pytest
from holdfast import Outcome, Step
from holdfast.patterns import BlockingLock, LeaseLostError, Lock, LockTimeoutError, Semaphore
from holdfast.testing import FakeBlockingClient, FakeClient


def test_a_semaphore_has_as_many_holders_as_permits():
    """Also if the answer to an attempt is lost."""

    async def run():
        client = FakeClient()
        permits = Semaphore(client, "s", 2)
        client.fail_next("compare_and_set", Outcome.UNKNOWN, happened=True)
        async with permits.hold(), permits.hold():
            with pytest.raises(LockTimeoutError, match="pid"):
                await permits.hold(wait=0).__aenter__()
        assert not client.backend.store.keys

    asyncio.run(run())


def test_a_paused_holder_gives_up_first_and_is_fenced():
    """Its release does not free the lock of the next one."""
    with FakeBlockingClient() as client:
        lock = BlockingLock(client, "job", ttl=1000)
        holding = lock.hold()
        old = holding.__enter__()
        client.advance(950_000)
        assert not old.is_held
        assert client.get("job")
        client.advance(50_000)
        with lock.hold(wait=0) as new:
            assert new.token > old.token
            assert not client.txn([old.fence], [Step.put("k", "old")])
            with pytest.raises(LeaseLostError):
                holding.__exit__(None, None, None)
            assert client.txn([new.fence], [Step.put("k", "new")])


def test_an_async_holder_is_cancelled_when_its_lock_is_gone():
    """The next renewal notices."""

    async def run():
        client = FakeClient()
        async with Lock(client, "job", ttl=0.5).hold():
            await client.delete("job")
            await asyncio.Event().wait()

    with pytest.raises(LeaseLostError):
        asyncio.run(run())


def test_a_lock_is_given_back_if_ctrl_c_comes_just_when_it_is_taken(monkeypatch):
    """It would be renewed until the client closes."""
    with FakeBlockingClient() as client:
        run = client._thread.run

        def interrupted(work):
            monkeypatch.undo()
            run(work)
            raise KeyboardInterrupt

        monkeypatch.setattr(client._thread, "run", interrupted)
        with pytest.raises(KeyboardInterrupt):
            BlockingLock(client, "job").hold().__enter__()
        assert not client.get("job")


def test_a_lease_ends_with_its_client():
    """Nothing renews it any more."""
    client = FakeBlockingClient()
    holding = BlockingLock(client, "job").hold()
    lease = holding.__enter__()
    client.close()
    assert not lease.is_held
    with pytest.raises(LeaseLostError):
        holding.__exit__(None, None, None)
