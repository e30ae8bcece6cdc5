"""A job's table and its position row, over one connection. Every method blocks.

Invariants:
- Rows change only in a transaction that also advances the position row, from the value that this object has
  claimed or written. So a claim fences all earlier ones, also a commit whose answer was lost.
- Rows are converted for the columns that the table has in that transaction.
- After Unusable the object is not used again.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple, get_args

import sqlalchemy as sql
from holdfast._shared.retry import NOT_YET

from holdfast_worker.write_behind import layout
from holdfast_worker.write_behind.dialect import Dialect, Locked, Refusal, Unusable, Verb
from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.position import POSITIONS, Position, PositionRow
from holdfast_worker.write_behind.postgresql import Postgresql
from holdfast_worker.write_behind.rows import Rows
from holdfast_worker.write_behind.sqlite import Sqlite

_LOCKED: Final = Refusal(f"{NOT_YET}another transaction keeps the row locked")
_SKIPPED: Final = Refusal("a trigger, rule or policy of the table has skipped the row")
_MISSING: Final = Refusal("the key has no row, and the job only updates rows", may_be_order=True)


class Row(NamedTuple):
    """A change as the table gets it. cells: the key's first; a removal has no others."""

    key: bytes
    verb: Verb
    cells: Sequence[Any]


class Rejected(Exception):
    """The transaction was rolled back because of a row. Without a refusal: because it took too long."""

    def __init__(self, refusal: Refusal | None) -> None:
        self.refusal = refusal


class Table:
    """See the module docstring. The constructor does not connect. All methods raise Unusable."""

    def __init__(self, url: str, mapping: Mapping, prefix: bytes, *, creates: bool) -> None:
        self.mapping, self._prefix, self._creates = mapping, prefix, creates
        self._dialect = _dialect_of(url, mapping, creates)
        self._connection: sql.Connection | None = None
        self._suspects: set[bytes] = set()  # keys whose rows may be locked

    def open(self) -> Position | None:
        """Connects, and checks the table. Returns its position row."""
        with self._naming_the_cause("cannot connect to the database"):
            self._connection = self._dialect.engine.connect()
            self._driver: Any = self._connection.connection.driver_connection
        with self._naming_the_cause(), self._transaction() as connection:
            self._check(connection)
            self.position_row = PositionRow(self._dialect.schema, self._dialect.table)
            with self._naming_the_cause(f"cannot use the table {POSITIONS}, where jobs keep their positions"):
                return self.position_row.read(connection)

    def _check(self, connection: sql.Connection) -> None:
        dialect, mapping = self._dialect, self.mapping
        if mapping.table.lower() == POSITIONS:
            raise Unusable(f"table {mapping.label} is where jobs keep their positions: choose another")
        if not dialect.find(connection):
            if not self._creates:
                raise Unusable(f"the database has no table {mapping.label}: create it, or use --create-table")
            connection.exec_driver_sql(layout.definition(mapping, dialect))
            if not dialect.find(connection):
                raise Unusable(f"the database has changed the name {mapping.label}: choose a shorter one")
        self._version = dialect.version(connection)
        (key,), targets = layout.match(mapping, dialect.columns(connection))
        self.rows = Rows(mapping, self._prefix, [key], targets)
        self._key_column = f"column {key.name} ({key.type})"
        try:
            dialect.prepare(connection, key, [column for _, column in targets])
        except sql.exc.DBAPIError as problem:
            if "ON CONFLICT" not in dialect.cause(problem.orig):
                raise
            flaw = "has no unique index of its own that is neither partial nor deferrable"
            raise Unusable(f"column {key.name} of table {mapping.label} {flaw}: add one") from None

    def claim(self, seen: Position | None, job: str, term: str) -> None:
        """Becomes the only writer. Take changes only after it. seen: what `open` has returned."""
        with self._naming_the_cause(), self._transaction() as connection:
            self._dialect.displace_others(connection)
            self.position_row.claim(connection, seen, job, term)

    @property
    def position(self) -> int:
        return self.position_row.position

    def store(self, rows: Sequence[Row]) -> dict[bytes, Refusal]:
        """One transaction. Returns the rows that it has left out. Raises Rejected.

        Without rows it proves that this is still the writer, and that the table is as it was.
        """
        try:
            skipped = self._store(rows)
        except Locked:
            self._suspects.update(row.key for row in rows)
            skipped = self._store(rows)
        if self._suspects:
            self._suspects.difference_update(row.key for row in rows if skipped.get(row.key) is not _LOCKED)
        return skipped

    def _store(self, rows: Sequence[Row]) -> dict[bytes, Refusal]:
        dialect = self._dialect
        skipped: dict[bytes, Refusal] = {}
        with self._naming_the_cause(blames_rows=bool(rows)), self._transaction() as connection:
            self.position_row.advance(connection, has_rows=bool(rows))
            if dialect.version(connection) != self._version:
                raise Unusable(f"table {self.mapping.label} has changed")
            if self._suspects and (suspects := [row for row in rows if row.key in self._suspects]):
                locked = dialect.locked(connection, [row.cells[0] for row in suspects])
                skipped = {suspects[at].key: _LOCKED for at in locked}
                rows = [row for row in rows if row.key not in skipped]
            for verb in get_args(Verb):
                if group := [row for row in rows if row.verb == verb]:
                    skipped |= self._apply(connection, verb, group)
        dialect.check_commit()
        self.position_row.committed()
        return skipped

    def _apply(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row]) -> dict[bytes, Refusal]:
        """Returns the rows that the statement has skipped, though it should not have."""
        dialect = self._dialect
        changed = 0 if verb == "find" else dialect.apply(connection, verb, [row.cells for row in rows])
        if changed == len(rows):
            return {}
        spellings = dialect.spellings(connection, [row.cells[0] for row in rows])
        refusals = {
            row.key: refusal
            for row, (spelled, stored) in zip(rows, spellings, strict=True)
            if (refusal := self._explain(row, spelled, stored))
        }
        if verb in ("write", "update") and changed + len(refusals) < len(rows):
            # A trigger has skipped updates. A row may also differ because a trigger has changed its values.
            for key, _, cells in rows:
                differs = key not in refusals and not dialect.holds(connection, cells)
                if differs and not dialect.apply(connection, verb, [cells]):
                    refusals[key] = _SKIPPED
        return refusals

    def _explain(self, row: Row, spelled: Any, stored: Any) -> Refusal | None:
        """spelled, stored: see `Dialect.spellings`."""
        key = row.cells[0]
        if stored is not None and stored != key:
            return Refusal(f"{self._key_column} takes the key for {stored!r}, which has a row of its own")
        if (stored is None) == (row.verb == "remove"):
            return None
        if spelled != key:
            return Refusal(f"{self._key_column} would store the key as {spelled!r}")
        return _MISSING if row.verb in ("update", "find") else _SKIPPED

    def interrupt(self) -> None:
        """Ends the call that another thread is in, if it can."""
        with contextlib.suppress(Exception):  # it may not be connected yet, or no longer
            self._dialect.interrupt(self._driver)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.invalidate()  # sends no rollback, which could block
            self._connection.close()

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[sql.Connection]:
        assert self._connection is not None, "`open` comes first"
        try:
            with self._connection.begin():
                self._dialect.begin(self._connection)
                yield self._connection
        except sql.exc.IntegrityError:
            self._driver.rollback()  # SQLite keeps the transaction open if a deferred constraint fails
            raise

    @contextlib.contextmanager
    def _naming_the_cause(self, what: str = "", *, blames_rows: bool = False) -> Iterator[None]:
        try:
            yield
        except sql.exc.DBAPIError as problem:
            dialect = self._dialect
            if blames_rows and ((refusal := dialect.refusal(problem.orig)) or dialect.is_late(problem.orig)):
                raise Rejected(refusal) from None
            what = what or f"cannot write table {self.mapping.label}"
            kind = Locked if dialect.is_lock(problem.orig) else Unusable
            raise kind(f"{what}: {dialect.cause(problem.orig)}") from None


def _dialect_of(text: str, mapping: Mapping, creates: bool) -> Dialect:
    forms = "postgresql://USER@HOST/NAME or sqlite:///FILE"
    try:
        url = sql.make_url(text)
    except (sql.exc.ArgumentError, ValueError):  # its message may show the password
        raise Unusable(f"the destination is no URL such as {forms}") from None
    if "@" in (url.host or ""):  # the driver would show the rest of the password as an unknown host
        raise Unusable("the destination's URL has an @ in its password: write it as %40")
    if (backend := url.get_backend_name()) == "sqlite":
        return Sqlite(url, mapping.schema, mapping.table, creates=creates)
    if backend not in ("postgresql", "postgres"):
        raise Unusable(f"write-behind does not support {backend}; use {forms}")
    try:
        return Postgresql(url, mapping.schema, mapping.table)
    except ImportError:
        raise Unusable("the worker has no driver for PostgreSQL: pip install 'psycopg[binary]'") from None
