"""Picks one caller across all processes to load a key, and stores the value if it is still current.

Invariant: a value is stored by compare-and-set on a revision that the key had before its load began, and
before the transactions of its loader did. A missing key first gets a marker, because deleting an absent key
would not change its revision. So any invalidation or write during a load wins.

The marker only decides which process loads. For a refresh, a lease in a second key does that. Both may expire
or be evicted without harm.

With write-behind, a shard refuses the marker of a key that is in the queue. So a marker proves that the row
is current. A load without one, such as a refresh, first waits until the key is stored.

Everything here runs on the client's event loop. The load itself does not: its caller runs it between `claim`
and `end`.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import Counter
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final

from holdfast._shared.cached_values import (
    CLAIM_MS,
    HOLD_MS,
    LOADING,
    LOADS_AWAITED_MAX,
    OPEN_MS,
    PLACEHOLDER_MS,
    shortened,
)
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.retry import is_unstored
from holdfast._shared.system import elapsed_ms
from holdfast._shared.text import seconds_text
from holdfast.errors import ConditionFailedError, HoldfastError, Reason
from holdfast.patterns._caching import caching, is_stored
from holdfast.patterns._errors import LoadError, LoadTimeoutError, NotStoredError
from holdfast.patterns._loading import markers, tags
from holdfast.patterns._loading.settings import Settings
from holdfast.patterns._loading.source import Source, is_failure
from holdfast.patterns._loading.turns import Shared, Ticket, Turn
from holdfast.patterns._locks.leases import pauses, renew
from holdfast.patterns._outages.callers import Caller
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.shards import is_outage, log
from holdfast.types import Level, Reading

WAITS_MAX: Final = 32  # concurrent waits for write-behind in one load


def _waits_for_processes(turn: Turn) -> bool:
    """A caller waits for the loads of its own process once more than for those of others."""
    return turn.attempt < LOADS_AWAITED_MAX and not turn.is_overdue


class Loads:
    """Coordinates the loads of one cache through one client.

    Attributes:
        last_store_error: The most recent reason why the cluster did not accept a value.
    """

    def __init__(self, cluster: Cluster, settings: Settings, counts: Counter[str]) -> None:
        self.source = Source(cluster.client._backend.clock_ms, settings)
        self.last_store_error: object = None
        self._cluster, self._client, self._shards = cluster, cluster.client, cluster.shards
        self._settings, self._counts = settings, counts
        self._ages = markers.Ages()
        self._placeholders = markers.Placeholders(cluster, settings.ttl_ms + settings.stale_ms)
        self._running: dict[bytes, tuple[Turn, Ticket]] = {}
        self._polls: dict[bytes, asyncio.Task[Shared | None]] = {}
        self._is_full = False

    # ---- before the load ----

    async def claim(self, turn: Turn) -> None:
        """Decides for each missing key whether this caller loads it or waits for another caller's load.

        It may raise LoadError. The caller must call `end` afterwards in every case.
        """
        claimed_ms = elapsed_ms()
        for ticket in turn.tickets:
            ticket.awaited = None if turn.is_private else self._load_of_another(turn, ticket)
        if turn.mine and (refusal := self.source.refusal(turn.mine[0].wanted.key)):
            raise refusal
        if not turn.is_private:
            for ticket in turn.mine:
                self._announce(turn, ticket)
            await self._prepare_tags(turn)
            await self._mark_all(turn)
        await self._admit(turn, claimed_ms)

    def _load_of_another(self, turn: Turn, ticket: Ticket) -> asyncio.Future[Shared | None] | None:
        key = ticket.wanted.key
        if key in self._running and turn.attempt <= LOADS_AWAITED_MAX:
            other, running = self._running[key]
            if not turn.needs_slot:  # the slot that the other waits for may be this caller's
                other.needs_slot = False
                self.source.slots.let_in(other)
            return running.done
        if markers.is_claim(ticket.seen) and _waits_for_processes(turn):
            return self._poll(key)
        return None

    def _announce(self, turn: Turn, ticket: Ticket) -> None:
        """Registers a load so that other callers in this process can wait for it.

        It is not registered if the caller's transaction may predate the key's last invalidation.
        """
        key, seen = ticket.wanted.key, ticket.seen
        if seen is not None and markers.is_placeholder(seen):
            ticket.unchanged_ms = self._ages.read(key, seen, PLACEHOLDER_MS)
        if turn.since_ms >= ticket.unchanged_ms:
            loop = asyncio.get_running_loop()
            ticket.done = loop.create_future()
            self._running[key] = turn, ticket
            if self._settings.timeout_s is None:  # otherwise `overdue` releases those who wait
                release = loop.call_later(HOLD_MS / 1000, self._share, ticket, None)
                ticket.done.add_done_callback(lambda _: release.cancel())

    async def _prepare_tags(self, turn: Turn) -> None:
        tagged = [ticket for ticket in turn.mine if ticket.wanted.tags and ticket.seen is not None]
        if not tagged:
            return
        names = (tag for ticket in tagged for tag in ticket.wanted.tags)
        readings = await tags.prepare(self._cluster, names, self._settings.limit_s)
        ages = {tag: self._ages.read(tags.key_of(tag), each, tags.TTL_MS) for tag, each in readings.items()}
        for ticket in tagged:
            if all(tag in readings for tag in ticket.wanted.tags):
                ticket.tags = {tag: tags.version_of(readings[tag]) or "" for tag in ticket.wanted.tags}
                ticket.tags_ms = max(ages[tag] for tag in ticket.wanted.tags)
            else:
                ticket.seen = None

    async def _mark_all(self, turn: Turn) -> None:
        marking = {
            ticket: self._start(self._mark(turn, ticket), ticket)
            for ticket in turn.mine
            if ticket.seen is not None and not self._shards.is_down(ticket.wanted.key, is_write=True)
        }
        await self._wait_for(marking)
        turn.is_marking = False
        for task in marking.values():
            if task.done():
                task.result()

    async def _mark(self, turn: Turn, ticket: Ticket) -> None:
        key, seen = ticket.wanted.key, ticket.seen
        assert seen is not None
        try:
            if markers.is_loading(seen):  # the caller does not wait for that load; the first value wins
                ticket.mark, ticket.unchanged_ms = seen.revision, elapsed_ms()
            elif ticket.done is not None:
                await self._claim_key(turn, ticket, seen)
            elif not markers.is_placeholder(seen):  # its transaction is too old; the next one can store
                self._record_placeholder(key, await self._write_marker(key, seen, PLACEHOLDER_MS))
        except HoldfastError as error:
            self._handle_store_error(key, error)

    def _record_placeholder(self, key: bytes, revision: int) -> None:
        self._ages.saw(key, revision)
        self._placeholders.add(key, revision)

    async def _write_marker(self, key: bytes, seen: Reading, ttl_ms: int) -> int:
        """Writes the loading marker and returns its revision, or 0 if the key has changed."""
        try:
            return (
                await caching(self._client).compare_and_set(key, seen.revision, LOADING, ttl_ms=ttl_ms)
            ).revision
        except ConditionFailedError:
            return 0

    async def _claim_key(self, turn: Turn, ticket: Ticket, seen: Reading) -> None:
        key = ticket.wanted.key
        if markers.is_placeholder(seen) and self._settings.timeout_s is not None:
            # Its revision stays, so a load that is late can still store. Several processes may succeed.
            mark = seen.revision if await renew(self._client, key, seen.revision, CLAIM_MS) else 0
        else:
            mark = await self._write_marker(key, seen, CLAIM_MS)
            ticket.unchanged_ms = min(ticket.unchanged_ms, elapsed_ms())
        if not turn.is_marking:  # the load has begun without it
            if mark:
                await self._client.delete(key, if_revision=mark)
        elif mark:
            ticket.mark, ticket.claim = mark, (key, mark)
        elif _waits_for_processes(turn):  # another process was faster
            ticket.awaited = self._poll(key)
            ticket.awaited.add_done_callback(lambda _: self._share(ticket, None))

    async def _admit(self, turn: Turn, claimed_ms: float) -> None:
        if not turn.mine:
            return
        key = turn.mine[0].wanted.key
        if any(ticket.claim for ticket in turn.mine):
            turn.renewer = self._shards.start_background(self._renew(turn))
        if is_behind := may_be_stored(self._cluster, self._settings):
            await self._wait_until_stored(turn)
        is_bypassing = turn.mine[0].seen is None
        if turn.needs_slot and not await self.source.slots.acquire(turn, is_bypassing=is_bypassing):
            waited = seconds_text(self.source.slots.wait_s)
            message = f"the load of {self._settings.logged(key)} waited {waited} for others"
            raise LoadTimeoutError(f"{message}: see `concurrency`")
        self.source.admit(key)
        # With write-behind, the rows may lack any write made since `claimed_ms`.
        turn.began_ms = claimed_ms if is_behind else elapsed_ms()

    async def _wait_until_stored(self, turn: Turn) -> None:
        keys = [each.wanted.key for each in turn.mine if turn.is_refresh or not each.mark]
        try:
            await wait_until_stored(self._cluster, keys, self._settings, is_refresh=turn.is_refresh)
        except NotStoredError as error:
            self._counts["failures"] += 1
            if len(turn.mine) == 1:  # otherwise each waiter would repeat the same wait
                self._share(turn.mine[0], Shared(error, math.inf))
            raise

    async def _renew(self, turn: Turn) -> None:
        """Renews the markers of a load. They stay claims until `load_timeout`, or else for `HOLD_MS`."""
        clock = asyncio.get_running_loop().time
        holds_until = clock() + HOLD_MS / 1000 if self._settings.timeout_s is None else math.inf
        while True:
            await asyncio.sleep(CLAIM_MS / 3000)
            ttl_ms = CLAIM_MS if clock() < holds_until else OPEN_MS
            renewals = [renew(self._client, *each.claim, ttl_ms) for each in turn.mine if each.claim]
            await asyncio.gather(*renewals, return_exceptions=True)

    async def claim_refresh(self, turn: Turn) -> None:
        """Takes a refresh lease on each cached value, unless it has changed or is already being refreshed.

        The lease is left to expire, so other processes do not retry a failed refresh immediately.
        """

        async def lease(ticket: Ticket) -> None:
            assert ticket.seen is not None
            key, revision = ticket.wanted.key, ticket.seen.revision
            name = shortened(b"%b\0%d" % (key, revision))
            with contextlib.suppress(HoldfastError):
                value, taken = await self._client.get_many((key, name), level=Level.LINEARIZABLE)
                if value.revision == revision and not taken and not self.source.refusal(key):
                    held = await caching(self._client).compare_and_set(name, 0, LOADING, ttl_ms=CLAIM_MS)
                    ticket.mark, ticket.claim = revision, (name, held.revision)
                    ticket.unchanged_ms = elapsed_ms()

        claimed_ms = elapsed_ms()
        await asyncio.gather(*map(lease, turn.tickets))
        await self._prepare_tags(turn)
        turn.tickets = [ticket for ticket in turn.tickets if ticket.mark and ticket.seen is not None]
        await self._admit(turn, claimed_ms)

    # ---- waiting for others ----

    def _poll(self, key: bytes) -> asyncio.Future[Shared | None]:
        """Returns a future that completes when another process's claim on the key ends, or after a timeout.

        Callers in this process share the future.
        """

        async def poll() -> Shared | None:
            claims = set()
            for pause in pauses(self._settings.wait_s):
                seen = await Caller(self._cluster).read(key, None, self._settings.limit_s)
                # In a mirror, the marker comes from another region and stays while that region is cut off.
                if seen is None or not markers.is_claim(seen) or seen.served.level > Level.LINEARIZABLE:
                    break
                claims.add(seen.revision)
                if len(claims) > 1:
                    break
                await asyncio.sleep(pause)
            return None

        if key not in self._polls or self._polls[key].done():
            task = self._polls[key] = self._shards.start_background(poll())
            task.add_done_callback(lambda _: self._polls.get(key) is task and self._polls.pop(key))
        return self._polls[key]

    async def wait(self, turn: Turn, timeout_s: float) -> None:
        """Waits for other callers' loads, and saves each result in its ticket's `shared`."""
        await asyncio.wait({ticket.awaited for ticket in turn.tickets if ticket.awaited}, timeout=timeout_s)
        for ticket in turn.tickets:
            awaited = ticket.awaited
            if awaited and awaited.done() and not awaited.cancelled() and awaited.exception() is None:
                ticket.shared = awaited.result()

    def _share(self, ticket: Ticket, result: Shared | None) -> None:
        if ticket in self._running.get(ticket.wanted.key, ()):
            del self._running[ticket.wanted.key]
        if ticket.done is not None and not ticket.done.done():
            ticket.done.set_result(result)

    # ---- after the load ----

    def overdue(self, turn: Turn, error: LoadTimeoutError) -> None:
        """Fails the waiters of a load that timed out. The load continues and may still store its value."""
        self._failed(turn, error)
        if turn.renewer is not None:
            turn.renewer.cancel()
        for ticket in turn.mine:
            self._share(ticket, Shared(error, math.inf))
            if ticket.claim and not turn.is_refresh:
                self._shards.start(renew(self._client, *ticket.claim, PLACEHOLDER_MS))
            ticket.claim = None

    def end(self, turn: Turn) -> dict[Ticket, asyncio.Task[None]]:
        """Ends a load attempt: starts storing its values and releasing its claims on the other keys.

        It may be called more than once.
        """
        if turn.is_ended:
            return {}
        turn.is_ended, turn.is_marking = True, False
        if turn.renewer is not None:
            turn.renewer.cancel()
        self.source.slots.release(turn)
        if turn.problem is not None and is_failure(turn.problem, self._settings):
            self._failed(turn, turn.problem)
        elif turn.is_loaded or turn.problem is not None:
            self._counts["failures"] += isinstance(turn.shared_error, LoadError)
            self.source.succeeded()
        storing = {}
        for ticket in turn.mine:
            if ticket.mark:
                storing[ticket] = self._start(self._store(turn, ticket), ticket)
                storing[ticket].add_done_callback(partial(self._share_result, turn, ticket))
            else:
                self._record_not_stored(turn, ticket)
                self._share_result(turn, ticket)
        return storing

    async def finish(self, turn: Turn) -> None:
        """Calls `end` and waits until the values are stored, so that the caller's next read finds them."""
        storing = self.end(turn)
        try:
            await self._wait_for(storing)
        finally:
            for ticket in storing:
                self._share_result(turn, ticket)

    def _failed(self, turn: Turn, error: Exception) -> None:
        self._counts["failures"] += 1
        self.source.failed(turn.mine[0].wanted.key, error)

    def _record_not_stored(self, turn: Turn, ticket: Ticket) -> None:
        self._counts["not_stored"] += turn.is_loaded
        if not turn.is_private and self._shards.is_down(ticket.wanted.key):
            self.last_store_error = f"the shard of {self._settings.logged(ticket.wanted.key)} does not answer"

    def _share_result(self, turn: Turn, ticket: Ticket, _: object = None) -> None:
        result = ticket.entry if turn.is_loaded else turn.shared_error
        may_concern_another_key = not turn.is_loaded and len(turn.tickets) > 1
        if result is None or turn.is_private or may_concern_another_key:
            self._share(ticket, None)
            return
        read_ms = min(turn.began_ms, turn.since_ms)
        if ticket.mark and not ticket.tags and turn.since_ms >= ticket.unchanged_ms:
            self._share(ticket, Shared(result, ticket.stored_ms or read_ms, ticket.mark, ticket.wanted.shape))
        else:
            self._share(ticket, Shared(result, read_ms, shape=ticket.wanted.shape))

    async def _store(self, turn: Turn, ticket: Ticket) -> None:
        """Stores a loaded value if it is still current and may be cached.

        Otherwise it gives up this load's marker. A refresh deletes the cached value if that is known to be
        outdated.
        """
        key = ticket.wanted.key
        is_committed = turn.is_loaded and not (turn.is_private or self._cluster.invalidations.covers(key))
        is_current = is_committed and turn.since_ms >= max(ticket.unchanged_ms, ticket.tags_ms)
        try:
            if is_current and ticket.ttl_ms:
                await self._put(ticket)
            elif turn.is_refresh:
                if is_current or isinstance(turn.problem, self._settings.passes):
                    await self._client.delete(key, if_revision=ticket.mark)
            elif ticket.claim and is_committed and not is_current:  # the next transaction can store
                await renew(self._client, key, ticket.mark, markers.placeholder_ms(ticket.unchanged_ms))
                self._record_placeholder(key, ticket.mark)
            elif ticket.claim:
                await self._client.delete(key, if_revision=ticket.mark)
        finally:
            if ticket.stored_ms is None:
                self._record_not_stored(turn, ticket)

    async def _put(self, ticket: Ticket) -> None:
        assert ticket.entry is not None
        key, sent_ms = ticket.wanted.key, elapsed_ms()
        try:
            await caching(self._client).compare_and_set(
                key, ticket.mark, ticket.entry.packed(), ttl_ms=ticket.ttl_ms
            )
        except ConditionFailedError:
            return
        except HoldfastError as error:
            self._handle_store_error(key, error)
            if ticket.claim == (key, ticket.mark) or error.reason is Reason.OUT_OF_SPACE:
                await self._client.delete(key, if_revision=ticket.mark)  # others must not wait for it
            return
        self._cluster.invalidations.written(key)
        self._placeholders.forget(key)
        ticket.stored_ms, self._is_full = sent_ms, False

    def _handle_store_error(self, key: bytes, error: HoldfastError) -> None:
        if not is_outage(error):
            raise error
        if is_unstored(error):
            return
        self.last_store_error = error
        if error.reason is Reason.OUT_OF_SPACE and not self._is_full:
            self._is_full = True
            log.warning("%s cannot be cached: %s", self._settings.logged(key), error)

    # ---- writes that continue if their caller leaves ----

    def _start(self, write: Coroutine[Any, Any, None], ticket: Ticket) -> asyncio.Task[None]:
        task = self._shards.start(write)
        self._client._home.finish_before_close(
            task, f"{self._settings.logged(ticket.wanted.key)} is not cached"
        )
        return task

    async def _wait_for(self, writes: dict[Ticket, asyncio.Task[None]]) -> None:
        """Waits until each write has finished or its shard counts as down."""
        for ticket, task in writes.items():
            if not await self._shards.wait(ticket.wanted.key, task, self._settings.limit_s, is_write=True):
                self.last_store_error = (
                    f"the shard of {self._settings.logged(ticket.wanted.key)} does not answer"
                )


def may_be_stored(cluster: Cluster, settings: Settings) -> bool:
    """Returns whether write-behind may store keys of this cache.

    Until the client has connected, only the `write_behind` option can tell.
    """
    prefixes = cluster.client._backend.stored_prefixes(cluster.client.namespace)
    if not prefixes:
        return prefixes is None and settings.write_behind
    return any(each.startswith(settings.prefix) or settings.prefix.startswith(each) for each in prefixes)


async def wait_until_stored(
    cluster: Cluster, keys: list[bytes], settings: Settings, *, is_refresh: bool = False
) -> None:
    """Waits until write-behind has stored or finally refused the queued changes to these keys.

    Their database rows are then current.

    Raises NotStoredError if that cannot be confirmed.
    """
    for first in range(0, len(keys), WAITS_MAX):
        waits = [_wait(cluster, key, settings, is_refresh) for key in keys[first : first + WAITS_MAX]]
        for error in await asyncio.gather(*waits, return_exceptions=True):
            if error is not None:
                raise error


async def _wait(cluster: Cluster, key: bytes, settings: Settings, is_refresh: bool) -> None:
    client = cluster.client
    unknown = f"{settings.logged(key)} is not loaded, as its row may lack a write"
    if not cluster.shards.may_return_soon(key):
        raise NotStoredError(f"{unknown}: its shard does not answer")
    try:
        if await is_stored(client, key):
            await client.changes.wait(key, timeout_s=min(client.timeout_s, settings.wait_s))
    except HoldfastError as error:
        if not is_outage(error):
            raise
        # A refresh could cache the row just after an operator has had the write tried again.
        is_final = error.reason is Reason.NOT_STORED and not is_refresh
        if not (is_final or error.reason is Reason.UNKNOWN_CONSUMER):
            raise NotStoredError(f"{unknown} ({logged_error(error)}): see `__cause__`") from error
