"""Loads a key once over all processes, and stores the value unless the key changed during the load.

Invariant: a value is stored by compare-and-set on a revision that the key had before its load began. A
missing key first gets the marker LOADING, because deleting an absent key would not change its revision. So
any invalidation or write during a load wins.

The marker only decides which process loads. For a refresh, a lease in a second key does that. Both may expire
or be evicted without harm.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, NamedTuple

from holdfast._shared.cached_values import LOADING
from holdfast.client import Client
from holdfast.errors import ClientUnusableError, ConditionFailedError, HoldfastError, Reason
from holdfast.patterns._cache.source import Source
from holdfast.patterns._errors import LoadError, LoadTimeoutError
from holdfast.patterns._leases import pauses, renew
from holdfast.types import Level, Reading

log = logging.getLogger("holdfast.patterns")

CLAIM_MS: Final = 3000
"""If a process dies during a load, another one takes over after this time."""
OUTAGE_MS: Final = 1000
"""After the cluster has failed to answer, reads bypass it for this long."""
PROBE_WAIT_S: Final = 0.05
"""How long a caller then waits for the read that probes the cluster."""
_MISTAKES: Final = frozenset(
    {Reason.INVALID, Reason.UNKNOWN_NAMESPACE, Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED}
)

Load = Callable[[], Awaitable[tuple[bytes | Exception, int]]]
"""Returns the loaded value and its time to live; 0: do not store it."""


class Filled(NamedTuple):
    """The answer to a miss.

    Attributes:
        found: the result of this process's loader, or the value that another process has stored.
        moment: the result is current for callers that began before this count of `Loads.moments`.
        mark: it is also current for callers that saw the marker with this revision.
    """

    found: bytes | Exception | Reading
    moment: int
    mark: int = -1


def is_outage(problem: HoldfastError) -> bool:
    """Whether the program should continue without the cache."""
    return problem.reason not in _MISTAKES and not isinstance(problem, ClientUnusableError)


class Loads:
    """See the module docstring."""

    def __init__(self, client: Client, source: Source) -> None:
        self.moments = itertools.count()
        self.down_until = 0.0  # 0: the cluster answers
        self._client = client
        self._source = source
        self._probe: asyncio.Task[Reading | None] | None = None

    async def read(self, key: bytes, bound_ms: int | None = None) -> Reading | None:
        """Reads a key. Returns None during an outage; one read at a time then probes the cluster."""
        if not self.down_until:
            return await self._ask(key, bound_ms)
        client = self._client
        if client._backend.clock_ms() >= self.down_until:
            self.down_until = client._backend.clock_ms() + 1000 * client.timeout_s
            probe = self._probe = asyncio.create_task(self._ask(key, bound_ms))
            probe.add_done_callback(lambda _: probe.cancelled() or probe.exception())
            await asyncio.wait([probe], timeout=PROBE_WAIT_S)
            if probe.done():
                return probe.result()
        return client._near_hit(key, bound_ms) if client._near_hit and bound_ms else None

    async def _ask(self, key: bytes, bound_ms: int | None) -> Reading | None:
        client = self._client
        try:
            level = Level.BOUNDED if bound_ms else Level.LINEARIZABLE
            found = await client.get(key, level=level, bound_ms=bound_ms, or_linearizable=bool(bound_ms))
        except HoldfastError as problem:
            self.failed(problem)
            return None
        self.down_until = 0.0
        return found

    def failed(self, problem: HoldfastError) -> None:
        """Records a failed read as an outage. Raises the error instead if the program has caused it."""
        was_down, self.down_until = self.down_until, 0.0
        if not is_outage(problem):
            raise problem
        if not was_down:
            log.warning("the cache does not answer (%s); values come from the loader until it does", problem)
        self.down_until = self._client._backend.clock_ms() + OUTAGE_MS

    async def fill(
        self, key: bytes, load: Load, is_usable: Callable[[Reading], bool], missed: Reading | None
    ) -> Filled:
        """Loads a key that was missing, or waits for the process that does. Raises LoadError.

        missed: the caller's read, which saves the first one here. If it is outdated, no marker is written.
        """
        for pause in pauses(2 * self._source.timeout_s + 2 * CLAIM_MS / 1000):
            moment = next(self.moments)
            found = await self.read(key) if missed is None else missed
            missed = None
            if found is not None and is_usable(found):
                return Filled(found, moment)
            if refusal := self._source.refusal(key):
                raise refusal
            if found is None or found.value != LOADING or not 0 < found.ttl_ms <= 2 * CLAIM_MS:
                with contextlib.suppress(ConditionFailedError):
                    mark = 0 if found is None else await self._mark(key, found.revision)
                    return await self._fill_marked(key, mark, load)
            await asyncio.sleep(pause)
        raise LoadTimeoutError(f"other processes have been loading {key!r} for too long")

    async def _mark(self, key: bytes, revision: int) -> int:
        """Writes the marker and returns its revision; 0 during an outage. Raises ConditionFailedError."""
        try:
            return (await self._client.compare_and_set(key, revision, LOADING, ttl_ms=CLAIM_MS)).revision
        except HoldfastError as problem:
            if isinstance(problem, ConditionFailedError) or not is_outage(problem):
                raise
            log.info("%r is loaded without the cache: %s", key, problem)
            return 0

    async def _fill_marked(self, key: bytes, mark: int, load: Load) -> Filled:
        moment = next(self.moments)
        if not mark:
            return Filled((await load())[0], moment)
        try:
            with self._renewed(key, mark):
                data, ttl_ms = await load()
        except LoadError:
            await self._replace(key, mark, b"", 0)
            raise
        storing = next(self.moments)
        return Filled(data, storing if await self._replace(key, mark, data, ttl_ms) else moment, mark)

    async def refresh(self, key: bytes, revision: int, load: Load) -> None:
        """Replaces the value of this revision, unless another process does. Raises LoadError, HoldfastError.

        The lease is left to expire, so other processes do not repeat a failed refresh immediately.
        """
        lease = b"%b\0%d" % (key, revision)
        value, taken = await self._client.get_many((key, lease), level=Level.LINEARIZABLE)
        if value.revision == revision and not taken and not self._source.refusal(key):
            with contextlib.suppress(ConditionFailedError):
                mark = await self._client.compare_and_set(lease, 0, LOADING, ttl_ms=CLAIM_MS)
                with self._renewed(lease, mark.revision):
                    await self._replace(key, revision, *await load())

    async def _replace(self, key: bytes, revision: int, data: bytes | Exception, ttl_ms: int) -> bool:
        """Stores the data, or deletes the key if it is not to be cached. False: the key was not changed."""
        try:
            if ttl_ms and isinstance(data, bytes):
                await self._client.compare_and_set(key, revision, data, ttl_ms=ttl_ms)
            else:
                await self._client.delete(key, if_revision=revision)
        except HoldfastError as problem:
            if ttl_ms and problem.reason is Reason.OUT_OF_SPACE:  # others must not wait for the marker
                log.warning("%r cannot be cached: %s", key, problem)
                return await self._replace(key, revision, b"", 0)
            return False
        return True

    @contextlib.contextmanager
    def _renewed(self, key: bytes, revision: int) -> Iterator[None]:
        async def keep() -> None:
            is_ours = True
            while is_ours:
                await asyncio.sleep(CLAIM_MS / 3000)
                with contextlib.suppress(HoldfastError):
                    is_ours = await renew(self._client, key, revision, CLAIM_MS)

        task = asyncio.create_task(keep())
        try:
            yield
        finally:
            task.cancel()
