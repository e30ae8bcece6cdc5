"""`cache.lock` has the interface of redis-py's lock."""

from __future__ import annotations

import asyncio

import pytest
from holdfast.patterns import LeaseLostError, LockTimeoutError
from redis.exceptions import LockError, LockNotOwnedError

from tests.unit.holdfast.django_database import elsewhere


def test_a_lock_is_acquired_and_released_by_its_thread(cache):
    """Others are refused, with the errors of both libraries."""
    lock, other = cache.lock("job", sleep=0.01), cache.lock("job", blocking=False)
    assert (lock.locked(), lock.acquire(), lock.locked(), lock.owned()) == (False, True, True, True)
    assert (other.acquire(), other.acquire(blocking=True, blocking_timeout=0.01)) == (False, False)
    with pytest.raises(LockError) as raised, other:
        pytest.fail("it is held")
    assert isinstance(raised.value, LockTimeoutError)
    with pytest.raises(LockError, match="has not acquired"):
        elsewhere(lock.release)
    with pytest.raises(LockError, match="have a `timeout`"):
        lock.extend(1)
    lock.release()
    with other as held:
        assert (held, lock.owned(), held.token > 0) == (other, False, True)


def test_a_lock_with_a_timeout_lasts_exactly_that_long(site, cache):
    """Also if nobody keeps the object. `extend` adds to it."""
    assert cache.lock("once a minute", timeout=60).acquire()
    lock = cache.lock("job", timeout=60, thread_local=False)
    assert (lock.acquire(), elsewhere(lock.extend, 30)) == (True, True)
    states = []
    for ms in (58_000, 30_000, 3000):
        site.client.advance(ms)
        states.append((cache.lock("once a minute").locked(), lock.locked(), lock.owned()))
    assert states == [(True, True, True), (False, True, True), (False, False, False)]
    assert cache.lock("job").acquire(blocking=False)
    for late in (lock.reacquire, lock.release):
        with pytest.raises(LockNotOwnedError) as raised:
            late()
        assert isinstance(raised.value, LeaseLostError)
    assert lock.locked()


def test_a_lock_also_serves_async_blocks_and_functions(cache):
    """As a result of `hold()` does."""

    async def block():
        async with cache.lock("job") as lease:
            return lease.is_held

    assert (asyncio.run(block()), cache.lock("job")(cache.lock("job").locked)()) == (True, True)
    assert not cache.lock("job").locked()
