"""Serves reads from the cluster, from the caller's own load, or from another caller's load.

It runs in the caller's thread or task, and so do the serializer and the user's functions.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import math
import random
from collections import Counter, OrderedDict
from collections.abc import Sequence
from typing import Any, Final

from holdfast._shared.cached_values import ABSENT, CLAIM_MS
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.system import elapsed_ms
from holdfast.errors import HoldfastError
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._errors import (
    CircuitOpenError,
    LoadError,
    LoadTimeoutError,
    NotStoredError,
)
from holdfast.patterns._loading import metrics, tags
from holdfast.patterns._loading.contests import Contests
from holdfast.patterns._loading.entries import Entry, Fetched, Lookup, entry_of
from holdfast.patterns._loading.filler import Filler
from holdfast.patterns._loading.loader import Loader, bound_here, enclosing_keys, leave_caller
from holdfast.patterns._loading.loads import Loads
from holdfast.patterns._loading.settings import Settings
from holdfast.patterns._loading.turns import Ticket, Turn
from holdfast.patterns._locks.leases import renew
from holdfast.patterns._outages.callers import Caller
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.shards import log
from holdfast.types import Reading

REFRESHES_MAX: Final = 1000  # keys at a time; further stale values wait for a later read
REFRESH_SPREAD_S: Final = 0.5  # spreads the lease requests of processes that see the same stale value
CLIENTS_MAX: Final = 8  # how many different clients a client function may alternate between

_NOTHING: Final[Fetched[Any]] = Fetched(None, "loader", 0.0, False)

FetchedByKey = dict[bytes, Fetched[Any]]
Readings = dict[Lookup, Reading | None]


class Reader:
    """The read path of one cache."""

    def __init__(self, settings: Settings, counts: Counter[str], filler: Filler) -> None:
        self._settings, self._counts, self._filler = settings, counts, filler
        self._contests = Contests()
        self._refreshing: set[bytes] = set()
        self._tried: OrderedDict[tuple[bytes, int], float] = OrderedDict()  # earliest time of a new refresh

        @functools.lru_cache(CLIENTS_MAX)
        def loads_of(cluster: Cluster) -> Loads:
            return Loads(cluster, settings, counts)

        self.loads_of = loads_of

    async def fetch(self, caller: Caller, wanted: Lookup, loader: Loader) -> Fetched[Any]:
        """Fetches one value, with a fast path for hits that have no tags and need no refresh."""
        settings, began_ms, reading = self._settings, elapsed_ms(), None
        if not transactions.invalidated(wanted.key, loader.arguments):
            reading = await caller.read(wanted.key, bound_here(settings.bound_ms), settings.limit_s)
            entry = entry_of(reading)
            is_plain = reading and entry and not entry.tags and not self._is_due(wanted.key, reading, entry)
            if is_plain and reading and entry and (hit := self._hit(wanted, reading, entry, loader)):
                return self._counted(hit, began_ms)
        return (await self.resolve(caller, {wanted: reading}, loader, began_ms))[wanted.key]

    async def read(
        self, caller: Caller, wanted: Sequence[Lookup], loader: Loader, *, is_first: bool
    ) -> Readings:
        """Reads the keys from the cluster, except any that the caller's transaction has invalidated.

        Every read after the first of a call is linearizable, because it decides who loads.
        """
        to_read = [each for each in wanted if not transactions.invalidated(each.key, loader.arguments)]
        readings = await self._read_keys(caller, [each.key for each in to_read], is_first)
        return dict.fromkeys(wanted) | dict(zip(to_read, readings, strict=True))

    async def _read_keys(self, caller: Caller, keys: list[bytes], is_first: bool) -> list[Reading | None]:
        bound_ms, limit_s = bound_here(self._settings.bound_ms) if is_first else None, self._settings.limit_s
        if len(keys) <= 1:
            return [await caller.read(key, bound_ms, limit_s) for key in keys]
        return await caller.run(caller.cluster.read_many(keys, bound_ms, limit_s))

    async def resolve(
        self, caller: Caller, readings: Readings, loader: Loader, began_ms: float
    ) -> FetchedByKey:
        """Returns the value of each key that was read, loading misses or waiting for others to load them."""
        fetched: FetchedByKey = {}
        limit_s, wait_s = self._settings.timeout_s, self._settings.wait_s
        for attempt in itertools.count():
            fetched |= await self.hits(caller, readings, loader, began_ms, is_first=not attempt)
            if loader.kind == "call" and not fetched:  # such a loader has only one key
                fetched = await self._from_side_keys(caller, readings, loader)
            tickets = [Ticket(each, reading) for each, reading in readings.items() if each.key not in fetched]
            if loader.kind == "none":
                fetched |= {each.wanted.key: self._counted(_NOTHING, began_ms) for each in tickets}
            if not tickets or loader.kind == "none":
                break
            left_s = wait_s - (elapsed_ms() - began_ms) / 1000
            if left_s <= 0 and limit_s is not None:
                name = self._settings.logged(tickets[0].wanted.key)
                raise LoadTimeoutError(f"others have been loading {name} for too long")
            turn = self._turn(tickets, loader)
            turn.attempt, turn.is_overdue = attempt, left_s <= 0
            fetched |= await self._load_or_wait(
                caller, turn, loader, began_ms, left_s if left_s > 0 else wait_s
            )
            if not (missing := [each for each in readings if each.key not in fetched]):
                break
            readings = await self.read(caller, missing, loader, is_first=False)
        return fetched

    # ---- hits ----

    async def hits(
        self, caller: Caller, readings: Readings, loader: Loader, began_ms: float, *, is_first: bool = True
    ) -> FetchedByKey:
        """Returns the usable cache hits among the read results, and starts any refreshes that are due."""
        entries = {each: entry for each, reading in readings.items() if (entry := entry_of(reading))}
        names = list({tag for entry in entries.values() for tag in entry.tags})
        to_read = [tag for tag in names if not transactions.invalidated(tags.key_of(tag), loader.arguments)]
        current = await self._read_keys(caller, [*map(tags.key_of, to_read)], is_first)
        versions = dict(zip(to_read, map(tags.version_of, current), strict=True))
        fetched, due = {}, []
        for wanted, entry in entries.items():
            reading = readings[wanted]
            if reading is None or any(versions.get(tag) != known for tag, known in entry.tags.items()):
                continue
            if (hit := self._hit(wanted, reading, entry, loader)) is None:
                continue
            if self._is_due(wanted.key, reading, entry):
                if self._can_refresh(loader):
                    due.append(Ticket(wanted._replace(tags=(*entry.tags,)), reading))
                elif not reading.ttl_ms:
                    self._limit_life(caller, wanted.key, reading, entry)
                elif hit.stale:
                    continue
            fetched[wanted.key] = self._counted(hit, began_ms)
        if due := [ticket for ticket in due if self._may_refresh(caller, ticket)]:
            copied = loader.copied() if loader.copied else loader
            await caller.in_background(self._start_refresh(caller.background, due, copied))
        return fetched

    def _limit_life(self, caller: Caller, key: bytes, reading: Reading, entry: Entry) -> None:
        """Gives a time to live to a value that another program stored without one."""
        cluster, ttl_ms = caller.cluster, entry.lifetime_ms(key, self._settings)
        caller.soon(lambda: cluster.shards.start(renew(cluster.client, key, reading.revision, ttl_ms)))

    def _hit(self, wanted: Lookup, reading: Reading, entry: Entry, loader: Loader) -> Fetched[Any] | None:
        """Decodes an entry, or returns None if it does not match this call or cannot be decoded."""
        if not entry.fits(wanted):
            return None
        try:
            value = loader.codec.decode(entry.data)
        except Exception:  # noqa: BLE001 - a serializer may raise anything
            return None
        left_ms = reading.ttl_ms
        age_s = max(0, entry.lifetime_ms(wanted.key, self._settings) - left_ms) / 1000 if left_ms else 0.0
        is_stale = entry.data != ABSENT and left_ms <= self._settings.stale_ms
        return Fetched(value, "memory" if reading.served.path == "memory" else "cluster", age_s, is_stale)

    def _counted(self, fetched: Fetched[Any], began_ms: float) -> Fetched[Any]:
        self._counts[fetched.source] += 1
        self._counts["stale"] += fetched.stale
        metrics.answered(self._settings.prefix, fetched, began_ms)
        return fetched

    # ---- misses ----

    async def _from_side_keys(self, caller: Caller, readings: Readings, loader: Loader) -> FetchedByKey:
        """Returns the values of the calls whose keys are in use by other functions or arguments."""
        fetched = {}
        for wanted, reading in readings.items():
            if side := self._contests.side_lookup(wanted, reading):
                fetched[wanted.key] = await self.fetch(caller, side, loader)
        return fetched

    def _turn(self, tickets: list[Ticket], loader: Loader) -> Turn:
        """Creates the `Turn` in which the caller loads these missing keys or waits for them.

        A caller that is inside another load or a database transaction is exempt from the concurrency limit,
        because waiting for a slot could deadlock.
        """
        enclosing = enclosing_keys(self._settings.prefix)
        is_recursive = any(ticket.wanted.key in keys for keys in enclosing for ticket in tickets)
        with transactions.view(loader.arguments) as view:
            since_ms, has_written = view.since_ms, view.has_written
        needs_slot = not (enclosing or has_written or since_ms < math.inf)
        if not self._settings.minds_transactions:
            since_ms = math.inf
        return Turn(tickets, since_ms=since_ms, is_private=has_written or is_recursive, needs_slot=needs_slot)

    async def _load_or_wait(
        self, caller: Caller, turn: Turn, loader: Loader, began_ms: float, wait_s: float
    ) -> FetchedByKey:
        """Loads the keys that nobody else is loading, waits for the rest, and returns the values it got.

        Loading comes first, so that two batches never wait for each other.
        """
        loads = self.loads_of(caller.cluster)
        try:
            await caller.run(loads.claim(turn))
            if turn.mine:
                await self._filler.fill(caller, loads, turn, loader)
        finally:
            if not (turn.is_ended or turn.is_detached):
                caller.soon(lambda: loads.end(turn))
        values = {ticket.wanted.key: ticket.value for ticket in turn.mine}
        if len(values) < len(turn.tickets):
            await caller.run(loads.wait(turn, wait_s))
            for ticket in turn.tickets:
                values.update(_shared_value(ticket, loader, began_ms, self._settings))
        return {
            key: self._counted(Fetched(value, "loader", 0.0, False), began_ms)
            for key, value in values.items()
        }

    # ---- refreshing in the background ----

    def _is_due(self, key: bytes, reading: Reading, entry: Entry) -> bool:
        if key in self._refreshing:
            return False
        settings = self._settings
        ahead_ms = settings.ahead and settings.ahead * entry.fresh_ms(key, settings)
        return reading.ttl_ms <= settings.stale_ms + ahead_ms and entry.data != ABSENT

    def _can_refresh(self, loader: Loader) -> bool:
        """Returns whether the loader can run in the background. If not, a stale value counts as missing.

        A database session among the arguments may be used only by its caller.
        """
        if not self._settings.refreshes or loader.kind == "none" or loader.is_bound_to_caller:
            return False
        with transactions.view(loader.arguments) as view:
            return not view.is_in_arguments

    def _may_refresh(self, caller: Caller, ticket: Ticket) -> bool:
        assert ticket.seen is not None
        key, cluster = ticket.wanted.key, caller.cluster
        source = self.loads_of(cluster).source
        return (
            len(self._refreshing) < REFRESHES_MAX
            and cluster.client._backend.clock_ms() >= self._tried.get((key, ticket.seen.revision), 0)
            and not source.slots.are_taken  # callers that have no value come first
            and not (source.refusal(key) or cluster.shards.is_down(key))
        )

    async def _start_refresh(self, caller: Caller, due: list[Ticket], loader: Loader) -> None:
        due = [ticket for ticket in due if ticket.wanted.key not in self._refreshing]
        for tickets in [due] if due and loader.kind == "keys" else ([ticket] for ticket in due):
            tried = [(ticket.wanted.key, ticket.seen.revision) for ticket in tickets if ticket.seen]
            self._refreshing.update(key for key, _ in tried)
            task = self._filler.spawn(
                caller,
                self._refresh(caller, tickets, loader),
                f"{self._settings.logged(tried[0][0])} stays stale",
            )
            task.add_done_callback(functools.partial(self._refreshed, caller.cluster, tried))

    def _refreshed(self, cluster: Cluster, tried: list[tuple[bytes, int]], _: object) -> None:
        for key, revision in tried:
            self._refreshing.discard(key)
            self._tried[key, revision] = cluster.client._backend.clock_ms() + CLAIM_MS / 3
            if len(self._tried) > 10 * REFRESHES_MAX:
                self._tried.popitem(last=False)

    async def _refresh(self, caller: Caller, tickets: list[Ticket], loader: Loader) -> None:
        leave_caller()
        loads, turn, first = self.loads_of(caller.cluster), Turn(tickets, is_refresh=True), tickets[0]
        assert first.seen is not None
        spread_s = min(REFRESH_SPREAD_S, first.seen.ttl_ms / 4000, self._settings.ttl_ms / 10_000)
        try:
            await asyncio.sleep(spread_s * random.uniform(0.5, 1))
            await caller.run(loads.claim_refresh(turn))
            if turn.tickets:
                await self._filler.fill(caller, loads, turn, loader)
        except Exception as error:  # noqa: BLE001 - the function may raise anything
            is_expected = isinstance(error, (CircuitOpenError, HoldfastError, *self._settings.passes))
            why = error if isinstance(error, LoadError) else f"its function raised {logged_error(error)}"
            name = self._settings.logged(first.wanted.key)
            (log.debug if is_expected else log.warning)("%s was not refreshed: %s", name, why)
        finally:
            if not turn.is_detached:
                caller.soon(lambda: loads.end(turn))


def _shared_value(ticket: Ticket, loader: Loader, began_ms: float, settings: Settings) -> dict[bytes, Any]:
    """Returns `{key: value}` from another caller's load, or `{}` if this caller cannot use it.

    If that load failed with an error that applies to all callers, the error is raised.
    """
    shared, seen = ticket.shared, ticket.seen
    # A load that began before this call may lack a write that has ended since.
    if shared is None or not (shared.current_ms > began_ms or (seen and seen.revision == shared.mark)):
        return {}
    if ticket.wanted.tags and shared.mark >= 0:  # its loader has not watched these tags
        return {}
    if shared.shape not in (None, ticket.wanted.shape):
        return {}
    if isinstance(shared.result, Exception):
        is_for_all = isinstance(shared.result, (LoadTimeoutError, NotStoredError, *settings.passes))
        if loader.kind != "call" or is_for_all:
            raise shared.result
    else:
        with contextlib.suppress(Exception):  # as for a hit: this caller may expect another type
            return {ticket.wanted.key: loader.codec.decode(shared.result.data)}
    return {}
