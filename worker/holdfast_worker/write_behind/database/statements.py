"""Runs the statements for rows, and finds the rows on which they have not had their effect.

Invariants:
- A statement touches a row only if the stored key has the same bytes.
- An existing row meets nothing that is meant for new ones: no default, sequence or trigger of INSERT.
- Where triggers, rules or policies may interfere, counts prove nothing, and the rows are read back.
"""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Literal, NamedTuple

import sqlalchemy as sql

from holdfast_worker.write_behind.database.dialect import Dialect, Refusal, Rejected, Stage, Traits
from holdfast_worker.write_behind.database.links import Parent
from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.marks import Mark
from holdfast_worker.write_behind.values.cells import Column

Verb = Literal["remove", "write", "update", "add", "find"]
"""What happens to a row. `write` is `update` or `add`, whichever applies. `find` only expects a row."""
Refused = dict[bytes, Refusal]

_SKIPPED: Final = Refusal("a trigger, rule or policy of the table has skipped the row")
_KEPT: Final = Refusal(
    "a trigger, rule or policy of the table keeps the row; if that is how it deletes, --accept soft-deletes"
)
_ALTERED: Final = Refusal(
    "a trigger of the table would store other values: write those, or give the job --accept changing-triggers"
)
_OVERTAKEN: Final = Refusal("another transaction has just added or deleted the row", may_be_order=True)
_MISSING: Final = Refusal("the key has no row, and the job only updates rows", may_be_order=True)
_RESTARTED: Final = Refusal(
    "the increments began without the number that the row has, as after an eviction: put the right sum"
)


class Row(NamedTuple):
    """A change as the table gets it.

    Attributes:
        cells: the key's first; a removal has no others.
        before: a row that exists must have these cells.
        mark: the one that it applies.
        renews: it is a removal that a write of the key follows.
    """

    key: bytes
    verb: Verb
    cells: Sequence[Any]
    stage: Stage = Stage.FINAL
    before: Sequence[Any] | None = None
    mark: Mark | None = None
    renews: bool = False


class Statements:
    """Those of one table, as long as it stays as it is. Methods run in the transaction of the connection."""

    def __init__(
        self,
        dialect: Dialect,
        mapping: Mapping,
        keys: Sequence[Column],
        others: Sequence[Column],
        traits: Traits,
    ) -> None:
        self._dialect, self._keys, self._others, self._traits = dialect, keys, others, traits
        self._may_alter = mapping.allows("changing-triggers")
        self._may_keep = traits.soft_deletes if mapping.accepts is None else mapping.allows("soft-deletes")
        self.fills_all = len(keys) + len(others) == traits.width
        self._table = f"{dialect.name} AS stored"
        self._stored = stored = [f"stored.{dialect.quoted(each.name)}" for each in (*keys, *others)]
        self._cells = cells = [dialect.cell(at, each) for at, each in enumerate((*keys, *others))]
        self._equal = " AND ".join(f"{stored[at]} = {cells[at]}" for at in range(len(keys)))
        self._own = f"{self._equal} AND {self._is_spelled(stored)}"
        same = {at: dialect.same(each, stored[at], cells[at]) for at, each in enumerate(others, len(keys))}
        self._same = " AND ".join([self._own, *same.values()])
        self._unused = " AND ".join(
            [self._own, *(f"({it} OR {stored[at]} IS NULL)" for at, it in same.items())]
        )
        self._texts = self._write_statements()

    def _is_spelled(self, values: Sequence[str]) -> str:
        spelled, given = self._dialect.spelled, self._dialect.given
        return " AND ".join(f"{spelled(key, values[at])} = {given(at)}" for at, key in enumerate(self._keys))

    def _exists(self, condition: str) -> str:
        return f"EXISTS (SELECT 1 FROM {self._table} WHERE {condition})"

    def _write_statements(self) -> dict[str, str]:
        dialect, count, cells = self._dialect, len(self._keys), self._cells
        names = [dialect.quoted(each.name) for each in (*self._keys, *self._others)]
        settings = ", ".join(f"{names[at]} = {cells[at]}" for at in range(count, len(names)))
        insert, update, delete = dialect.heads(self._table, ", ".join(names), ", ".join(cells), settings)
        insert += f" WHERE {self._is_spelled(cells)}"
        conflict = f"ON CONFLICT ({', '.join(names[:count])})"
        texts = {
            "add": f"{insert} AND NOT {self._exists(self._equal)} {conflict} DO NOTHING",
            "remove": f"{delete} WHERE {self._own}",
        }
        if settings:
            texts["update"] = f"{update} WHERE {self._own}"
        if settings and not self._traits.interferes and self.fills_all:
            texts["write"] = f"""
                {insert} {conflict} DO UPDATE SET {", ".join(f"{it} = excluded.{it}" for it in names[count:])}
                WHERE """ + " AND ".join(
                f"{dialect.spelled(key, self._stored[at])} = {dialect.spelled(key, f'excluded.{names[at]}')}"
                for at, key in enumerate(self._keys)
            )
        return texts

    def check(self, connection: sql.Connection) -> None:
        """Lets the database check them."""
        for verb, text in self._texts.items():
            self._dialect.explain(connection, text, len(self._keys if verb == "remove" else self._cells))

    # ---- queries ----

    def differing(self, connection: sql.Connection, rows: Sequence[Sequence[Any]]) -> list[int]:
        """The indexes of the rows that the table does not have with these cells."""
        return [at for (at,) in self._dialect.select(connection, rows, f"NOT {self._exists(self._same)}")]

    def present(self, connection: sql.Connection, rows: Sequence[Row]) -> list[Row]:
        return self._where(connection, rows, self._exists(self._own))

    def keys_after(
        self, connection: sql.Connection, last: Sequence[Any], limit: int
    ) -> list[tuple[Sequence[Any], Sequence[Any]]]:
        """The keys of the next rows, each as the driver's values, which `last` takes, and as cells."""
        stored = self._stored[: len(self._keys)]
        pairs = zip(self._keys, stored, strict=True)
        cells = [name if key.kind == "bytes" else self._dialect.spelled(key, name) for key, name in pairs]
        names, mark = ", ".join(stored), "?" if connection.dialect.paramstyle == "qmark" else "%s"
        conditions = [f"{name} IS NOT NULL" for name in stored]
        conditions += [f"({names}) > ({', '.join([mark] * len(last))})"] if last else []
        query = f"""
            SELECT {names}, {", ".join(cells)} FROM {self._table} WHERE {" AND ".join(conditions)}
            ORDER BY {names} LIMIT {mark}"""
        found = connection.exec_driver_sql(query, (*last, limit))
        return [(row[: len(stored)], row[len(stored) :]) for row in found]

    def locked(self, connection: sql.Connection, rows: Sequence[Row]) -> list[Row]:
        """Those that another transaction has locked. It locks the others."""
        if not rows or self._traits.has_policies:  # a row that may not be updated would look locked
            return []
        is_free = self._exists(f"{self._own} {self._dialect.LOCKING} SKIP LOCKED")
        return self._where(connection, rows, f"{self._exists(self._own)} AND NOT {is_free}")

    def orphans(
        self, connection: sql.Connection, rows: Sequence[Row], parent: Parent, *, or_locked: bool
    ) -> list[Row]:
        """Those that newly refer to a row that the parent lacks. A guess: a trigger may still add it."""
        dialect, names = self._dialect, [each.name for each in (*self._keys, *self._others)]
        if not {*parent.columns} <= {*names}:
            return []
        pairs = list(zip(map(names.index, parent.columns), map(dialect.quoted, parent.targets), strict=True))
        is_given = " AND ".join(f"{dialect.given(at)} IS NOT NULL" for at, _ in pairs)
        is_same = " AND ".join(f"{self._stored[at]} = {self._cells[at]}" for at, _ in pairs)
        is_meant = " AND ".join(f"parent.{name} = {self._cells[at]}" for at, name in pairs)
        condition = f"""{is_given} AND NOT {self._exists(f"{self._own} AND {is_same}")} AND NOT EXISTS (
            SELECT 1 FROM {dialect.qualified(parent.table)} AS parent
            WHERE {is_meant} {dialect.SHARING * or_locked})"""
        return [rows[at] for (at,) in dialect.select(connection, [row.cells for row in rows], condition)]

    def _where(self, connection: sql.Connection, rows: Sequence[Row], condition: str) -> list[Row]:
        keys = [row.cells[: len(self._keys)] for row in rows]
        return [rows[at] for (at,) in self._dialect.select(connection, keys, condition)]

    # ---- changes ----

    def apply(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row]) -> Refused:
        """Returns the rows on which it has not had its effect. Triggers may have had others."""
        counters = [row for row in rows if row.before is not None]
        if not counters:
            return self._verify(connection, verb, rows, self._run(connection, verb, rows))
        # Each statement is safe by itself, despite other transactions in between.
        is_unused = self._exists(f"{self._unused} {self._dialect.LOCKING}")
        found = self._dialect.select(connection, [row.before or () for row in counters], is_unused)
        unused = {counters[at].key for (at,) in found}
        new = [row for row in counters if row.key not in unused]
        refusals = {row.key: _RESTARTED for row in self.present(connection, new)}
        changed = self._run(
            connection, verb, [row for row in rows if row.before is None or row.key in unused]
        )
        if verb == "write":
            changed += self._run(connection, "add", [row for row in new if row.key not in refusals])
        return refusals | self._verify(connection, verb, [r for r in rows if r.key not in refusals], changed)

    def _run(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row]) -> int:
        if rows and verb in self._texts:
            return self._dialect.run(connection, self._texts[verb], [row.cells for row in rows])
        if not rows or verb != "write":
            return 0
        updated = self._run(connection, "update", rows)
        is_all = updated == len(rows) and not self._traits.interferes
        return updated if is_all else updated + self._run(connection, "add", rows)

    def _verify(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row], changed: int) -> Refused:
        if changed == len(rows) and not self._traits.interferes:
            return {}
        if verb == "remove":
            left = self._where(connection, rows, self._exists(self._equal))
            kept = {} if self._may_keep else {row.key: _KEPT for row in left}
            return kept | self._misspelled(connection, left)
        skipped = _SKIPPED if self._traits.interferes else _OVERTAKEN
        sets_values = verb in ("write", "update")
        wrong = (
            [rows[at] for at in self.differing(connection, [r.cells for r in rows])] if sets_values else rows
        )
        absent = self._where(connection, wrong, f"NOT {self._exists(self._own)}")
        refusals = {row.key: _MISSING if verb in ("update", "find") else skipped for row in absent}
        refusals |= self._misspelled(connection, absent)
        for row in wrong if sets_values else ():
            if row.key in refusals:
                continue
            if changed + len(absent) >= len(rows):
                if self._traits.interferes and not self._may_alter:
                    refusals[row.key] = _ALTERED
            elif len(rows) > 1 and self._traits.interferes and self._may_alter:
                raise Rejected(skipped)  # only fewer rows show which are skipped, and which changed
            else:
                refusals[row.key] = skipped
        return refusals

    def _misspelled(self, connection: sql.Connection, rows: Sequence[Row]) -> Refused:
        """The keys that a column, or the row that equals them, spells differently."""
        dialect, refusals = self._dialect, {}
        keys = [row.cells[: len(self._keys)] for row in rows]
        for at, key in enumerate(self._keys):
            twin = f"(SELECT {dialect.spelled(key, self._stored[at])} FROM {self._table} WHERE {self._equal})"
            for text, flaw in (
                (dialect.spelled(key, self._cells[at]), "would store the key as {!r}"),
                (twin, "takes the key for {!r}, which has a row of its own"),
            ):
                for index, other in dialect.select(connection, keys, f"{text} <> {dialect.given(at)}", text):
                    refusals[rows[index].key] = Refusal(f"{key.label} {flaw.format(other)}")
        return refusals
