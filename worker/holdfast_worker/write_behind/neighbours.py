"""Keeps a job's statements from changing rows of any job through foreign keys and triggers.

It predicts nothing: it counts what a statement has done, in its transaction. So no row can come between the
check and the statement, and the worker needs no right on the other tables.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import sqlalchemy as sql

from holdfast_worker.write_behind.cells import Column
from holdfast_worker.write_behind.dialect import Dialect, Refusal, Rejected, Stage, Traits
from holdfast_worker.write_behind.links import Event, Name, reach
from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.position import POSITIONS, Position, positions_in
from holdfast_worker.write_behind.statements import Refused, Row, Statements, Verb


class Neighbours:
    """The tables around that of a job. Methods with a connection run in its transaction.

    Attributes:
        ended: the terms of positions whose jobs no longer exist.
        is_linked: the table has a foreign key, or is the target of one.
    """

    def __init__(self, dialect: Dialect, mapping: Mapping) -> None:
        self._dialect, self._may_cascade = dialect, mapping.allows("cascades")
        self.ended: set[str] = set()

    def read(
        self, connection: sql.Connection, statements: Statements, others: Sequence[Column], traits: Traits
    ) -> None:
        """Again whenever the schema has changed. others: the columns that a write sets."""
        links = self._dialect.links(connection)
        self._statements, self._interferes = statements, traits.interferes
        self.own = own = self._dialect.schema, self._dialect.table
        self._of_removal = reach(links, own, None)
        self._of_write = reach(links, own, [each.name for each in others])
        self._parents = frozenset(link.parent for link in links if link.child == own)
        self.is_linked = bool(self._parents or self._of_removal.tables)

    def jobs(self, connection: sql.Connection) -> dict[Name, Position | None]:
        """The tables that have a job. None: it may have one, but the worker may not read its position."""
        found: dict[Name, Position | None] = {}
        for schema, is_readable in self._dialect.schemas_with(connection, POSITIONS):
            if is_readable:
                positions = positions_in(connection, schema).items()
                found |= {(schema, table): each for table, each in positions if each.term not in self.ended}
            else:
                found |= {name: None for name in self._of_removal.tables if name[0] == schema}
        return found

    def endangered(self, jobs: Iterable[Name]) -> list[str]:
        """The tables of jobs that foreign keys may change."""
        reached = {name for name, _ in self._of_removal.events | self._of_write.events}
        return sorted(table for _, table in reached & {self.own, *jobs})

    def needs(self, verb: Verb) -> frozenset[Name]:
        """The tables whose changes may let a row pass that has failed a foreign key."""
        return self._of_removal.tables if verb == "remove" else self._parents | self._of_write.tables

    def early(self, connection: sql.Connection, rows: Sequence[Row]) -> Refused:
        """The removals that must wait, because an earlier change of a job may refer to their rows."""
        tables = self._of_removal.tables
        fresh = [row for row in rows if row.verb == "remove" and row.stage is Stage.FRESH] if tables else []
        found = self.jobs(connection) if fresh else {}
        if not (jobs := [each.job for name, each in found.items() if each and name in tables]):
            return {}
        refusal = Refusal(f"the removal waits for earlier changes of {', '.join(sorted(jobs))}", True, tables)
        return {row.key: refusal for row in self._statements.present(connection, fresh)}

    def apply(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row]) -> Refused:
        """As `Statements.apply`. Raises Rejected if it has changed a row that it was not given."""
        # Rows that are written after a renewal refer to the new row, but may be stored before it.
        may_cascade = self._may_cascade and not any(row.renews for row in rows)
        is_due = may_cascade and all(row.stage >= Stage.SETTLED for row in rows)
        if is_due or not (events := self._watched(connection, verb)):
            return self._statements.apply(connection, verb, rows)
        meant: Event = (self.own, "DELETE" if verb == "remove" else "UPDATE")
        present = len(self._statements.present(connection, rows)) if meant in events else 0
        with self._dialect.counting(connection, events) as counts:
            refusals = self._statements.apply(connection, verb, rows)
        counts[meant] -= present
        if harmed := sorted(+counts):
            name, event = harmed[0]
            advice = "change those first" + ("" if rows[0].renews else ", or give the job --accept cascades")
            reason = f"it would also {event.lower()} rows of table {name[1]}, which a job writes"
            needs = self.needs(verb) | {name for name, _ in harmed}
            raise Rejected(
                Refusal(reason if may_cascade else f"{reason}: {advice}", True, needs, may_cascade)
            )
        return refusals

    def _watched(self, connection: sql.Connection, verb: Verb) -> list[Event]:
        events = set((self._of_removal if verb == "remove" else self._of_write).events)
        if verb in ("add", "find") or not (events or (verb == "remove" and self._interferes)):
            return []
        jobs = self.jobs(connection)
        if verb == "remove":  # a trigger may delete anywhere
            events.update((name, "DELETE") for name in jobs)
        return [event for event in events if event[0] in jobs]
