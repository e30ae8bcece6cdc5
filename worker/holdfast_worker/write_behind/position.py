"""The row in `holdfast_positions` that records which job owns a table, and its progress.

Invariants:
- The row changes only by a claim, or from the writer and position that this object has last committed.
- The table keeps its five columns, as a worker may have no privilege to alter it. `Notes` are appended to
  the id in the `writer` column. A row that 0.3.0 has written has none.

See docs/internals/write-behind.md.
"""

from __future__ import annotations

import functools
import secrets
from datetime import UTC, datetime
from typing import Final, NamedTuple

import msgspec
import sqlalchemy as sql
from holdfast._admin.clients import cluster_of
from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs.records import Job
from holdfast.client import Client

from holdfast_worker.connections import Unusable
from holdfast_worker.write_behind.database.links import Name
from holdfast_worker.write_behind.order import Tries
from holdfast_worker.write_behind.reach import Reach

POSITIONS: Final = "holdfast_positions"
_MOVED: Final = "the position row has changed: by another worker, or by a restore"
Marks = tuple[tuple[bytes, int], ...]
"""The applied marks that a page may still have: see marks.py."""


class Notes(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a job records about its table. A default value means "unknown".

    Attributes:
        cluster: The name of the job's cluster.
        incarnation: The incarnation of that cluster.
        complete_ms: Every change before this cluster time is stored, replaced or set aside.
        job: The job's `identity`.
        is_fenced: Whether the job's namespace refuses writes, because a mirror may have taken over.
        escapes: The tables whose cascades a row may escape through this job's writes.
        allows_escapes: Whether the job removes no rows, or accepts that children escape its cascades.
    """

    cluster: str = ""
    incarnation: int = 0
    complete_ms: int = 0
    job: str = ""
    is_fenced: bool = False
    escapes: frozenset[Name] = frozenset()
    allows_escapes: bool = False
    reach: Reach = Reach()
    tries: Tries = Tries()


class Position(NamedTuple):
    """A row of POSITIONS, which has one for each table.

    Attributes:
        job: The job that writes the table, as NAMESPACE/NAME.
        term: That job's `Settings.term`.
        position: The number of transactions that have had rows.
    """

    job: str
    term: str
    position: int
    notes: Notes = Notes()
    marks: Marks = ()

    @property
    def owner(self) -> str:
        """Names the job and its cluster, for messages."""
        notes = self.notes
        if not notes.cluster:
            return f"job {self.job} of an unknown cluster"
        text = f"job {self.job} of cluster {notes.cluster}"
        if notes.complete_ms:
            until = datetime.fromtimestamp(notes.complete_ms // 1000, UTC).isoformat().replace("+00:00", "Z")
            text += f" (complete until {until})"
        return text

    async def lives(self, client: Client) -> bool | None:
        """Returns whether the position's job still exists, or None if it may belong to another cluster."""
        namespace, _, name = self.job.partition("/")
        is_here = self.notes.incarnation == cluster_of(client).incarnation
        if self.notes.incarnation and not is_here:
            return None
        entry = await Jobs(client).get(namespace, name)
        if entry is not None and (
            entry.job.settings.get("term") == self.term or identity(entry.job) == self.notes.job
        ):
            return True
        return False if is_here else None


def identity(job: Job) -> str:
    """Returns an id for the job that survives a restore and a new term, but not a change of table."""
    mapping = job.settings.get("mapping", {})
    return f"{job.id} {job.destination} {mapping.get('schema')}.{mapping.get('table')}"


def positions_in(connection: sql.Connection, schema: str) -> dict[str, Position]:
    """Returns the positions of a schema's tables that have or had a job, without locking.

    The schema must contain POSITIONS.
    """
    return {row.table_name: _position_of(row) for row in connection.execute(sql.select(_table_in(schema)))}


class PositionRow:
    """The position row of one table.

    Methods with a connection run in its transaction. Writes raise Unusable if another worker or a restore has
    changed the row.

    Attributes:
        notes: The notes that the next transaction writes. Any thread may replace them.
        position: The position that was last committed.
        marks: The marks that were last committed.
    """

    def __init__(self, schema: str, table: str) -> None:
        self._table, self._name, self._writer = _table_in(schema), table, secrets.token_hex(8)
        columns = self._table.c
        self._is_ours = columns.table_name == table
        is_unchanged = columns.writer.startswith(self._writer), columns.position == sql.bindparam("before")
        self._update = sql.update(self._table).where(self._is_ours, *is_unchanged)
        self.notes, self.position = Notes(), 0
        self.marks: Marks = ()

    def read(self, connection: sql.Connection) -> Position | None:
        """Returns the table's position, or None if it has none. Creates POSITIONS if it is missing."""
        self._table.create(connection, checkfirst=True)
        row = connection.execute(sql.select(self._table).where(self._is_ours)).first()
        return None if row is None else _position_of(row)

    def claim(self, connection: sql.Connection, seen: Position | None, job: str, term: str) -> None:
        """Makes this object the table's only writer, and stores its `notes` but keeps the stored reach.

        `seen` is the position that `read` returned.
        """
        table, owner = self._table, {"job": job, "term": term}
        update = sql.update(table).where(self._is_ours)
        if seen is None:
            connection.execute(sql.insert(table), owner | {"table_name": self._name, "writer": ""})
        else:
            continues = table.c.term == seen.term, table.c.position >= seen.position
            if not connection.execute(update.where(*continues), owner).rowcount:
                raise Unusable(_MOVED)
        current = _position_of(connection.execute(sql.select(table).where(self._is_ours)).one())
        # In the namespace of another job, also one of the same name, the revisions mean other changes.
        is_same_job = current.notes.job.partition(" ")[0] == self.notes.job.partition(" ")[0]
        self.position, self.marks = current.position, current.marks if is_same_job else ()
        is_same = seen is not None and seen.term == term and current.notes.job == self.notes.job
        self.notes = (
            current.notes if is_same else msgspec.structs.replace(self.notes, reach=current.notes.reach)
        )
        connection.execute(update, {"writer": self._text(self.marks)})

    def advance(self, connection: sql.Connection, *, has_rows: bool) -> None:
        """Verifies that this worker still owns the table, and advances its position if `has_rows`.

        It must be the first statement of each transaction. Call `committed` after the commit.
        """
        self._write(connection, self.position, self.position + has_rows, self.marks)

    def set_marks(self, connection: sql.Connection, marks: Marks) -> None:
        """Replaces the marks stored in the position row. The transaction must have called `advance`."""
        position, _ = self._written
        self._write(connection, position, position, marks)

    def committed(self) -> None:
        self.position, self.marks = self._written

    def _write(self, connection: sql.Connection, before: int, position: int, marks: Marks) -> None:
        step = {"before": before, "position": position, "writer": self._text(marks)}
        if not connection.execute(self._update, step).rowcount:
            raise Unusable(_MOVED)
        self._written: tuple[int, Marks] = position, marks

    def _text(self, marks: Marks) -> str:
        return f"{self._writer} {msgspec.json.encode((self.notes, marks)).decode()}"


def _position_of(row: sql.Row[tuple[object, ...]]) -> Position:
    try:
        notes, marks = msgspec.json.decode(row.writer.partition(" ")[2], type=tuple[Notes, Marks])
    except msgspec.DecodeError:
        notes, marks = Notes(), ()
    return Position(row.job, row.term, row.position, notes, marks)


@functools.lru_cache
def _table_in(schema: str) -> sql.Table:
    """Returns the definition of the POSITIONS table in a schema.

    It is cached because SQLAlchemy recompiles its statements for each new table object.
    """
    return sql.Table(
        POSITIONS,
        sql.MetaData(),
        sql.Column("table_name", sql.Text, primary_key=True),
        *(sql.Column(name, sql.Text, nullable=False) for name in ("job", "term", "writer")),
        sql.Column("position", sql.BigInteger, nullable=False, default=0),
        schema=schema or None,
    )
