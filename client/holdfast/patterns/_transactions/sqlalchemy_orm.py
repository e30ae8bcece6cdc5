"""Tracks SQLAlchemy sessions, whose loaded objects may be stale or have uncommitted changes."""

from __future__ import annotations

import math
import threading
import weakref
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin

from holdfast._shared.system import elapsed_ms
from holdfast.patterns._transactions import search
from holdfast.patterns._transactions.records import Record, use
from holdfast.patterns._transactions.sqlalchemy_core import raise_after, transaction_of, wait_for


class _SessionRecord(Record):
    """The tracked state of an SQLAlchemy session.

    It spans transactions, as the session's objects do with `expire_on_commit=False`.
    """

    def __init__(self, session: Session) -> None:
        super().__init__(-math.inf)
        self._session = weakref.ref(session)
        self.thread: threading.Thread | None = None  # the one that used it first, unless it was passed in
        self.loaded_ms = -math.inf if _holds_rows(session) else elapsed_ms()

    @property
    def is_open(self) -> bool:
        session = self._session()
        return session is not None and session.in_transaction()

    @property
    def matters(self) -> bool:
        session = self._session()
        return session is not None and (session.in_transaction() or len(session.identity_map) > 0)

    @property
    def since_ms(self) -> float:
        session = self._session()
        return self.loaded_ms if session is not None and _holds_rows(session) else math.inf

    @property
    def has_written(self) -> bool:
        session = self._session()
        if session is None or not session.in_transaction():
            return False
        is_changed = session.identity_map.check_modified() or session.new or session.deleted
        return bool(is_changed) or self.began_ms == -math.inf

    @property
    def is_at_stake(self) -> bool:
        """False if the session has begun a transaction by itself and only read, as it does after a commit.

        Such a transaction usually ends without a commit, so an error that waited for one would be lost.
        """
        session = self._session()
        transaction = session.get_transaction() if session is not None else None
        if transaction is None:
            return False
        return transaction.origin is not SessionTransactionOrigin.AUTOBEGIN or self.has_written


_records: weakref.WeakKeyDictionary[Session, _SessionRecord] = weakref.WeakKeyDictionary()


def install() -> None:
    raise_after(SessionTransaction, "commit")
    event.listen(Session, "after_transaction_end", _on_end)
    event.listen(Session, "after_begin", _on_connection)
    event.listen(Session, "after_transaction_create", _on_begin)
    event.listen(Session, "before_attach", _on_use)
    event.listen(Session, "before_commit", _on_use)
    search.recognize("sqlalchemy.Session", _readers)
    search.recognize("sqlalchemy.AsyncSession", lambda session: _readers(session.sync_session))
    search.recognize("sqlalchemy.InstanceState", lambda state: _readers(state.session))


def end_thread() -> None:
    """Closes the sessions that this thread has made and left open, as with `scoped_session`."""
    for reference in _records.keyrefs():
        session = reference()
        if session is None or _records[session].thread is not threading.current_thread():
            continue
        if not any(each.has_written for each in _readers(session)):  # otherwise its owner may still commit
            session.close()


def _holds_rows(session: Session) -> bool:
    return any(not state.expired for state in session.identity_map.all_states())


def _record_of(session: Session) -> _SessionRecord:
    return _records.get(session) or _records.setdefault(session, _SessionRecord(session))


def _readers(session: Session | None) -> tuple[Record, ...]:
    if session is None:
        return ()
    record = _record_of(session)
    return (record, *record.related)


def _on_use(session: Session, *_: Any) -> None:
    use(_record_of(session))


def _on_begin(session: Session, transaction: SessionTransaction) -> None:
    is_first, record = session not in _records, _record_of(session)
    if is_first:
        record.thread = threading.current_thread()
    if transaction.parent is None:
        record.began_ms = elapsed_ms()
    use(record)


def _on_connection(session: Session, _: SessionTransaction, connection: Connection) -> None:
    """Links a session to its connection's transaction.

    The connection repeats the invalidations, because it may commit later than the session, or not at all.
    """
    record, transaction = _record_of(session), transaction_of(connection)
    if not _holds_rows(session):
        record.loaded_ms = elapsed_ms()
    if transaction and transaction not in record.related:
        record.related = (*record.related, transaction)
        record.loaded_ms = min(record.loaded_ms, transaction.since_ms)
        transaction.related = (record,)
    use(record)
    if transaction:
        for invalidation in list(record.invalidations):
            transaction.add(invalidation)


def _on_end(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        record = _record_of(session)
        # Without a transaction in the database, as with AUTOCOMMIT, the session's end counts as the commit.
        under_way = [] if record.related else record.repeat_invalidations()
        record.related = ()
        record.drop_invalidations()
        wait_for(record, under_way)
