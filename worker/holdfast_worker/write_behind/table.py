"""Writes a job's table and its position row over one blocking connection.

Invariants:
- Rows change only in a transaction that also advances the position row, from the value that this object has
  claimed or written. So a claim fences all earlier ones, also a commit whose answer was lost.
- Rows are converted for the columns that the table has in that transaction.
- A row that is refused leaves no trace, not even the effects of a trigger.
- After Unusable the object is not used again.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, get_args

import sqlalchemy as sql
from holdfast._shared.jobs.entries import decoded

from holdfast_worker.connections import Unusable, database_failure, interrupt, supported_url
from holdfast_worker.write_behind.database import layout, merging, risks
from holdfast_worker.write_behind.database.dialect import Dialect, Refusal, Rejected
from holdfast_worker.write_behind.database.links import Name
from holdfast_worker.write_behind.database.postgresql import Postgresql
from holdfast_worker.write_behind.database.resets import resets
from holdfast_worker.write_behind.database.sequences import Sequences
from holdfast_worker.write_behind.database.sqlite import Sqlite
from holdfast_worker.write_behind.database.statements import Refused, Row, Statements, Verb
from holdfast_worker.write_behind.mapping import Mapping, has_columns
from holdfast_worker.write_behind.marks import Mark
from holdfast_worker.write_behind.neighbours import Neighbours
from holdfast_worker.write_behind.position import POSITIONS, Position, PositionRow
from holdfast_worker.write_behind.values.rows import Rows

ROW_LOCK_MS: Final = 200
"""How long a row waits for another transaction, before it is postponed."""
SUSPECT_LOCK_MS: Final = 2
"""The shorter lock timeout for the rows of a transaction that has already run into a lock."""
_WRITES: Final = ("write", "update", "add")
_LOCKED: Final = Refusal("another transaction keeps the row locked, or one that it needs", is_lock=True)


class Table:
    """Writes a job's table and its position row over one blocking connection.

    The constructor does not connect. Methods that run SQL raise Unusable if the database or the table cannot
    be used. `is_new` means that the job has never run, in which case a sequence that the worker may not
    advance is an error rather than a warning.

    Attributes:
        differences: The keys whose stored rows differ from their values, each with a column. The caller
            removes the entries.
        marks: The queue marks that are applied. The caller removes the marks that no page will have again.
        unsafe: Warnings about the risks for which a newer job would be refused.
    """

    def __init__(
        self, url: str, mapping: Mapping, prefix: bytes, *, creates: bool, is_new: bool = False
    ) -> None:
        self.mapping, self._prefix, self._creates, self._is_new = mapping, prefix, creates, is_new
        self._dialect = _dialect_of(url, mapping, creates)
        self._connection: sql.Connection | None = None
        self._suspects: set[bytes] = set()  # keys whose rows may be locked
        self.neighbours = Neighbours(self._dialect, mapping)
        self.marks: set[Mark] = set()
        self.differences: dict[bytes, str] = {}
        self.unsafe: list[str] = []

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
        self._keys, targets = layout.match(mapping, columns := dialect.columns(connection))
        self._paths = [source.path for source, _ in targets] + [(column.name,) for column in columns]
        self._others = [column for _, column in targets]
        self.rows = Rows(mapping, self._prefix, self._keys, targets)
        keys = [key._replace(sequence=0) for key in self._keys] if mapping.only_updates else self._keys
        self._sequences = Sequences(connection, [*keys, *self._others])
        if self._is_new and self._sequences.unsafe:
            raise Unusable("; ".join(self._sequences.unsafe))
        self._prepare(connection)

    def _prepare(self, connection: sql.Connection) -> None:
        dialect, label = self._dialect, self.mapping.label
        self._traits = dialect.traits(connection)
        self.statements = Statements(dialect, self.mapping, self._keys, self._others, self._traits)
        try:
            self.statements.check(connection)
        except sql.exc.DBAPIError as error:
            if "ON CONFLICT" not in (cause := dialect.cause(error.orig)):
                raise
            if "UPDATE" in cause:
                raise Unusable(
                    f"table {label} has a rule for INSERT or UPDATE: use a trigger instead"
                ) from None
            names = ", ".join(key.name for key in self._keys)
            what = f"column {names}" if len(self._keys) == 1 else f"the key ({names})"
            flaw = "has no unique index of its own that is neither partial nor deferrable"
            raise Unusable(f"{what} of table {label} {flaw}: add one") from None
        self.neighbours.read(connection, self.statements, self._keys, self._others, self._traits)
        self._check_risks({})

    def _check_risks(self, jobs: Iterable[Name]) -> None:
        endangered = self.neighbours.endangered(jobs)
        self.unsafe = (
            self.rows.unsafe + self._sequences.unsafe + risks.check(self.mapping, self._traits, endangered)
        )

    def claim(self, seen: Position | None, job: str, term: str) -> None:
        """Makes this the table's only writer, given the position that `open` returned.

        Changes may be taken from the queue only after the claim.
        """
        with self._naming_the_cause(), self._transaction() as connection:
            self._dialect.displace_others(connection)
            self.position_row.claim(connection, seen, job, term)
        self.marks = {Mark(*each) for each in self.position_row.marks}

    @property
    def position(self) -> int:
        return self.position_row.position

    def holds_whole(self, value: bytes) -> bool:
        """Returns whether each field of the value has a column, from which a reader can load it."""
        return not self.mapping.devices and has_columns(decoded(value, Any), self._paths)

    def look_around(self) -> tuple[int, dict[Name, Position]]:
        """Returns the database's time in ms and the other jobs' positions, without locking any row."""
        with self._naming_the_cause(), self._transaction(writes=False) as connection:
            self._check_version(connection)
            now_ms = int(connection.exec_driver_sql(self._dialect.NOW_MS).scalar_one())
            jobs = self.neighbours.jobs(connection)
        self._check_risks(jobs)
        return now_ms, {name: each for name, each in jobs.items() if each and name != self.neighbours.own}

    @contextlib.contextmanager
    def reading(self) -> Iterator[sql.Connection]:
        """Opens a transaction for queries. Raises Rejected if the database cannot read a given cell."""
        what = f"cannot read table {self.mapping.label}"
        with self._naming_the_cause(what), self._transaction(writes=False) as connection:
            try:
                yield connection
            except sql.exc.DBAPIError as error:
                if refusal := self._dialect.refusal(error.orig, frozenset()):
                    raise Rejected(refusal) from None
                raise

    def store(self, rows: Sequence[Row]) -> Refused:
        """Stores the rows in one transaction, and returns refusals for the rows that it left out.

        Raises Rejected if the transaction was rolled back. Without rows, it proves that this is still the
        writer and that the table is unchanged.
        """
        with self._naming_the_cause(), contextlib.ExitStack() as blame, self._transaction() as connection:
            self.position_row.marks = tuple(self.marks)
            self.position_row.advance(connection, has_rows=bool(rows))
            self._check_version(connection)
            refusals, differences = Refused(), {}
            if rows:
                blame.enter_context(self._blaming(rows))  # from here to the end of the commit
                ready, refusals = self._ready(connection, rows)
                refusals = self._apply(connection, ready, refusals)
                written = [row for row in ready if row.verb in _WRITES and row.key not in refusals]
                self._sequences.advance(connection, [row.cells for row in written])
                differences = self.statements.differences(connection, written)
            if marks := [row.mark for row in rows if row.mark and row.key not in refusals]:
                self.position_row.set_marks(connection, (*self.position_row.marks, *marks))
        self._dialect.check_commit()
        self.position_row.committed()
        self.marks.update(marks)
        self.differences |= differences
        if self._suspects:
            self._suspects.difference_update(row.key for row in rows if refusals.get(row.key) is not _LOCKED)
        return refusals

    def _check_version(self, connection: sql.Connection) -> None:
        version = self._dialect.version(connection)
        if version.columns != self._version.columns:
            raise Unusable(f"table {self.mapping.label} has changed")
        if version != self._version:
            self._version = version
            self._prepare(connection)

    def _ready(self, connection: sql.Connection, rows: Sequence[Row]) -> tuple[Sequence[Row], Refused]:
        """Prepares rows for writing, and returns them with the refusals that are known in advance.

        The cells of a device's row are computed by merging its writes into the stored row.
        """
        refusals = self.neighbours.early(connection, rows)
        suspects = [row for row in rows if row.key in self._suspects] if self._suspects else []
        self._dialect.limit_lock_waits(connection, SUSPECT_LOCK_MS if suspects else ROW_LOCK_MS)
        refusals = {row.key: _LOCKED for row in self.statements.locked(connection, suspects)} | refusals
        if not self.mapping.devices:
            return rows, refusals
        free = [row for row in rows if row.key not in refusals]
        rows, unfit = merging.merged(connection, self.statements, self.rows, free, locks=True)
        return rows, refusals | unfit

    def _apply(self, connection: sql.Connection, rows: Sequence[Row], refusals: Refused) -> Refused:
        """Runs the statements for the rows, removals first because they may free a unique value."""
        refusals |= self.neighbours.orphans(connection, rows)
        verbs = {row.verb for row in rows}
        for verb in (each for each in get_args(Verb) if each in verbs):
            group = [row for row in rows if row.verb == verb and row.key not in refusals]
            if verb in _WRITES and (unfit := resets(connection, self.statements, group)):
                refusals |= unfit
                group = [row for row in group if row.key not in refusals]
            if group and (failed := self.neighbours.apply(connection, verb, group)):
                if self._traits.interferes:
                    raise Rejected(None, failed)
                refusals |= failed
        return refusals

    @contextlib.contextmanager
    def _blaming(self, rows: Sequence[Row]) -> Iterator[None]:
        dialect = self._dialect
        try:
            yield
        except sql.exc.DBAPIError as error:
            self.neighbours.doubts_parents = True
            if dialect.is_lock(error.orig):
                self._suspects.update(row.key for row in rows)
                raise Rejected(_LOCKED) from None
            refusal = dialect.refusal(error.orig, self.neighbours.needs(rows[0].verb))
            if refusal or dialect.is_late(error.orig):
                raise Rejected(refusal) from None
            raise

    def interrupt(self) -> None:
        """Tries to interrupt the database call that another thread is running."""
        with contextlib.suppress(Exception):  # it may not be connected yet, or no longer
            interrupt(self._driver)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.invalidate()  # sends no rollback, which could block
            self._connection.close()

    @contextlib.contextmanager
    def _transaction(self, *, writes: bool = True) -> Iterator[sql.Connection]:
        assert self._connection is not None, "`open` comes first"
        try:
            with self._connection.begin():
                self._dialect.begin(self._connection, writes=writes)
                yield self._connection
        except sql.exc.IntegrityError:
            self._driver.rollback()  # SQLite keeps the transaction open if a deferred constraint fails
            raise

    @contextlib.contextmanager
    def _naming_the_cause(self, what: str = "") -> Iterator[None]:
        try:
            yield
        except sql.exc.DBAPIError as error:
            what = what or f"cannot write table {self.mapping.label}"
            raise database_failure(what, self._dialect.cause(error.orig), error) from None


def _dialect_of(text: str, mapping: Mapping, creates: bool) -> Dialect:
    if (url := supported_url(text, "write-behind")).get_backend_name() == "sqlite":
        return Sqlite(url, mapping.schema, mapping.table, creates=creates)
    return Postgresql(url, mapping.schema, mapping.table)
