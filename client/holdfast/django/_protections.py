"""Protects the Django cache against commits and rollbacks in the default, unbuffered mode.

A delete is repeated after the commit, because others may have cached the old row meanwhile. A rollback
removes the values that `get_or_set` loaded after the transaction's first database write.
"""

from __future__ import annotations

import weakref
from collections.abc import Awaitable, Callable, Collection
from functools import partial

from holdfast._shared.system import elapsed_ms
from holdfast.django._changes import open_transactions
from holdfast.django._store import Store, together
from holdfast.patterns._outages.callers import Caller, from_anywhere
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.invalidations import Scope
from holdfast.patterns._outages.shards import WaitPolicy
from holdfast.patterns._transactions.records import INVALIDATIONS_MAX, Invalidation, Transaction, warn_once

Matches = Callable[[bytes], object]


class Deletes:
    """The cache deletes that one database transaction has made in one store, to repeat on commit.

    Attributes:
        ranges: The deleted prefixes, each with the matcher of its pattern if it has one.
        stored: The keys that were stored again after they or their range were deleted. The commit keeps them.
        locks: The keys acquired with `add`. Deleting one releases a lock, so that delete is not repeated.
        must_confirm: Whether a failure of the repeated deletes raises InvalidationError.
    """

    def __init__(self) -> None:
        self.keys: set[bytes] = set()
        self.ranges: set[tuple[bytes, Matches | None]] = set()
        self.stored: set[bytes] = set()
        self.locks: set[bytes] = set()
        self.must_confirm = False

    async def repeat(self, cluster: Cluster, store: Store) -> None:
        """Repeats a transaction's cache deletes after it has committed. Runs on the client's event loop."""
        keys, spared, scopes = set(self.keys), self.stored | self.locks, []
        for prefix, matches in self.ranges:
            must_scan = matches or spared
            scanned = await store.scan(cluster, prefix, matches, WaitPolicy.ELECTION) if must_scan else None
            if scanned is None:
                scopes.append(Scope(prefix))
            else:
                keys |= scanned.keys() - spared
        scopes += [Scope(store.prefix, frozenset(keys))] if keys else []
        await together(partial(store.delete, cluster, scope, may_raise=self.must_confirm) for scope in scopes)


class Protections:
    """Tracks the cache keys to delete when a database transaction commits or rolls back.

    Each instance serves one store, and its methods run in the caller's context.
    """

    def __init__(self, store: Store, *, are_on: bool) -> None:
        self._store, self._are_on = store, are_on
        self._deletes: weakref.WeakKeyDictionary[Transaction, Deletes] = weakref.WeakKeyDictionary()

    def written(self) -> list[Transaction]:
        """Returns the caller's open transactions that have written to the database."""
        return [each for each in open_transactions() if each.has_written] if self._are_on else []

    def deleted(self, caller: Caller, keys: Collection[bytes], *, must_confirm: bool) -> None:
        for deletes in self._open(caller):
            deletes.must_confirm |= must_confirm
            _add(deletes.keys, set(keys) - deletes.locks)
            deletes.stored.difference_update(keys)

    def deleted_range(
        self, caller: Caller, prefix: bytes, matches: Matches | None = None, *, must_confirm: bool
    ) -> None:
        for deletes in self._open(caller):
            deletes.must_confirm |= must_confirm
            deletes.ranges.add((prefix, matches))
            inside = (key for key in deletes.stored if key.startswith(prefix))
            deletes.stored -= {key for key in inside if matches is None or matches(key)}

    def stored(self, caller: Caller, keys: Collection[bytes], *, is_lock: bool = False) -> None:
        for deletes in self._open(caller):
            deletes.keys.difference_update(keys)
            if is_lock or deletes.ranges:
                _add(deletes.locks if is_lock else deletes.stored, keys)

    def loaded(self, caller: Caller, key: bytes, revision: int) -> None:
        """Arranges to remove a loaded value from the cache if the caller's transaction rolls back.

        `revision` is 0 if it is unknown.
        """
        remove = partial(self._store.remove, caller.cluster, key, revision)
        for transaction in self.written():
            transaction.at_rollback(partial(from_anywhere, caller.cluster, remove))

    def _open(self, caller: Caller) -> list[Deletes]:
        transactions = open_transactions() if self._are_on else ()
        return [self._deletes.get(each) or self._begin(caller.cluster, each) for each in transactions]

    def _begin(self, cluster: Cluster, transaction: Transaction) -> Deletes:
        deletes = self._deletes[transaction] = Deletes()

        def commit() -> Awaitable[None] | None:
            if not transaction.has_written:
                deletes.ranges.clear()
            if not (deletes.keys or deletes.ranges):
                return None
            repeat = partial(deletes.repeat, cluster, self._store)
            return from_anywhere(cluster, repeat, must_confirm=deletes.must_confirm)

        transaction.add(Invalidation(lambda _: False, commit, elapsed_ms()))
        return deletes


def _add(known: set[bytes], keys: Collection[bytes]) -> None:
    if len(known) < INVALIDATIONS_MAX:
        known.update(keys)
    else:
        warn_once(
            f"A database transaction has changed more than {INVALIDATIONS_MAX} keys of a cache. Its commit "
            "may repeat too few or too many deletes. Commit more often, or change them after the commit."
        )
