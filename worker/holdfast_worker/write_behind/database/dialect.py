"""The interface that each kind of database implements, and the errors for rows and tables."""
# ruff: noqa: B027 - a database that needs no such step inherits the empty method

from __future__ import annotations

import abc
import enum
from collections import Counter
from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any, ClassVar, Final, NamedTuple

import sqlalchemy as sql

from holdfast_worker.write_behind.database.links import Event, Link, Name
from holdfast_worker.write_behind.values.cells import Column

OF_REMOVAL: Final = "the key's earlier removal must be stored or discarded first: "
"""The prefix of the reason when a write is refused because of the removal before it."""


class Stage(enum.IntEnum):
    """How far the jobs that a row depends on have got with the changes that precede it."""

    FRESH = 0
    TRIED = 1  # every earlier change has been tried
    SETTLED = 2  # no more of them can be stored, except the ones that cascade
    FINAL = 3  # the cascading changes are stored too


class Refusal(NamedTuple):
    """The reason why a row was not stored.

    Attributes:
        may_be_order: The row may succeed after another row of its table, or of the tables in `needs`.
        may_cascade: The row will succeed at Stage.SETTLED.
        is_lock: The row may succeed when another transaction has ended.
        is_held: The key's removal has run, and the row must stay absent until earlier children are decided.
        number: The number stored in the row, if the key's increments began without it.
    """

    reason: str
    may_be_order: bool = False
    needs: frozenset[Name] = frozenset()
    may_cascade: bool = False
    is_lock: bool = False
    is_held: bool = False
    number: int | None = None


class Rejected(Exception):
    """The transaction was rolled back because of a row or, if `refusal` is None, a timeout.

    `rows` holds the refusals by key, if it is known which rows are to blame.
    """

    def __init__(self, refusal: Refusal | None, rows: dict[bytes, Refusal] | None = None) -> None:
        self.refusal, self.rows = refusal, rows


class Traits(NamedTuple):
    """The properties of a table, such as triggers and policies, that affect how it can be written.

    Attributes:
        width: The number of its columns.
        interferes: Whether a statement may have effects that its text does not show.
        soft_deletes: Whether the text of a trigger or rule shows that it updates instead of deleting.
        has_policies: Whether row-level security applies to the worker.
        can_count: Whether `counting` works.
    """

    width: int
    interferes: bool
    soft_deletes: bool
    has_policies: bool = False
    hides_rows: bool = False
    has_heirs: bool = False
    can_count: bool = True


class Version(NamedTuple):
    """A fingerprint of a table's schema.

    `columns` changes with its columns, and `surroundings` with its traits or any foreign key.
    """

    columns: object
    surroundings: object


class Dialect(abc.ABC):
    """The interface for database-specific SQL on one table. Methods with a connection run in its transaction.

    Attributes:
        TYPES: The SQL type for each of `mapping.TYPES`.
        LOCKING: The clause by which a query locks its rows.
        SHARING: The clause by which a query skips the rows for which a foreign key would wait.
        NOW_MS: The query for the current time.
        WRITTEN: The condition that this transaction has written the row `stored`. It is empty if `counting`
            shows that instead.
    """

    TYPES: ClassVar[dict[str, str]]
    LOCKING: ClassVar[str]
    SHARING: ClassVar[str]
    NOW_MS: ClassVar[str]
    WRITTEN: ClassVar[str] = ""
    engine: sql.Engine

    def __init__(self, schema: str, table: str) -> None:
        self.schema, self.table = schema, table

    def quoted(self, name: str) -> str:
        """Quotes a name for `exec_driver_sql`."""
        return self.engine.dialect.identifier_preparer.quote_identifier(name)

    def qualified(self, name: Name) -> str:
        return ".".join(self.quoted(part) for part in name if part)

    @property
    def name(self) -> str:
        return self.qualified((self.schema, self.table))

    @abc.abstractmethod
    def begin(self, connection: sql.Connection, *, writes: bool = True) -> None:
        """Starts a durable transaction with timeouts."""

    @abc.abstractmethod
    def find(self, connection: sql.Connection) -> bool:
        """Returns whether the table exists. If so, `schema` and `table` become the database's own names."""

    @abc.abstractmethod
    def version(self, connection: sql.Connection) -> Version:
        """Reads the schema's version, and keeps the table's schema from changing until the commit."""

    @abc.abstractmethod
    def columns(self, connection: sql.Connection) -> list[Column]: ...

    @abc.abstractmethod
    def traits(self, connection: sql.Connection) -> Traits: ...

    @abc.abstractmethod
    def links(self, connection: sql.Connection) -> list[Link]:
        """Returns all foreign keys in the database."""

    @abc.abstractmethod
    def schemas_with(self, connection: sql.Connection, table: str) -> list[tuple[str, bool]]:
        """Returns the schemas that may have a table of this name, and whether the worker may read each."""

    # ---- SQL, in which a row's cells are given ----

    @abc.abstractmethod
    def given(self, at: int) -> str:
        """Returns the SQL expression for an input cell, without a cast."""

    def cell(self, at: int, column: Column) -> str:
        """Returns the SQL expression for an input cell, cast for its column."""
        return f"CAST({self.given(at)} AS {column.cast})" if column.cast else self.given(at)

    @abc.abstractmethod
    def spelled(self, key: Column, value: str) -> str:
        """Returns a SQL expression for a value in the key column's own format, for bytewise comparison."""

    @abc.abstractmethod
    def same(self, column: Column, stored: str, cell: str) -> str:
        """Returns a SQL condition that the column already holds what storing the cell would give."""

    @abc.abstractmethod
    def heads(self, table: str, names: str, cells: str, settings: str) -> tuple[str, str, str]:
        """Returns the INSERT, UPDATE and DELETE statements, each up to its WHERE clause."""

    @abc.abstractmethod
    def explain(self, connection: sql.Connection, statement: str, width: int) -> None:
        """Has the database validate a statement for rows of `width` cells."""

    @abc.abstractmethod
    def run(self, connection: sql.Connection, statement: str, rows: Sequence[Sequence[Any]]) -> int:
        """Runs a statement for these rows, and returns how many rows it changed."""

    @abc.abstractmethod
    def select(
        self, connection: sql.Connection, rows: Sequence[Sequence[Any]], condition: str, *values: str
    ) -> Sequence[Any]:
        """Returns the index and the `values` of each input row that meets the condition."""

    @abc.abstractmethod
    def counting(
        self, connection: sql.Connection, events: Sequence[Event], keys: Sequence[Column]
    ) -> AbstractContextManager[Counter[Event]]:
        """Counts the rows that each event affects during the block, whatever the cause.

        The counter is filled when the block ends. `keys` are this table's key columns, by which each of its
        rows counts only once if the database can tell.
        """

    def limit_lock_waits(self, connection: sql.Connection, wait_ms: int) -> None:
        """Sets the lock timeout for the rest of the transaction, in a database that locks rows."""

    # ---- errors and the connection ----

    @abc.abstractmethod
    def refusal(self, error: Any, needs: frozenset[Name]) -> Refusal | None:
        """Converts a driver error to a refusal, or returns None if no row is to blame.

        `needs` names the tables to wait for if a foreign key has failed.
        """

    def is_late(self, _error: Any) -> bool:
        """Returns whether a driver error is a statement timeout."""
        return False

    def is_lock(self, _error: Any) -> bool:
        """Returns whether a driver error may mean that a row is locked."""
        return False

    def cause(self, error: Any) -> str:
        """Describes a driver error in one line."""
        return " ".join(str(error).split()) or type(error).__name__

    def displace_others(self, connection: sql.Connection) -> None:
        """Ends the transactions of earlier workers, which may be frozen, as far as that is possible."""

    def check_commit(self) -> None:
        """Raises Unusable if the last commit may have missed the database."""
