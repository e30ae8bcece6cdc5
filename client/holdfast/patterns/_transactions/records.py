"""Tracks the state of each database transaction, and which ones the current caller uses.

- The context variables hold tuples. A task inherits those of its parent, and must not change them.
- No record in a context keeps a session or a connection alive.
- The modules of the database libraries create and end the records.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import math
import weakref
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Protocol

from holdfast._shared.logged_errors import logged_error
from holdfast._shared.system import elapsed_ms
from holdfast.patterns._errors import InvalidationError
from holdfast.patterns._transactions.failures import Failure, Failures
from holdfast.patterns._transactions.statements import Kind

INVALIDATIONS_MAX = 100_000  # per transaction; further invalidations are not repeated
COMPARED_MAX = 100  # a transaction with more invalidations bypasses the cache for all keys
RECENT_MAX = 100  # recent invalidations kept for transactions that are discovered later

log = logging.getLogger("holdfast.patterns")
invalidating: set[weakref.ref[Record]] = set()  # the records of the process that have invalidations


@functools.cache
def warn_once(message: str) -> None:
    log.warning(message)


@dataclass(frozen=True, eq=False)
class Invalidation:
    """One call of `invalidate`, to be repeated after the commit.

    `repeat` and its result may raise InvalidationError.
    """

    covers: Callable[[bytes], bool]
    repeat: Callable[[], Awaitable[None] | None]
    at_ms: float


class Reader(Protocol):
    """A session, connection or transaction that reads rows. `View` explains the attributes."""

    @property
    def since_ms(self) -> float: ...

    @property
    def has_written(self) -> bool: ...


class Record:
    """The cache invalidations that a database connection or session must repeat when it commits.

    Attributes:
        began_ms: When the transaction began, or minus infinity if that was before the hooks were installed.
        related: The records that are used whenever this one is, such as a session and its connections.
        failures: The unconfirmed invalidations to report when the transaction ends.
    """

    def __init__(self, began_ms: float) -> None:
        self.began_ms = began_ms
        self.related: tuple[Record, ...] = ()
        self.invalidations: dict[Invalidation, None] = {}  # an ordered set
        self.failures = Failures()

    @property
    def is_open(self) -> bool:
        raise NotImplementedError

    @property
    def since_ms(self) -> float:
        raise NotImplementedError

    @property
    def has_written(self) -> bool:
        raise NotImplementedError

    @property
    def is_at_stake(self) -> bool:
        """Whether an exception would roll back a write, or a block that the application has begun."""
        raise NotImplementedError

    @property
    def matters(self) -> bool:
        """Whether callers still need to track this transaction or session."""
        return self.is_open

    def add(self, invalidation: Invalidation) -> None:
        if len(self.invalidations) < INVALIDATIONS_MAX:
            self.invalidations[invalidation] = None
            invalidating.add(weakref.ref(self, invalidating.discard))
        else:
            warn_once(
                f"A database transaction has more than {INVALIDATIONS_MAX} invalidations. Further ones are "
                "not repeated at its commit. Commit more often, or invalidate after the commit."
            )

    def covers(self, key: bytes) -> bool:
        if len(self.invalidations) > COMPARED_MAX:
            return self.is_open
        return self.is_open and any(each.covers(key) for each in list(self.invalidations))

    def drop_invalidations(self) -> None:
        self.invalidations = {}
        invalidating.discard(weakref.ref(self))

    def repeat_invalidations(self) -> list[Awaitable[None]]:
        """Repeats the invalidations, and returns awaitables for any that are still in progress."""
        under_way = []
        for invalidation in list(self.invalidations):
            try:
                under_way.append(invalidation.repeat())
            except InvalidationError as error:
                self.failures.add(Failure(error))
            except Exception as error:  # noqa: BLE001 - logged
                log.warning("An invalidation could not be repeated after the commit: %s", logged_error(error))
        return [each for each in under_way if each is not None]


class Transaction(Record):
    """One transaction of a connection. Views may still read it after it has ended.

    `is_in_block` returns whether the connection is inside a `with` block that commits at its end.

    Attributes:
        undone_ms: When the transaction last rolled back to a savepoint after a write.
        is_committed: Whether it has committed. It is set only for Django, before the invalidations are
            repeated.
    """

    def __init__(
        self, connection: object, is_in_block: Callable[[Any], bool] = lambda _: False, *, is_new: bool
    ) -> None:
        super().__init__(elapsed_ms() if is_new else -math.inf)
        self._connection: weakref.ref[object] | None = weakref.ref(connection)
        self._is_in_block = is_in_block
        self._since_ms = math.inf if is_new else -math.inf
        self._has_written = not is_new
        self.undone_ms = -math.inf
        self.is_committed = False
        self._undos: list[Callable[[], object]] = []
        self._savepoints: dict[str, int] = {}  # how many undos each has before it

    @property
    def is_open(self) -> bool:
        connection = self._connection
        return connection is not None and connection() is not None

    @property
    def since_ms(self) -> float:
        return self._since_ms

    @property
    def has_written(self) -> bool:
        return self._has_written

    @property
    def is_at_stake(self) -> bool:
        connection = self._connection and self._connection()
        return connection is not None and (self._has_written or self._is_in_block(connection))

    def at_rollback(self, undo: Callable[[], object]) -> None:
        """Registers `undo` to run on a rollback, including one to a savepoint that already exists."""
        if len(self._undos) < INVALIDATIONS_MAX:
            self._undos.append(undo)
        else:
            warn_once(
                f"A database transaction has cached more than {INVALIDATIONS_MAX} values after a write. "
                "A rollback does not remove further ones. Commit more often."
            )

    def _undo(self, first: int) -> None:
        undos, self._undos = self._undos[first:], self._undos[:first]
        for undo in undos:
            try:
                undo()
            except Exception as error:  # noqa: BLE001 - logged
                log.warning("A cached value could not be removed after the rollback: %s", logged_error(error))

    def will_run(self, kind: Kind, savepoint: str = "") -> None:
        """Updates the transaction's state for an SQL statement that is about to run.

        This therefore happens before the database takes its snapshot.

        `savepoint` names the savepoint that the statement sets or rolls back to, if that is known.
        """
        use(self)
        if kind is Kind.SAVEPOINT:
            if savepoint and self._undos:
                self._savepoints[savepoint] = len(self._undos)
            return
        if kind is Kind.UNDO:
            self._undo(self._savepoints.get(savepoint, 0))
        if self._since_ms == math.inf:
            self._since_ms = elapsed_ms()
        if kind is Kind.WRITE:
            self._has_written = True
        elif kind in (Kind.UNDO, Kind.ROLLBACK) and self._has_written:
            self.undone_ms = elapsed_ms()

    def end(self, *, is_committed: bool = False, may_be_committed: bool = False) -> None:
        self._connection = None
        if not (is_committed or may_be_committed):
            self._undo(0)
        self._undos, self._savepoints = [], {}
        self.drop_invalidations()
        if is_committed and self.undone_ms == -math.inf:
            self._has_written = False


class View:
    """A live summary of the database transactions through which a caller reads rows.

    Attributes:
        since_ms: The caller sees every commit that finished before this time. It is infinite without a
            transaction.
        has_written: Whether the caller may read uncommitted rows.
        is_in_arguments: Whether only the caller can run the function. That is so if an argument is or holds a
            session or connection (open or not), if the function can reach a session (as a closure can) or a
            connection in the context, or if the caller's Django connection has selected a tenant.
    """

    def __init__(self) -> None:
        self.is_in_arguments = False
        self.is_running = True
        self._readers: dict[Reader, None] = {}
        # These keep the readers' values from when they were added, because a session resets both when it
        # closes.
        self._since_ms = math.inf
        self._has_written = False

    def add(self, reader: Reader) -> None:
        if self.is_running and reader not in self._readers:
            self._readers[reader] = None
            self._since_ms = min(self._since_ms, reader.since_ms)
            self._has_written |= reader.has_written

    @property
    def since_ms(self) -> float:
        return min([self._since_ms, *(each.since_ms for each in list(self._readers))])

    @property
    def has_written(self) -> bool:
        return self._has_written or any(each.has_written for each in list(self._readers))


used: ContextVar[tuple[Record, ...]] = ContextVar("holdfast_transactions", default=())
_views: ContextVar[tuple[View, ...]] = ContextVar("holdfast_views", default=())
_recent: ContextVar[tuple[Invalidation, ...]] = ContextVar("holdfast_invalidations", default=())


def use(record: Record) -> None:
    """Records that the current caller uses this database transaction or session, and related ones."""
    for each in (record, *record.related):
        if each not in used.get() and each.matters:
            used.set((*(other for other in used.get() if other.matters), each))
            # It may have been the caller's all along. FastAPI, for one, runs each plain dependency in a
            # copy of the context, so the endpoint learns of a transaction only when it uses it.
            for invalidation in _recent.get():
                if invalidation.at_ms >= each.began_ms and each.is_open:
                    each.add(invalidation)
        for view in _views.get():
            view.add(each)


@contextlib.contextmanager
def viewing(readers: Iterable[Reader]) -> Iterator[View]:
    """Yields a `View` of the given transactions, the caller's own, and any that the block uses."""
    view = View()
    views = (*(outer for outer in _views.get() if outer.is_running), view)
    for reader in (*readers, *(each for each in used.get() if each.matters)):
        for each in views:  # the result of an inner function goes into that of the outer ones
            each.add(reader)
    token = _views.set(views)
    try:
        yield view
    finally:
        view.is_running = False
        with contextlib.suppress(ValueError):  # an abandoned coroutine is closed in any context
            _views.reset(token)


def remember(invalidation: Invalidation) -> None:
    """Queues an invalidation to be repeated when the caller's open transactions commit."""
    for record in used.get():
        if record.is_open:
            record.add(invalidation)
    _recent.set((*_recent.get()[1 - RECENT_MAX :], invalidation))


def leave() -> None:
    """Clears the transactions from a context that was copied for background work."""
    used.set(())
    _views.set(())
    _recent.set(())
