"""Generates programs. Each write has its statement in SQL, and says whether it must be refused.

A program first writes at full speed, and repairs each wrong write. After the queues have drained, it makes
wrong writes that stay. So it is known exactly what each of these must leave in the tables. Then the
application changes those tables directly, so that the writes would pass: they must not come back.
"""

from __future__ import annotations

import random
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import datetime, time, timedelta
from decimal import Decimal
from typing import NamedTuple

from tests.differential import schemas
from tests.differential.columns import POSTGRESQL
from tests.differential.schemas import ROWS, Table

WRITES = ("put", "resave", "increment", "remove")
NODE_KILLED_EVERY = 100
"""Seeds. All that run at that time lose their node."""


class Row(NamedTuple):
    table: Table
    number: int

    def __repr__(self):
        return f"{self.table}[{self.number}]"


@dataclass
class Step:
    """What `Player` does by the method of this name.

    Attributes:
        flaw: why the write must be refused: a name in `judge.CAUSES`.
        tangled: the rows whose changes may have no order in which SQL takes them, as a queue keeps only the
            last change of a key. Two rows that swap a unique value through a third value are an example.
    """

    action: str
    row: Row | None = None
    values: dict = field(default_factory=dict)
    sql: str = ""
    flaw: str = ""
    tangled: frozenset[Row] = frozenset()

    def __str__(self):
        return (
            f"{self.action} {self.row or ''} {self.flaw and f'({self.flaw}) '}{self.sql or self.values or ''}"
        )


class Program:
    """That of one seed.

    Attributes:
        setup: the statements that make the tables and their first rows.
        owners: for a row of a table without a job, the row of a job whose removal reaches it.
    """

    def __init__(self, dialect, seed):
        self.seed = seed
        self._rng = rng = random.Random(f"{dialect} {seed}")
        self.tables = schemas.generate(dialect, rng)
        self.jobs = [each for each in self.tables if each.has_job]
        self.shards = rng.choice((1, 1, 1, 1, 2))
        self.setup = [statement for each in self.tables for statement in schemas.definition(each)]
        self.steps: list[Step] = []
        self._rows: dict[Row, dict] = {}
        self._parents: dict[Row, Row | None] = {}
        self._ever_children, self._ever_holders = defaultdict(set), defaultdict(set)
        self._removed, self._flawed, self._tangled, self._first, self._leaving = (set() for _ in range(5))
        self._add_first_rows()
        self.owners = {row: self._owner(row) for row in self._rows if not row.table.has_job}
        for turn in range(rng.randint(9, 18)):
            self._take_turn()
            if turn == 8 and seed % NODE_KILLED_EVERY == NODE_KILLED_EVERY - 1:
                self._add("kill_node")
        self._add("drain")
        for table in self.tables if self._tangled else ():
            table.accepts.discard("cascades")  # a part of that risk is to lose a child whose move was refused
        if rng.random() < 0.5:
            self._end_wrongly()
        for table in (each for each in self.jobs if "sequence" in each.traits):
            self._add("insert_with_new_ids", Row(table, 0))

    def _end_wrongly(self):
        for earlier in (self._removed, self._flawed, self._tangled, self._ever_holders):
            earlier.clear()
        first = len(self.steps)
        if self._rng.random() > 0.3 or not self._remove_a_parent():
            self._leave_flaws()
        self._add("drain")
        if refused := [step for step in self.steps[first:] if step.flaw]:
            self._write_directly(refused)

    def _write_directly(self, refused):
        """Most causes of the refusals go. The jobs start again, and have time for another try."""
        for step in refused:
            table = step.row.table
            note = "NULL" if step.flaw == "missing field" else "'direct'"
            if step.flaw != "has children":
                self._add(
                    "direct", step.row, sql=f"UPDATE {table} SET stock = 40, code = NULL, note = {note}"
                )
            for child in (it for it in self.jobs if it.parent is table and step.flaw == "has children"):
                orphaned = ", ".join(f"{name} = NULL" for name in child.references)
                sql = f"DELETE FROM {child}" if child.form == "join" else f"UPDATE {child} SET {orphaned}"
                self._add("direct", Row(child, 0), sql=sql)
            self._add("restart_job", step.row)
        self._add("pause", values={"seconds": 0.5})
        self._add("drain")

    def __str__(self):
        jobs = [
            f"-- {it}: {it.form}, {sorted(it.traits)}, accepts {sorted(it.accepts)}" for it in self.tables
        ]
        return "\n".join([*jobs, *self.setup, *(f"{at:3} {step}" for at, step in enumerate(self.steps))])

    def _add(self, action, row=None, values=None, sql="", flaw=""):
        if action in WRITES:
            self._find_tangles()
        self.steps.append(Step(action, row, values or {}, sql, flaw, frozenset(self._tangled)))

    def _add_first_rows(self):
        for row in (Row(table, number) for table in self.tables for number in range(ROWS)):
            is_wanted = "update only" in row.table.traits or self._rng.random() < 0.6
            if is_wanted and (parents := self._possible_parents(row)):
                self._first.add(row)
                values = self._choose_values(row, self._rng.choice(parents))
                self.setup.append(row.table.insert(row.number, values | {"stock": 10}))
        for table in (it for it in self.tables if "sequence" in it.traits and it.dialect == POSTGRESQL):
            highest = f"(SELECT max(k0) FROM {table} WHERE k0 BETWEEN 1 AND 1000)"
            self.setup.append(f"SELECT setval(pg_get_serial_sequence('{table}', 'k0'), {highest})")

    # ---- ordinary steps ----

    def _take_turn(self):
        rng = self._rng
        row = Row(rng.choice(self.jobs), rng.randrange(ROWS))
        moves = {
            self._write: 20, self._remove: 5, self._renew: 3, self._repair: 2, self._forget: 4,
            self._disturb: 1.5, self._write_and_wait: 0.7, self._outrun_parent: 1.5, self._remove_owner: 3,
        }  # fmt: skip
        rng.choices(list(moves), list(moves.values()))[0](row)
        if rng.random() < 0.1:
            self._add("pause", values={"seconds": rng.choice((0.002, 0.01, 0.05))})

    def _write(self, row):
        table, rng = row.table, self._rng
        if table.form == "counter" and rng.random() < 0.7:
            delta = rng.randint(1, 9)
            sql = f"{table.insert(row.number, {'value': delta})} ON CONFLICT ({', '.join(table.key)})"
            self._rows[row] = {"value": self._rows.get(row, {"value": 0})["value"] + delta}
            sql += f" DO UPDATE SET value = {table}.value + {delta}"
            self._add("increment", row, {"delta": delta} | self._rows[row], sql)
        elif table.form == "cached" and row in self._rows and row not in self._tangled and rng.random() < 0.3:
            values = {"note": f"saved {len(self.steps)}"}
            self._add("resave", row, values, table.update(row.number, values))
        else:
            self._put(row)

    def _put(self, row, parents=None):
        """Returns whether the row can exist."""
        if parents := parents or self._possible_parents(row):
            statement = row.table.update if row in self._rows else row.table.insert
            values = self._choose_values(row, self._rng.choice(parents))
            self._add("put", row, values, statement(row.number, values))
        return bool(parents)

    def _remove(self, row):
        """First moves or removes the rows of jobs that refer to it."""
        if "update only" not in row.table.traits:
            self._vacate(row)
            self._removed.add(row)
            self._first.discard(row)
            self._add("remove", row, sql=f"DELETE FROM {row.table} WHERE {row.table.where(row.number)}")

    def _remove_owner(self, row):
        if owner := self._owner(row):
            if self._rng.random() < 0.3:
                self._add("stop_job", row)
            self._remove(owner)

    def _vacate(self, row):
        self._leaving.add(row)
        while child := next((each for each, parent in self._parents.items() if parent == row), None):
            if not child.table.has_job and child.table.on_delete == "CASCADE":
                self._vacate(child)
            elif not child.table.has_job:
                self._parents[child] = None
            elif self._rng.random() < 0.3 or not self._put(child):
                self._remove(child)
        self._leaving.remove(row)
        self._rows.pop(row, None)
        self._parents.pop(row, None)

    def _renew(self, row):
        self._remove(row)
        self._rng.choice((self._write, self._write, self._repair))(row)

    def _repair(self, row):
        """A wrong write, and then the right one."""
        statement = row.table.update if row in self._rows else row.table.insert
        if self._put(row) and (flaws := self._flaws(row)):
            right = self.steps.pop()
            self._flawed.add(row)
            self._put_flaw(row, flaws, statement)
            if row not in self._tangled and self._rng.random() < 0.25:
                self._add("wait", row)
            self.steps.append(right)

    def _forget(self, row):
        self._add(self._rng.choice(("invalidate", "expire", "evict")), row)

    def _disturb(self, row):
        self._add(self._rng.choice(("stop_job", "restart_job", "lose_confirmation")), row)

    def _write_and_wait(self, row):
        if self._put(row) and row not in self._tangled:
            self._add("wait", row)

    def _outrun_parent(self, row):
        table = row.table.parent
        if table and table.has_job and table is not row.table:
            parent = Row(table, row.number // 2)
            if parent not in self._rows:
                self._add("stop_job", parent)
                self._put(parent)
                self._put(row, [parent])
                self._add("wait_briefly", row)

    def _possible_parents(self, row):
        table = row.table
        found = [each for each in self._rows if each.table is table.parent and each not in self._leaving]
        if table.form == "join":
            return [each for each in found if each.number == row.number // 2]
        return [None, *2 * [each for each in found if each.table is not table or each.number < row.number]]

    def _choose_values(self, row, parent):
        """Valid ones, which the row has from now on."""
        table, rng, values = row.table, self._rng, {}
        for name, kind in table.filled.items():
            if table.form == "fields" and name in table.defaults and (row.number + int(name[1:])) % 3 == 0:
                continue  # this row always leaves it to the default
            can_round = table.form == "fields" or kind.python in (Decimal, datetime, time, timedelta)
            fitting = kind.fitting + kind.rounded * can_round
            values[name] = None if name != "value" and rng.random() < 0.15 else rng.choice(fitting)
        if table.form == "counter":
            values["value"] = rng.choice((0, 500, 1000))
        if table.parent and table.form != "join":
            key = parent.table.keys[parent.number] if parent else [None] * len(table.references)
            values |= zip(table.references, key, strict=True)
        if "note" in values:
            is_old = row in self._first
            code = rng.choice([each for each in range(4 * ROWS) if each not in self._other_codes(row)])
            note = f"{'Note' if 'changing trigger' in table.traits else 'note'} {len(self.steps)}"
            values |= {"note": note, "code": code, "sold": rng.randint(-5, 10 * is_old)}
            if "unique" in table.traits:
                self._ever_holders[table, code].add(row)
        self._rows[row], self._parents[row] = values, parent
        if table.has_job:
            self._ever_children[self._owner(row)].add(row)
        return values

    def _other_codes(self, row):
        return [it["code"] for each, it in self._rows.items() if each.table is row.table and each != row]

    # ---- changes that need each other ----

    def _owner(self, row):
        parent = self._parents.get(row)
        return parent if parent is None or parent.table.has_job else self._owner(parent)

    def _needs(self, row):
        """The rows whose last changes may have to be stored before that of this one."""
        found = set(self._ever_holders[row.table, self._rows.get(row, {}).get("code")])
        if row in self._removed:
            found |= self._ever_children[row]
        if (parent := self._owner(row)) and parent not in self._first:
            found.add(parent)
        return found - {row}

    def _find_tangles(self):
        """Those that lead to a cycle, or to a row that may have been refused."""
        left = {row: needs for row in {*self._rows, *self._removed} if (needs := self._needs(row))}
        stuck = self._flawed | self._tangled
        while free := [row for row, needs in left.items() if not needs & stuck and needs.isdisjoint(left)]:
            for row in free:
                del left[row]
        self._tangled.update(left)

    # ---- wrong writes ----

    def _flaws(self, row):
        """Causes, each with the values that give it, whatever the table holds."""
        table = row.table
        by_trait = {
            "check": {"sold": 11}, "rejecting trigger": {"note": "rejected"}, "policy": {"note": "foreign"},
            "skipping trigger": {"note": "skipped"},
        }  # fmt: skip
        found = [each for each in by_trait.items() if each[0] in table.traits]
        if "note" in table.filled:
            found.append(("not null", {"sold": None}))
        if table.form == "fields":
            found.append(("misspelling", {}))
            for name, kind in table.filled.items():
                if kind.misfits:
                    found.append(("misfit", {name: self._rng.choice(kind.misfits)}))
        return found

    def _put_flaw(self, row, flaws, statement):
        flaw, changes = self._rng.choice(flaws)
        values = self._rows[row] | changes
        is_for_sql = flaw not in ("misfit", "misspelling", "missing field")
        self._add("put", row, values, statement(row.number, values) if is_for_sql else "", flaw)

    def _leave_flaws(self):
        rows = [row for row in self._rows if "note" in row.table.filled]
        for row in self._rng.sample(rows, min(2, len(rows))):
            table, flaws = row.table, self._flaws(row)
            if table.form == "fields":
                flaws.append(("missing field", {}))
            if "unique" in table.traits:
                flaws += [("unique", {"code": code}) for code in self._other_codes(row)[:1]]
            if table.parent:
                absent = [
                    key for at, key in enumerate(table.parent.keys) if (table.parent, at) not in self._rows
                ]
                flaws += [("orphan", dict(zip(table.references, key, strict=True))) for key in absent[:1]]
            self._put_flaw(row, flaws, table.update)

    def _remove_a_parent(self):
        """Just after it has got a child in the table of a job. Returns whether there is such a pair."""
        pairs = [
            (row, parent)
            for row in self._rows
            for parent in self._possible_parents(row)
            if parent
            and row.table.has_job
            and parent.table.has_job
            and "update only" not in parent.table.traits
        ]
        if not pairs:
            return False
        child, parent = self._rng.choice(pairs)
        is_accepted = "cascades" in parent.table.accepts
        if is_accepted and any(each.on_delete.startswith(("RESTRICT", "NO")) for each in self.tables):
            return False
        self._put(child, [parent])
        if is_accepted:
            self._add(
                "remove", parent, sql=f"DELETE FROM {parent.table} WHERE {parent.table.where(parent.number)}"
            )
        else:
            self._add("remove", parent, flaw="has children")
        return True
