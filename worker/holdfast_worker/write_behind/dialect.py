"""What a job needs from a database, and the part of it that is the same SQL everywhere."""

from __future__ import annotations

import abc
from collections.abc import Sequence
from typing import Any, ClassVar, Literal, NamedTuple

import sqlalchemy as sql

from holdfast_worker.write_behind.cells import Column

Verb = Literal["remove", "write", "update", "add", "find"]
"""What happens to a row. `write` is `update` or `add`, whichever applies. `find` only expects a row."""


class Unusable(Exception):
    """The database or the table takes no rows now. The text names the cause."""


class Locked(Unusable):
    """The transaction was rolled back, as it has waited too long for another one."""


class Refusal(NamedTuple):
    """Why a row was not stored. may_be_order: it may pass after another row."""

    reason: str
    may_be_order: bool = False


class Dialect(abc.ABC):
    """One table in one kind of database. Methods with a connection run in its transaction.

    Attributes:
        TYPES: the SQL for each of `mapping.TYPES`.
    """

    TYPES: ClassVar[dict[str, str]]
    engine: sql.Engine

    def __init__(self, schema: str, table: str) -> None:
        self.schema, self.table = schema, table

    def quoted(self, name: str) -> str:
        """For `exec_driver_sql`."""
        return self.engine.dialect.identifier_preparer.quote_identifier(name)

    @property
    def name(self) -> str:
        return ".".join(self.quoted(part) for part in (self.schema, self.table) if part)

    @abc.abstractmethod
    def begin(self, connection: sql.Connection) -> None:
        """Starts a transaction that is durable, and has limits on its time."""

    @abc.abstractmethod
    def find(self, connection: sql.Connection) -> bool:
        """Whether the table exists. If so, `schema` and `table` become the database's own names."""

    @abc.abstractmethod
    def version(self, connection: sql.Connection) -> Any:
        """Keeps the columns as they are until the commit. The result changes whenever they do."""

    @abc.abstractmethod
    def columns(self, connection: sql.Connection) -> list[Column]: ...

    @abc.abstractmethod
    def prepare(self, connection: sql.Connection, key: Column, others: Sequence[Column]) -> None:
        """Makes the statements, and lets the database check them."""

    @abc.abstractmethod
    def apply(self, connection: sql.Connection, verb: Verb, rows: Sequence[Sequence[Any]]) -> int:
        """Returns how many rows changed. It skips a key that the column, or a row, spells differently."""

    @abc.abstractmethod
    def spellings(self, connection: sql.Connection, keys: Sequence[Any]) -> list[tuple[Any, Any]]:
        """For each key: how the column spells it, and the key of the row that equals it, or None."""

    @abc.abstractmethod
    def holds(self, connection: sql.Connection, cells: Sequence[Any]) -> bool:
        """Whether the table has this row."""

    @abc.abstractmethod
    def locked(self, connection: sql.Connection, keys: Sequence[Any]) -> list[int]:
        """The indexes of the keys whose rows another transaction has locked. It locks the others."""

    @abc.abstractmethod
    def refusal(self, problem: Any) -> Refusal | None:
        """Of an error of the driver. None: no row is to blame."""

    @abc.abstractmethod
    def is_late(self, problem: Any) -> bool:
        """Whether an error of the driver says that a statement took too long."""

    @abc.abstractmethod
    def is_lock(self, problem: Any) -> bool:
        """Whether an error of the driver may mean that a row is locked."""

    def cause(self, problem: Any) -> str:
        """An error of the driver in one line."""
        return " ".join(str(problem).split()) or type(problem).__name__

    @abc.abstractmethod
    def displace_others(self, connection: sql.Connection) -> None:
        """Ends the transactions of earlier workers, which may be frozen, as far as that is possible."""

    @abc.abstractmethod
    def check_commit(self) -> None:
        """Raises Unusable if the last commit may have missed the database."""

    @abc.abstractmethod
    def interrupt(self, connection: Any) -> None:
        """Ends a call of the driver that blocks another thread."""
