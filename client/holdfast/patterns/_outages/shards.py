"""Tracks which shards are unresponsive, for all patterns of one client.

A shard is down when it has answered nothing for a caller's whole timeout. A shard that answers other callers
is only slow, and bypassing it would move its load to the database. A background probe detects the end of the
outage, so callers need not wait for a shard that is known to be down. Silence counts only while the event
loop runs, because a busy or suspended process could not have received a response.

An election and a frozen cluster both look like an outage. Pings tell them apart quickly, because the other
nodes still respond during an election. See `WaitPolicy`.

A rate limit is not an outage: nodes announce it, and a rate-limited probe counts as a response.

Any thread may call `is_down` and `limit_s`. Everything else belongs to the client's event loop.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import math
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final, NamedTuple

from holdfast._shared.logged_keys import logged_key
from holdfast._shared.retry import is_rate_limited
from holdfast._shared.system import elapsed_ms
from holdfast._shared.text import seconds_text
from holdfast.client import Client
from holdfast.errors import ClientUnusableError, HoldfastError, Reason
from holdfast.types import Level

log = logging.getLogger("holdfast.patterns")

CACHE_TIMEOUT_S: Final = 0.25
LIMIT_S_MIN: Final = 0.01
RECENT_MS: Final = 1000  # for this long after a shard went down, callers wait less for the next one
TICK_S: Final = 0.01  # silence is measured in such steps; one that is late counts for two at most
PING_SHARE: Final = 0.25  # the nodes are pinged after this share of a caller's timeout
NOTICED_S: Final = 0.5  # a node that failed this long before its shard went down is part of that outage
PROBE_S: Final = 1.0
PROBES_MAX: Final = 32  # concurrent probes
PAUSE_S: Final = 0.05
HEAD_START_S: Final = 0.5
"""How long reads keep bypassing a shard after a long outage, so that invalidations can go first."""
_MISTAKES: Final = frozenset(
    {Reason.INVALID, Reason.UNKNOWN_NAMESPACE, Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED}
)
PREFIXES_MAX: Final = 1000

_prefixes: set[bytes] = set()  # those of the process's caches


def record_prefix(prefix: bytes) -> None:
    if len(_prefixes) < PREFIXES_MAX:
        _prefixes.add(prefix)


def logged_cache_key(key: bytes) -> str:
    """Returns how logs name a key, for code that does not know which cache the key belongs to."""
    prefixes = filter(key.startswith, tuple(_prefixes))
    return logged_key(key, max(prefixes, key=len, default=None))


def is_outage(error: HoldfastError) -> bool:
    """Returns whether an error is an outage, during which the program should continue without the cache."""
    return error.reason not in _MISTAKES and not isinstance(error, ClientUnusableError)


class WaitPolicy(enum.Enum):
    """How long a caller waits for a shard that is down. The client's timeout ends every wait.

    Attributes:
        NONE: Do not wait.
        ELECTION: Wait until most of the shard's nodes are known to be gone, or until no node has answered
            even a ping for the caller's timeout. This requires `Shards.pings_nodes`.
        INSIST: Wait until most of the shard's nodes are known to be gone. This is for calls that raise on
            failure.
    """

    NONE = enum.auto()
    ELECTION = enum.auto()
    INSIST = enum.auto()


class _Outage(NamedTuple):
    since_ms: float
    probe: asyncio.Task[None]
    is_of_mirror: bool  # whether the shard is a mirror that lags too far behind its primary


class _Silence(NamedTuple):
    """The key of a shared timer that measures how long a shard has been unresponsive.

    A `group` of None stands for any shard.
    """

    group: int | None
    is_write: bool
    limit_s: float


async def _tick(at_most_s: float) -> float:
    """Sleeps for up to `TICK_S` and returns the elapsed seconds, capped in case the loop was stalled."""
    began_ms = elapsed_ms()
    await asyncio.sleep(min(TICK_S, at_most_s))
    return min((elapsed_ms() - began_ms) / 1000, 2 * TICK_S)


class Shards:
    """Tracks which shards are down, and probes them until they recover.

    Attributes:
        down: The current outages by group. The group is 0 while the client has no shard map.
        pings_nodes: Whether to ping the nodes when a shard is silent, which may open more connections.
    """

    def __init__(self, client: Client) -> None:
        self.down: dict[int, _Outage] = {}
        self.pings_nodes = False
        self._client = client
        # How long the pings have gone unanswered, or None if a node has answered.
        self._unanswered_s: float | None = None
        self._tasks: set[asyncio.Task[Any]] = set()
        self._probes = asyncio.Semaphore(PROBES_MAX)
        self._answering: set[int] = set()  # shards in `down` that respond again, during `HEAD_START_S`
        self._recent, self._recent_until_ms = 0, 0.0
        self._waiting: dict[_Silence, dict[asyncio.Event, None]] = {}

    def group_of(self, key: bytes) -> int:
        shard = self._client._backend.map.locate(self._client.namespace, key)
        return shard.group if shard else 0

    def is_down(self, key: bytes, *, is_write: bool = False) -> bool:
        if not self.down:
            return False
        group = self.group_of(key)
        return group in self.down and not (is_write and group in self._answering)

    def limit_s(self, wanted_s: float) -> float:
        """Returns how long to wait for a shard. Each recent outage shortens it, to keep the total small."""
        if self.down and elapsed_ms() < self._recent_until_ms:
            wanted_s = max(LIMIT_S_MIN, wanted_s / 3 ** min(self._recent, 10))
        elif 0 in self.down and len(self.down) == 1 and not self._has_heard():
            wanted_s = max(LIMIT_S_MIN, wanted_s / 3)  # the outage began before the map came, and goes on
        return min(wanted_s, self._client.timeout_s)

    def _has_heard(self) -> bool:
        """Returns whether any shard has answered a read.

        It checks each shard in turn, which is thread-safe.
        """
        backend = self._client._backend
        return any(backend.heard_ms(shard.group, False) > -math.inf for shard in backend.map.shards)

    def start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a task that outlives its caller. Its operations fail when the client closes."""
        return self._kept(asyncio.create_task(work))

    def start_background[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a background task that is cancelled when the client closes."""
        return self._kept(self._client._backend.spawn(work))

    def _kept[T](self, task: asyncio.Task[T]) -> asyncio.Task[T]:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        return task

    # ---- waiting ----

    def silent_s(self, key: bytes) -> float:
        """Returns the seconds since the key's shard last answered a read."""
        return (elapsed_ms() - self._client._backend.heard_ms(self.group_of(key), False)) / 1000

    async def wait(
        self,
        key: bytes,
        task: asyncio.Future[Any],
        limit_s: float,
        *,
        is_write: bool = False,
        is_range: bool = False,
        silent_s: float = 0,
        wait_policy: WaitPolicy = WaitPolicy.NONE,
    ) -> bool:
        """Waits for an operation, and returns whether it has finished.

        Once the key's shard is down, `wait_policy` decides how much longer to wait. `silent_s` is the part of
        the timeout that the caller has already spent.
        """
        while not (task.done() or self.is_down(key, is_write=is_write)):
            silence = _Silence(None if is_range else self.group_of(key), is_write, self.limit_s(limit_s))
            await self._until_silent(key, task, silence, silent_s)
        while not task.done() and self.may_wait(key, limit_s, wait_policy, is_write=is_write):
            # Many callers may wait, so they look often only while the pings are unanswered.
            await asyncio.wait([task], timeout=PAUSE_S if self._unanswered_s is None else TICK_S)
        return task.done()

    def may_wait(self, key: bytes, limit_s: float, wait_policy: WaitPolicy, *, is_write: bool) -> bool:
        """Returns whether a caller with this wait policy should keep waiting for the key's shard."""
        if not self.is_down(key, is_write=is_write):
            return True
        if wait_policy is WaitPolicy.NONE or not self.may_return_soon(key):
            return False
        if wait_policy is WaitPolicy.INSIST:
            return True
        needs_no_election = self.down[self.group_of(key)].is_of_mirror
        is_any_node_alive = self._unanswered_s is None or self._unanswered_s < (1 - PING_SHARE) * limit_s
        return is_any_node_alive and not needs_no_election

    async def _until_silent(
        self, key: bytes, task: asyncio.Future[Any], silence: _Silence, silent_s: float
    ) -> None:
        """Waits until the task finishes or the shard has been silent for too long.

        All callers share one timer, because a burst of separate timers would keep the event loop busy.
        """
        woken, is_first = asyncio.Event(), silence not in self._waiting
        waiting = self._waiting.setdefault(silence, {})
        waiting[woken] = None
        task.add_done_callback(lambda _: woken.set())
        if is_first:
            self.start(self._watch(key, silence, silent_s)).add_done_callback(partial(self._wake, silence))
        try:
            await woken.wait()
        finally:
            del waiting[woken]

    def _wake(self, silence: _Silence, _: object) -> None:
        for woken in self._waiting.pop(silence):
            woken.set()

    async def _watch(self, key: bytes, silence: _Silence, silent_s: float) -> None:
        """Marks a shard as down if it stays unresponsive for the whole timeout while callers wait for it."""
        must_ping = self.pings_nodes
        while self._waiting[silence] and not self.is_down(key, is_write=silence.is_write):
            if must_ping and silent_s >= PING_SHARE * silence.limit_s:
                must_ping = False
                self._ping(key)
            if silent_s >= silence.limit_s:
                self.mark_down(key, f"no answer within {seconds_text(silence.limit_s)}")
                return
            began_ms = elapsed_ms()
            silent_s += await _tick(silence.limit_s - silent_s)
            if self._client._backend.heard_ms(silence.group, silence.is_write) >= began_ms:
                silent_s, must_ping = 0, self.pings_nodes

    def _ping(self, key: bytes) -> None:
        """Pings the nodes, unless a round of pings is already waiting for its first response."""
        if self._unanswered_s is None:
            self._unanswered_s = 0
            self.start_background(self._count_until(self._client._backend.ping(self.group_of(key))))

    async def _count_until(self, answered: asyncio.Event) -> None:
        unanswered_s = 0.0
        while not answered.is_set():
            self._unanswered_s = unanswered_s
            unanswered_s += await _tick(TICK_S)
        self._unanswered_s = None

    def may_return_soon(self, key: bytes) -> bool:
        """Returns whether the shard is up, or an election can still end its outage."""
        group, client = self.group_of(key), self._client
        if group not in self.down or group in self._answering:
            return True
        age_s = (elapsed_ms() - self.down[group].since_ms) / 1000
        return age_s < client.timeout_s and not client._backend.is_cut_off(group, age_s + NOTICED_S)

    async def recovered(self) -> None:
        """Waits until no shard is down, at most for the client's timeout."""
        if self.down:
            await asyncio.wait([each.probe for each in self.down.values()], timeout=self._client.timeout_s)

    # ---- the beginning and the end of an outage ----

    def mark_down(self, key: bytes, why: object, options: dict[str, Any] | None = None) -> None:
        """Marks the key's shard as down and starts probing it.

        For a lagging mirror, `options` holds the options of the read that must succeed to end the outage.
        """
        group, now_ms = self.group_of(key), elapsed_ms()
        self._answering.discard(group)
        if group in self.down:
            return
        if not self.down:
            name = logged_cache_key(key)
            log.warning("the cache does not answer for %s (%s); it is bypassed until it does", name, why)
        self._recent = 1 + self._recent * (now_ms < self._recent_until_ms)
        self._recent_until_ms = now_ms + RECENT_MS
        probe = self.start_background(
            self._probe(key, group, now_ms, options or {"level": Level.LINEARIZABLE})
        )
        probe.add_done_callback(lambda _: self._ended(group))
        self.down[group] = _Outage(now_ms, probe, is_of_mirror=options is not None)

    async def _probe(self, key: bytes, group: int, since_ms: float, options: dict[str, Any]) -> None:
        while group not in self._answering:
            try:
                async with self._probes:
                    await self._client.get(key, timeout_s=PROBE_S, **options)
            except HoldfastError as error:
                if not is_outage(error):
                    raise  # the next caller gets it too
                if not is_rate_limited(error):
                    await asyncio.sleep(PAUSE_S)
                    continue
            self._answering.add(group)
            if elapsed_ms() - since_ms > 1000 * HEAD_START_S:
                await asyncio.sleep(HEAD_START_S)

    def _ended(self, group: int) -> None:
        outage = self.down.pop(group)
        if group in self._answering and not self.down:
            log.warning("the cache is in use again, after %.1f s", (elapsed_ms() - outage.since_ms) / 1000)
        self._answering.discard(group)
