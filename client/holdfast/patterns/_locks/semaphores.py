"""Locks and semaphores as programs see them. `holds.py` applies them."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, Never, NoReturn

from holdfast._shared.protocol.argument_types import invalid
from holdfast.patterns._arguments import Seconds, count, duration_ms, name_of
from holdfast.patterns._locks.awaited import must_be_awaited
from holdfast.patterns._locks.claims import Permits
from holdfast.patterns._locks.holds import Hold, misuse
from holdfast.patterns._outages.callers import AnyClient, caller_of, check_client, finished

TTL_MS_MIN: Final = 500
PERMITS_MAX: Final = 1000


class _Semaphore:
    """What the async and the blocking form share."""

    _blocks = False

    def __init__(self, client: AnyClient, name: str | bytes, permits: int, *, ttl: Seconds = 10) -> None:
        check_client(client, blocks=self._blocks)
        if ttl is None:
            raise invalid(
                "ttl",
                "must not be None, or a holder that dies would keep the lock for ever. It does not limit"
                " the work: a live holder renews it",
            )
        self._client, raw = client, name_of(name, "name")
        keys = self._keys_of(raw, count(permits, "permits", PERMITS_MAX))
        self._permits = Permits(raw, keys, duration_ms(ttl, "ttl", TTL_MS_MIN))

    def _keys_of(self, name: bytes, permits: int) -> list[bytes]:
        return [b"%b/%d" % (name, number) for number in range(permits)]

    def hold(self, *mistaken: Never, wait: Seconds | None = 30) -> Hold:
        """Holds the lock or a permit during a block, or while a decorated function runs. Not reentrant.

        Args:
            mistaken: nothing; it catches `@lock.hold` without parentheses.
            wait: how long to wait until it is free. 0: tries once. None: without limit.

        Raises:
            LockTimeoutError: it was not free in time.
            LeaseLostError: it was lost meanwhile. Async code is then cancelled. A thread cannot be: call
                `lease.check()` between its steps.
            NamespaceEvictsError: the namespace evicts keys.
        """
        if mistaken:
            raise misuse("`hold` takes only `wait=`: write `@lock.hold()` or `lock.hold(wait=5)`")
        wait_s = math.inf if wait is None else duration_ms(wait, "wait", 0) / 1000
        return Hold(self._client, self._permits, wait_s, may_block=self._blocks)

    async def _locked(self) -> bool:
        caller = caller_of(self._client, blocks=self._blocks)
        return all(await caller.run(self._permits.read(caller.cluster.client)))

    if not TYPE_CHECKING:  # hidden, so that type checkers report these mistakes too

        def _needs_hold(self, *_: object) -> NoReturn:
            block = "with" if self._blocks else "async with"
            raise misuse(f"`.hold()` is missing: write `{block} lock.hold():` or `@lock.hold()`")

        __call__ = __enter__ = __exit__ = __aenter__ = __aexit__ = _needs_hold


class Semaphore(_Semaphore):
    """At most `permits` holders at a time, over all processes. Waiters are served in any order.

    Args:
        client: any client of a namespace that never evicts, or a function that returns that of the process.
        name: the permits are the keys NAME/0, NAME/1, ...
        permits: 1 to 1000. All processes must use the same number.
        ttl: a permit becomes free this many seconds after its holder has died. A live holder renews it.
    """

    @must_be_awaited
    async def locked(self) -> bool:
        """Whether the lock is held, or all permits are, by any process. That can change at any time."""
        return await self._locked()


class BlockingSemaphore(_Semaphore):
    """As `Semaphore`, with a blocking client. Any number of threads may use it, and so may async code."""

    _blocks = True

    def locked(self) -> bool:
        """See `Semaphore.locked`."""
        return finished(self._locked())


class _Lock(_Semaphore):
    def __init__(self, client: AnyClient, name: str | bytes, *, ttl: Seconds = 10) -> None:
        super().__init__(client, name, 1, ttl=ttl)

    def _keys_of(self, name: bytes, permits: int) -> list[bytes]:
        return [name] * permits


class Lock(_Lock, Semaphore):
    """One holder at a time, over all processes. Its key is `name`.

    async with Lock(client, "job/7/lock").hold() as lease:
        await client.txn([lease.fence], [Step.put("job/7/state", "done")])

    Such a transaction needs a namespace with `--unit 2`. Otherwise a split may separate its keys.
    """


class BlockingLock(_Lock, BlockingSemaphore):
    """As `Lock`, with a blocking client. Any number of threads may use it, and so may async code."""
