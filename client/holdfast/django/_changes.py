"""Buffers a transaction's cache changes when FOLLOW_TRANSACTIONS is on. Others see them after the commit."""

from __future__ import annotations

import math
import weakref
from collections.abc import Awaitable
from functools import partial
from typing import Final, NamedTuple

from holdfast._shared.protocol.arguments import TTL_MS_MIN
from holdfast._shared.system import elapsed_ms
from holdfast.django._store import Store, together
from holdfast.patterns._outages.callers import Caller, from_anywhere
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.invalidations import Scope
from holdfast.patterns._transactions import django_db, records
from holdfast.patterns._transactions.records import INVALIDATIONS_MAX, Invalidation, Transaction

HELD_BYTES_MAX: Final = 64 << 20  # per transaction; further values are deleted instead of set


class Change(NamedTuple):
    """A value that a transaction has buffered, or a delete if `data` is None.

    Attributes:
        mark: The revision that the key must still have for the commit to store the value. If it is 0, the
            commit deletes the key, and if it is None, the commit does nothing.
        at_ms: When the change was made. A later rollback to a savepoint may have undone its row.
    """

    data: bytes | None
    mark: int | None
    at_ms: float = 0
    ttl_ms: int | None = None

    @property
    def left_ms(self) -> int | None:
        """The remaining time to live, or None if the value never expires."""
        if self.ttl_ms is None:
            return None
        left_ms = math.ceil(self.at_ms + self.ttl_ms - elapsed_ms())
        return max(left_ms, TTL_MS_MIN) if left_ms > 0 else 0

    @property
    def current(self) -> bytes | None:
        return None if self.left_ms == 0 else self.data


DELETED: Final = Change(None, 0)


class Changes:
    """The cache changes that one database transaction has buffered for one store.

    Attributes:
        added: The keys acquired with `add`. Deleting one releases a lock, so that delete is not repeated.
        ranges: The prefixes that the transaction has deleted.
        refilled: The keys that were deleted and set again before the transaction's first database write, and
            therefore hold the old row.
        must_confirm: Whether a failure of the commit's deletes raises InvalidationError.
    """

    def __init__(self) -> None:
        self.by_key: dict[bytes, Change] = {}
        self.added: set[bytes] = set()
        self.ranges: set[bytes] = set()
        self.refilled: set[bytes] = set()
        self.must_confirm = False
        self._bytes = 0

    def put(self, key: bytes, change: Change) -> None:
        self.forget(key)
        if len(self.by_key) >= INVALIDATIONS_MAX:
            records.warn_once(
                f"A database transaction has changed more than {INVALIDATIONS_MAX} keys of a cache. Further "
                "ones may keep their old values. Commit more often, or change them after the commit."
            )
            return
        if self._bytes + len(change.data or b"") > HELD_BYTES_MAX:
            change = DELETED
        self.by_key[key] = change
        self._bytes += len(change.data or b"")

    def forget(self, key: bytes) -> None:
        self._bytes -= len(self.by_key.pop(key, DELETED).data or b"")

    async def commit(self, cluster: Cluster, store: Store, valid_after_ms: float) -> None:
        """Applies a transaction's buffered cache changes to the cluster. Runs on the client's loop.

        If a value was buffered before `valid_after_ms`, its key is deleted instead.
        """
        ranges, deleted, writes = tuple(self.ranges), self.refilled - self.by_key.keys(), []
        for key, change in self.by_key.items():
            if change.mark and change.at_ms > valid_after_ms and (data := change.current) is not None:
                mark = 0 if key.startswith(ranges) else change.mark
                writes.append(partial(store.publish, cluster, key, mark, data, change.left_ms))
            elif change.mark is not None:
                deleted.add(key)
        scopes = [*map(Scope, ranges), *([Scope(store.prefix, frozenset(deleted))] if deleted else ())]
        try:
            await together(
                partial(store.delete, cluster, scope, may_raise=self.must_confirm) for scope in scopes
            )
        finally:
            await together(writes)


def open_transactions() -> list[Transaction]:
    """Returns the caller's open Django transactions, outermost first."""
    django_db.use_connections()
    return [each for each in records.used.get() if isinstance(each, Transaction) and each.is_open]


class Transactions:
    """Tracks the changes to one store that each open database transaction has buffered."""

    def __init__(self, store: Store, *, follows: bool) -> None:
        self._store, self._follows = store, follows
        self._changes: weakref.WeakKeyDictionary[records.Record, Changes] = weakref.WeakKeyDictionary()

    def known(self) -> list[Changes]:
        return [self._changes[each] for each in records.used.get() if each.is_open and each in self._changes]

    def find(self, key: bytes) -> Change | None:
        """Returns the caller's buffered change to a key, if there is one. This runs on every cache hit."""
        for record in records.used.get():
            if record.invalidations and (changes := self._changes.get(record)) and key in changes.by_key:
                return changes.by_key[key]
        return None

    def open(self, caller: Caller, *, only_written: bool = False) -> list[Changes]:
        """Returns the `Changes` of each of the caller's open transactions, outermost first."""
        if not self._follows:
            return []
        return [
            self._changes.get(each) or self._begin(caller.cluster, each)
            for each in open_transactions()
            if each.has_written or not only_written
        ]

    def hold(self, changes: Changes, key: bytes, change: Change) -> None:
        """Buffers a change, replacing any other buffered change to the same key."""
        for each in self.known():
            each.forget(key)
        changes.put(key, change)

    def _begin(self, cluster: Cluster, transaction: Transaction) -> Changes:
        changes = self._changes[transaction] = Changes()

        def commit() -> Awaitable[None] | None:
            valid_after_ms = transaction.undone_ms if transaction.is_committed else math.inf
            if not transaction.has_written:
                changes.ranges, changes.refilled = set(), set()
            if not (changes.by_key or changes.ranges or changes.refilled):
                return None
            apply = partial(changes.commit, cluster, self._store, valid_after_ms)
            return from_anywhere(cluster, apply, must_confirm=changes.must_confirm)

        transaction.add(Invalidation(changes.by_key.__contains__, commit, elapsed_ms()))
        return changes
