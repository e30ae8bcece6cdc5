"""What a job needs from a database, and how it reports that a row or the table is at fault."""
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
"""Begins the reason of a write that is refused for the removal before it."""


class Unusable(Exception):
    """The database or the table takes no rows now. The text names the cause."""


class Stage(enum.IntEnum):
    """How far the changes before a row are, in the jobs that it needs."""

    FRESH = 0
    TRIED = 1  # each has had a try
    SETTLED = 2  # no further one can be stored, but for those that cascade
    FINAL = 3  # those are stored too


class Refusal(NamedTuple):
    """Why a row was not stored.

    Attributes:
        may_be_order: it may pass after another row of its table, or of those in `needs`.
        may_cascade: it will pass at Stage.SETTLED.
        is_lock: it may pass when another transaction has ended.
        is_held: its removal has run, and the row must stay away until earlier children are decided.
        number: the row's number, if the key's increments began without it.
    """

    reason: str
    may_be_order: bool = False
    needs: frozenset[Name] = frozenset()
    may_cascade: bool = False
    is_lock: bool = False
    is_held: bool = False
    number: int | None = None


class Rejected(Exception):
    """The transaction was rolled back because of a row. Without a refusal: because it took too long.

    rows: the refusals by key, if it is known which rows are to blame.
    """

    def __init__(self, refusal: Refusal | None, rows: dict[bytes, Refusal] | None = None) -> None:
        self.refusal, self.rows = refusal, rows


class Traits(NamedTuple):
    """What a table does besides holding rows.

    Attributes:
        width: the number of its columns.
        interferes: a statement may do other things than its text shows.
        soft_deletes: the text of a trigger or rule shows that it updates instead of deleting.
        has_policies: row-level security applies to the worker.
        can_count: `counting` works.
    """

    width: int
    interferes: bool
    soft_deletes: bool
    has_policies: bool = False
    hides_rows: bool = False
    has_heirs: bool = False
    can_count: bool = True


class Version(NamedTuple):
    """`columns` changes with a table's columns, and `surroundings` with its traits or any foreign key."""

    columns: object
    surroundings: object


class Dialect(abc.ABC):
    """One table in one kind of database. Methods with a connection run in its transaction.

    Attributes:
        TYPES: the SQL for each of `mapping.TYPES`.
        LOCKING: the clause by which a query locks its rows.
        SHARING: the clause by which a query skips the rows for which a foreign key would wait.
        NOW_MS: the query for the time.
        WRITTEN: whether this transaction has written the row `stored`. Empty: `counting` tells that.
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
        """Starts a transaction that is durable, and has limits on its time."""

    @abc.abstractmethod
    def find(self, connection: sql.Connection) -> bool:
        """Whether the table exists. If so, `schema` and `table` become the database's own names."""

    @abc.abstractmethod
    def version(self, connection: sql.Connection) -> Version:
        """Reads the version, and keeps the table as it is until the commit."""

    @abc.abstractmethod
    def columns(self, connection: sql.Connection) -> list[Column]: ...

    @abc.abstractmethod
    def traits(self, connection: sql.Connection) -> Traits: ...

    @abc.abstractmethod
    def links(self, connection: sql.Connection) -> list[Link]:
        """All foreign keys of the database."""

    @abc.abstractmethod
    def schemas_with(self, connection: sql.Connection, table: str) -> list[tuple[str, bool]]:
        """The schemas that may have such a table, and whether the worker may read it there."""

    # ---- SQL, in which a row's cells are given ----

    @abc.abstractmethod
    def given(self, at: int) -> str:
        """A cell as it is given."""

    def cell(self, at: int, column: Column) -> str:
        """A cell as a value for its column."""
        return f"CAST({self.given(at)} AS {column.cast})" if column.cast else self.given(at)

    @abc.abstractmethod
    def spelled(self, key: Column, value: str) -> str:
        """A value as the column of a key spells it. It compares byte by byte."""

    @abc.abstractmethod
    def same(self, column: Column, stored: str, cell: str) -> str:
        """Whether the column has what it would make of the cell."""

    @abc.abstractmethod
    def heads(self, table: str, names: str, cells: str, settings: str) -> tuple[str, str, str]:
        """INSERT, UPDATE and DELETE, each up to its WHERE."""

    @abc.abstractmethod
    def explain(self, connection: sql.Connection, statement: str, width: int) -> None:
        """Lets the database check a statement for rows of so many cells."""

    @abc.abstractmethod
    def run(self, connection: sql.Connection, statement: str, rows: Sequence[Sequence[Any]]) -> int:
        """Returns how many rows have changed."""

    @abc.abstractmethod
    def select(
        self, connection: sql.Connection, rows: Sequence[Sequence[Any]], condition: str, *values: str
    ) -> Sequence[Any]:
        """For each row that meets the condition: its index, and the values."""

    @abc.abstractmethod
    def counting(
        self, connection: sql.Connection, events: Sequence[Event], keys: Sequence[Column]
    ) -> AbstractContextManager[Counter[Event]]:
        """After the block, the counter shows to how many rows each has happened in it, by any cause.

        keys: the key columns of this table, so that a row of it counts once if the database can tell.
        """

    def limit_lock_waits(self, connection: sql.Connection, wait_ms: int) -> None:
        """Applies to the rest of the transaction, in a database that locks rows."""

    # ---- errors and the connection ----

    @abc.abstractmethod
    def refusal(self, problem: Any, needs: frozenset[Name]) -> Refusal | None:
        """Explains an error of the driver, unless no row is to blame. needs: for a failed foreign key."""

    def is_late(self, _problem: Any) -> bool:
        """Whether an error of the driver means that a statement took too long."""
        return False

    def is_lock(self, _problem: Any) -> bool:
        """Whether an error of the driver may mean that a row is locked."""
        return False

    def cause(self, problem: Any) -> str:
        """An error of the driver in one line."""
        return " ".join(str(problem).split()) or type(problem).__name__

    def displace_others(self, connection: sql.Connection) -> None:
        """Ends the transactions of earlier workers, which may be frozen, as far as that is possible."""

    def check_commit(self) -> None:
        """Raises Unusable if the last commit may have missed the database."""

    @abc.abstractmethod
    def interrupt(self, connection: Any) -> None:
        """Ends a call of the driver that blocks another thread."""
