"""Keeps a job's SQL from changing other rows in any job's table through foreign keys or triggers.

It predicts nothing, but counts what a statement has done within its transaction. Therefore no row can come
between the check and the statement, and the worker needs no privileges on the other tables.
"""

from __future__ import annotations

from collections import Counter, abc
from collections.abc import Iterable, Sequence
from typing import Final

import sqlalchemy as sql

from holdfast_worker.connections import Unusable
from holdfast_worker.write_behind.database.dialect import Dialect, Refusal, Rejected, Stage, Traits
from holdfast_worker.write_behind.database.links import Event, Name, ancestors, escapable, is_in_cycle, reach
from holdfast_worker.write_behind.database.statements import Refused, Row, Statements, Verb
from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.position import POSITIONS, Position, positions_in
from holdfast_worker.write_behind.values.cells import Column

FEW_ROWS: Final = 8
"""Up to this many rows may take a transaction each, which gives them the database's own errors."""
_UNCOUNTED: Final = (
    "PostgreSQL has track_counts = off, so the job cannot see changes to other rows: turn it on"
)


class Neighbours:
    """Tracks the tables that foreign keys link to a job's table.

    Methods run in the connection's transaction.

    Attributes:
        ended: The terms of the positions whose jobs no longer exist.
        unclaimed: Placeholder positions for the jobs that have never run.
        linked: The tables that this job may need or change through foreign keys.
        dependants: The tables whose changes may have to wait for this job's, even through a chain of
            cascades.
        is_in_cycle: Whether this job's removals may have to wait for its own changes, directly or through
            other tables.
        escapes: The tables whose cascades a row may escape through this job's writes. Empty if the job
            accepts that.
        doubts_parents: Whether a transaction has failed, perhaps because of the parents of many rows.
    """

    def __init__(self, dialect: Dialect, mapping: Mapping) -> None:
        self._dialect, self._mapping = dialect, mapping
        self.ended: set[str] = set()
        self.unclaimed: dict[Name, Position] = {}
        self.doubts_parents = False
        self._claimed: dict[Name, Position | None] = {}  # as of the last call of `jobs`

    def read(
        self, connection: sql.Connection, statements: Statements, keys: Sequence[Column],
        others: Sequence[Column], traits: Traits,
    ) -> None:  # fmt: skip
        """Reads the foreign keys, at the start and after each schema change, or raises Unusable.

        `others` are the columns that a write sets.
        """
        links = self._dialect.links(connection)
        self._statements, self._keys, self._traits = statements, keys, traits
        self.own = own = self._dialect.schema, self._dialect.table
        self._of_removal = reach(links, own, None)
        self._of_write = reach(links, own, [each.name for each in others])
        self._parents = frozenset(link.parent for link in links if link.child == own)
        self._visible_parents = [link for link in links if link.child == own and link.is_visible]
        self.linked = self._parents | self._of_removal.tables | self._of_write.tables
        self.dependants = self.linked | ancestors(links, own)
        self.is_in_cycle = is_in_cycle(links, own)
        mapping = self._mapping
        accepts = "late-removals" in (mapping.accepts or ())
        fills_all = statements.fills_all and not mapping.only_updates
        escapes = () if accepts else escapable(links, own, [it.name for it in others], fills_all=fills_all)
        self.escapes, self.allows_escapes = frozenset(escapes), accepts or mapping.only_updates
        must_count = traits.interferes or self._of_removal.events or self._of_write.events
        if must_count and not traits.can_count and self._mapping.accepts is not None:
            raise Unusable(_UNCOUNTED)

    def jobs(self, connection: sql.Connection) -> dict[Name, Position | None]:
        """Returns the position of each table that has a job.

        The position is None if the table may have a job whose position the worker may not read.
        """
        claimed: dict[Name, Position | None] = {}
        for schema, is_readable in self._dialect.schemas_with(connection, POSITIONS):
            if is_readable:
                positions = positions_in(connection, schema).items()
                claimed |= {(schema, table): each for table, each in positions if each.term not in self.ended}
            else:
                claimed |= {name: None for name in self._of_removal.tables if name[0] == schema}
        self._claimed = claimed
        return {
            **{name: each for name, each in self.unclaimed.items() if each.term not in self.ended},
            **claimed,
        }

    def without_position(self, tables: Iterable[Name]) -> set[Name]:
        claimed = {name for name, each in self._claimed.items() if not each or each.term not in self.ended}
        return {*tables} - claimed - {self.own}

    def reached(self, *, removes: bool) -> frozenset[Name]:
        """Returns the tables that this job's writes may affect through foreign keys.

        If `removes` is true, it includes the tables that may refer to removed rows.
        """
        return self._of_write.tables.union(self._of_removal.tables if removes else ())

    def endangered(self, jobs: Iterable[Name]) -> list[str]:
        """Returns the tables of jobs that this job may change through foreign keys."""
        reached = {name for name, _ in self._of_removal.events | self._of_write.events}
        return sorted(table for _, table in reached & {self.own, *jobs})

    def escaping(self, others: abc.Mapping[Name, Position]) -> dict[Name, tuple[Name, Name]]:
        """Finds the cascading deletes that rows could miss between this table and any job's table.

        This job itself is included.

        Each job's table maps to the parent and the child of that cascade.
        """
        own, cascades = self.own, dict[Name, tuple[Name, Name]]()
        if own in self.escapes and not self.allows_escapes:
            cascades[own] = own, own
        for name, each in others.items():
            if each.term in self.ended:
                continue
            if name in self.escapes and not each.notes.allows_escapes:
                cascades[name] = name, own
            elif own in each.notes.escapes and not self.allows_escapes:
                cascades[name] = own, name
        return cascades

    def needs(self, verb: Verb) -> frozenset[Name]:
        """Returns the tables whose pending changes may resolve a row's foreign key violation."""
        return self._of_removal.tables if verb == "remove" else self._parents | self._of_write.tables

    def early(self, connection: sql.Connection, rows: Sequence[Row]) -> Refused:
        """Returns refusals for the removals that must wait for a job's earlier changes.

        Those changes may refer to the removed rows.
        """
        tables = self._of_removal.tables
        fresh = [row for row in rows if row.verb == "remove" and row.stage is Stage.FRESH] if tables else []
        positions = self.jobs(connection) if fresh else {}
        if not (jobs := [each.job for name, each in positions.items() if each and name in tables]):
            return {}
        refusal = Refusal(f"the removal waits for earlier changes of {', '.join(sorted(jobs))}", True, tables)
        return {row.key: refusal for row in self._statements.present(connection, fresh)}

    def referring_jobs(self) -> frozenset[Name]:
        """Returns the jobs' tables whose rows may refer to a row that is deleted from this table.

        The result is as of the last call of `jobs`.
        """
        return self._of_removal.tables & {*self._claimed, *self.unclaimed}

    def holding(self) -> Refusal | None:
        """Returns the refusal that keeps a deleted row absent until earlier child writes are decided.

        Returns None if the deletion cannot cascade into a job's table.
        """
        tables = sorted({name[1] for name, _ in self._of_removal.events if name in self.referring_jobs()})
        if not tables or self._mapping.accepts is None:
            return None
        reason = f"the removal waits for earlier writes to table {', '.join(tables)}"
        return Refusal(reason, True, self._of_removal.tables, is_held=True)

    def orphans(self, connection: sql.Connection, rows: Sequence[Row]) -> Refused:
        """Returns refusals for the rows whose parent rows are missing or locked.

        This saves trying each row in a transaction of its own.

        None of these refusals is final.
        """
        refusals: Refused = {}
        if not self.doubts_parents:
            return refusals
        rows = [row for row in rows if row.verb not in ("remove", "find") and row.stage < Stage.FINAL]
        for link in self._visible_parents if len(rows) > FEW_ROWS else ():
            waiting, what = rows, f"the row of table {link.parent[1]} that a foreign key needs"
            for refusal in (
                Refusal(f"another transaction keeps locked {what}", is_lock=True),
                Refusal(f"{what} is missing", True, self.needs("write")),
            ):
                waiting = self._statements.orphans(connection, waiting, link, or_locked=refusal.is_lock)
                refusals |= {row.key: refusal for row in waiting}
            self.doubts_parents = bool(refusals)
        return refusals

    def apply(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row]) -> Refused:
        """Runs the statements for `rows`, and raises Rejected if they change other rows in a job's table."""
        cascades, others = self._watched(connection, verb)
        # Rows that are written after a renewal refer to the new row, but may be stored before it.
        may_cascade = self._mapping.allows("cascades") and not any(row.renews for row in rows)
        if may_cascade and all(row.stage >= Stage.SETTLED for row in rows):
            cascades = set()
        if (
            cascades
            and not self._traits.can_count
            and (present := self._statements.present(connection, rows))
        ):
            refusal = Refusal(_UNCOUNTED, True, self.needs(verb), may_cascade)
            raise Rejected(None, {row.key: refusal for row in present})
        if not (cascades or others):
            return self._statements.apply(connection, verb, rows)
        meant = self._expected_events(connection, verb, rows)
        with self._dialect.counting(connection, [*cascades, *others], self._keys) as counts:
            refusals = self._statements.apply(connection, verb, rows)
        harmed = sorted(counts - meant)
        may_be_own = harmed == [(self.own, "UPDATE")] and verb != "remove" and self._traits.interferes
        if may_be_own and self._statements.has_written_only(connection, rows):
            return refusals
        if not harmed or (refusals and self._traits.interferes):
            return refusals  # with refusals the table rolls back
        name, event = first = min(harmed, key=cascades.__contains__)
        reason = f"would also {event.lower()} rows of table {name[1]}, which a job writes"
        if first in others:  # in this table, another transaction may just have added one of the given rows
            advice = "change the trigger, or give the job --accept spreading-triggers"
            raise Rejected(Refusal(f"a trigger {reason}: {advice}", may_be_order=name == self.own))
        if rows[0].renews:
            reason += ": move those; add children only after `wait`"
        elif not may_cascade:
            reason += ": change those first, or give the job --accept cascades"
        needs = self.needs(verb) | {name for name, _ in harmed}
        raise Rejected(Refusal(f"it {reason}", True, needs, may_cascade))

    def _expected_events(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row]) -> Counter[Event]:
        """Returns how many inserts, updates and deletes a statement for `rows` may cause in its table."""
        own, present = self.own, len(self._statements.present(connection, rows))
        if verb != "remove":
            updated = 0 if verb == "add" else present
            return Counter({(own, "UPDATE"): updated, (own, "INSERT"): len(rows) - present})
        is_soft = self._mapping.allows("soft-deletes") and (own, "UPDATE") not in self._of_removal.events
        updated = present if is_soft else 0
        return Counter({(own, "DELETE"): present, (own, "UPDATE"): updated})

    def _watched(self, connection: sql.Connection, verb: Verb) -> tuple[set[Event], set[Event]]:
        """Returns the kinds of row changes to count in jobs' tables while a statement runs.

        These are the cascades, and the other changes that triggers must not make.
        """
        events = set(
            () if verb == "add" else (self._of_removal if verb == "remove" else self._of_write).events
        )
        may_spread = self._mapping.allows("spreading-triggers")
        if verb == "find" or not (
            events or (self._traits.interferes and (verb == "remove" or not may_spread))
        ):
            return set(), set()
        jobs = self.jobs(connection)
        if verb == "remove" and self._traits.can_count:  # a trigger may delete anywhere
            events.update((name, "DELETE") for name in jobs)
        others: set[Event] = set()
        for name in () if may_spread else jobs:
            others.update([(name, "DELETE"), (name, "UPDATE"), (name, "INSERT")])
        return {event for event in events if event[0] in jobs}, others - events
