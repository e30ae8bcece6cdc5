"""Runs the SQL statements that write and delete rows, and detects rows where they had no effect.

Invariants:
- A statement touches a row only if the stored key has the same bytes.
- Writing an existing row never applies a default, draws from a sequence or fires an INSERT trigger.
- A statement names no column whose field the value lacks.
- Where triggers, rules or policies may interfere, counts prove nothing, and the rows are read back.
"""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final, Literal, NamedTuple

import sqlalchemy as sql

from holdfast_worker.write_behind.database.dialect import Dialect, Refusal, Rejected, Stage, Traits
from holdfast_worker.write_behind.database.links import Link
from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.marks import Mark
from holdfast_worker.write_behind.values.cells import Column
from holdfast_worker.write_behind.values.devices import DeviceWrites
from holdfast_worker.write_behind.values.rows import Inexact

Verb = Literal["remove", "write", "update", "add", "find"]
"""What happens to a row. `write` is `update` or `add`, whichever applies. `find` only expects a row."""
Refused = dict[bytes, Refusal]

_SKIPPED: Final = Refusal("a trigger, rule or policy of the table has skipped the row")
_KEPT: Final = Refusal(
    "a trigger, rule or policy of the table keeps the row; if that is how it deletes, --accept soft-deletes"
)
_OVERTAKEN: Final = Refusal("another transaction has just added or deleted the row", may_be_order=True)
_MISSING: Final = Refusal("the key has no row, and the job only updates rows", may_be_order=True)
_RESTARTED: Final = Refusal(
    "the increments started from a number that the row does not have: put the right sum"
)
_EXISTS: Final = Refusal(
    "the write required the key to be absent, but it has a row: to overwrite that, put it without a condition"
)


class Row(NamedTuple):
    """A change, converted for the table.

    Attributes:
        cells: The cells, beginning with the key's. A removal has only the key's cells.
        before: The cells that an existing row must have.
        mark: The queue mark that this row applies.
        renews: Whether this is a removal that is followed by a write of the key.
        is_insert: Whether the write required the key to be absent.
        device: The device writes from which merging.py computes the other cells.
        is_new: Whether the cells are correct only while the row does not exist.
    """

    key: bytes
    verb: Verb
    cells: Sequence[Any]
    stage: Stage = Stage.FINAL
    before: Sequence[Any] | None = None
    mark: Mark | None = None
    renews: bool = False
    is_insert: bool = False
    device: DeviceWrites | None = None
    is_new: bool = False


class Statements:
    """Builds and runs the SQL statements for one version of a table's schema.

    Methods run in the connection's transaction.
    """

    def __init__(
        self,
        dialect: Dialect,
        mapping: Mapping,
        keys: Sequence[Column],
        others: Sequence[Column],
        traits: Traits,
    ) -> None:
        self._dialect, self._mapping, self._keys, self._others = dialect, mapping, keys, others
        self.columns, self.traits = [*keys, *others], traits
        self._may_keep = traits.soft_deletes if mapping.accepts is None else mapping.allows("soft-deletes")
        self.fills_all = len(keys) + len(others) == traits.width
        self._table = f"{dialect.name} AS stored"
        self._stored = stored = [f"stored.{dialect.quoted(each.name)}" for each in (*keys, *others)]
        self._cells = cells = [dialect.cell(at, each) for at, each in enumerate((*keys, *others))]
        self._equal = " AND ".join(f"{stored[at]} = {cells[at]}" for at in range(len(keys)))
        self._own = f"{self._equal} AND {self._is_spelled(stored)}"
        self._same = same = {
            at: dialect.same(each, stored[at], cells[at]) for at, each in enumerate(others, len(keys))
        }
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
        conflict = f"ON CONFLICT ({', '.join(names[:count])}) DO NOTHING"
        texts = {
            "add": f"{insert} AND NOT {self._exists(self._equal)} {conflict}",
            "remove": f"{delete} WHERE {self._own}",
        }
        if settings:
            texts["update"] = f"{update} WHERE {self._own}"
        return texts

    def check(self, connection: sql.Connection) -> None:
        """Lets the database check the statements, without changing a row."""
        for verb, text in self._texts.items():
            self._dialect.explain(connection, text, len(self._keys if verb == "remove" else self._cells))

    # ---- queries ----

    def differing(self, connection: sql.Connection, rows: Sequence[Sequence[Any]]) -> list[int]:
        """Returns the indexes of the rows that are missing from the table or have other cells there."""
        is_same = self._exists(" AND ".join([self._own, *self._same.values()]))
        return [at for (at,) in self._dialect.select(connection, rows, f"NOT {is_same}")]

    def other_values(
        self, connection: sql.Connection, rows: Sequence[Sequence[Any]], at: int
    ) -> Sequence[Any]:
        """Returns the index and stored value of each row whose column `at` has another non-null value."""
        if not rows:
            return []
        stored = self._stored[at]
        value = f"CAST({stored} AS text)" if self.columns[at].cast else stored
        other = f"(SELECT {value} FROM {self._table} WHERE {self._own} AND NOT ({self._same[at]}))"
        return self._dialect.select(connection, rows, f"{other} IS NOT NULL", other)

    def texts(
        self, connection: sql.Connection, rows: Sequence[Row], *, locks: bool
    ) -> dict[bytes, list[Any]]:
        """Returns the stored columns of the rows that exist, with JSON as text and None for the key."""
        count = len(self._keys)
        if locks and self._dialect.LOCKING:  # first, so that the query sees what it has waited for
            rows = self._where(connection, rows, self._exists(f"{self._own} {self._dialect.LOCKING}"))
        values = (
            f"CAST({stored} AS text)" if column.cast and column.kind != "bytes" else stored
            for column, stored in zip(self._others, self._stored[count:], strict=True)
        )
        queries = [f"(SELECT {value} FROM {self._table} WHERE {self._own} LIMIT 1)" for value in values]
        keys = [row.cells[:count] for row in rows]
        selected = self._dialect.select(connection, keys, self._exists(self._own), *queries)
        return {rows[at].key: [None] * count + cells for at, *cells in selected}

    def differences(self, connection: sql.Connection, rows: Sequence[Row]) -> dict[bytes, str]:
        """Finds the rows just written that differ from their values, and names one such column for each.

        The result maps each row's key to the column's name.
        """
        column_by_key = {
            row.key: row.cells.rounded[0] for row in rows if type(row.cells) is Inexact and row.cells.rounded
        }
        if self._mapping.devices and any(map(_missing, rows)):  # what was not written is no difference
            for narrow, group in self.narrowed(rows):
                column_by_key |= narrow.differences(connection, group)
            return column_by_key
        same = dict(self._same)
        for at in (at for at in same if self.columns[at].is_doubtful):  # `same` would convert the cell too
            is_interval = self.columns[at].kind == "interval"
            given = self._cells[at] if is_interval else self._dialect.given(at)
            same[at] = f"concat({self._stored[at]}) = concat({given})"
        if not self.traits.interferes and same == self._same:
            rows = [row for row in rows if _missing(row)]
        if rows and same:
            cases = " ".join(f"WHEN NOT ({condition}) THEN {at}" for at, condition in same.items())
            first = f"(SELECT CASE {cases} END FROM {self._table} WHERE {self._own} LIMIT 1)"
            cells = [row.cells for row in rows]
            for index, at in self._dialect.select(connection, cells, f"{first} IS NOT NULL", first):
                column_by_key[rows[index].key] = self.columns[at].name
        return column_by_key

    def has_written_only(self, connection: sql.Connection, rows: Sequence[Row]) -> bool:
        """Returns True if triggers provably updated only their own rows. This scans the whole table."""
        written, cells = self._dialect.WRITTEN, [row.cells for row in rows]
        if not written or self.traits.has_policies or (len(rows) > 1 and self.differing(connection, cells)):
            return False  # the trigger of one of these rows may have changed another
        count = connection.exec_driver_sql(f"SELECT count(*) FROM {self._table} WHERE {written}").scalar()
        return count == len(self._where(connection, rows, self._exists(f"{self._own} AND {written}")))

    def present(self, connection: sql.Connection, rows: Sequence[Row]) -> list[Row]:
        return self._where(connection, rows, self._exists(self._own))

    def keys_after(
        self, connection: sql.Connection, last: Sequence[Any], limit: int
    ) -> list[tuple[Sequence[Any], Sequence[Any]]]:
        """Returns the keys of the rows after `last`, each as driver values (a cursor) and as cells."""
        stored = self._stored[: len(self._keys)]
        pairs = zip(self._keys, stored, strict=True)
        cells = [name if key.kind == "bytes" else self._dialect.spelled(key, name) for key, name in pairs]
        names, mark = ", ".join(stored), "?" if connection.dialect.paramstyle == "qmark" else "%s"
        conditions = [f"{name} IS NOT NULL" for name in stored]
        conditions += [f"({names}) > ({', '.join([mark] * len(last))})"] if last else []
        query = f"""
            SELECT {names}, {", ".join(cells)} FROM {self._table} WHERE {" AND ".join(conditions)}
            ORDER BY {names} LIMIT {mark}"""
        rows = connection.exec_driver_sql(query, (*last, limit))
        return [(row[: len(stored)], row[len(stored) :]) for row in rows]

    def locked(self, connection: sql.Connection, rows: Sequence[Row]) -> list[Row]:
        """Returns the rows that another transaction has locked, and locks the others."""
        if not rows or self.traits.has_policies:  # a row that may not be updated would look locked
            return []
        is_free = self._exists(f"{self._own} {self._dialect.LOCKING} SKIP LOCKED")
        return self._where(connection, rows, f"{self._exists(self._own)} AND NOT {is_free}")

    def orphans(
        self, connection: sql.Connection, rows: Sequence[Row], link: Link, *, or_locked: bool
    ) -> list[Row]:
        """Returns the rows that newly refer to a missing parent row.

        This is a guess, because a trigger may still add the parent.
        """
        dialect, names = self._dialect, [each.name for each in self.columns]
        if not {*link.columns} <= {*names}:
            return []
        pairs = list(zip(map(names.index, link.columns), map(dialect.quoted, link.targets), strict=True))
        is_given = " AND ".join(f"{dialect.given(at)} IS NOT NULL" for at, _ in pairs)
        is_same = " AND ".join(f"{self._stored[at]} = {self._cells[at]}" for at, _ in pairs)
        is_meant = " AND ".join(f"parent.{name} = {self._cells[at]}" for at, name in pairs)
        condition = f"""{is_given} AND NOT {self._exists(f"{self._own} AND {is_same}")} AND NOT EXISTS (
            SELECT 1 FROM {dialect.qualified(link.parent)} AS parent
            WHERE {is_meant} {dialect.SHARING * or_locked})"""
        return [rows[at] for (at,) in dialect.select(connection, [row.cells for row in rows], condition)]

    def _where(self, connection: sql.Connection, rows: Sequence[Row], condition: str) -> list[Row]:
        keys = [row.cells[: len(self._keys)] for row in rows]
        return [rows[at] for (at,) in self._dialect.select(connection, keys, condition)]

    # ---- changes ----

    def apply(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row]) -> Refused:
        """Runs one kind of SQL statement, and returns refusals for the rows where it did not take effect.

        Triggers may still have had other effects.
        """
        refusals: Refused = {}
        for narrow, group in self.narrowed(rows):
            refusals |= Statements._apply(narrow, connection, verb, group)
        return refusals

    def narrowed(self, rows: Sequence[Row]) -> Iterator[tuple[Statements, list[Row]]]:
        """Groups rows by the columns that they write, and yields each group with its own `Statements`."""
        groups: dict[frozenset[int], list[Row]] = defaultdict(list)
        for row in rows:
            groups[_missing(row)].append(row)
        if whole := groups.pop(frozenset(), []):
            yield self, whole
        for missing, group in groups.items():
            named = [at for at in range(len(self.columns)) if at not in missing]
            others = [self.columns[at] for at in named[len(self._keys) :]]
            narrow = Statements(self._dialect, self._mapping, self._keys, others, self.traits)
            yield narrow, [_with_only(row, named) for row in group]

    def _apply(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row]) -> Refused:
        counters = [row for row in rows if row.before is not None]
        if not counters:
            return self._verify(connection, verb, rows, self._run(connection, verb, rows))
        # Each statement is safe by itself, despite other transactions in between.
        is_unused = self._exists(f"{self._unused} {self._dialect.LOCKING}")
        selected = self._dialect.select(connection, [row.before or () for row in counters], is_unused)
        unused = {counters[at].key for (at,) in selected}
        new = [row for row in counters if row.key not in unused]
        refusals = {
            row.key: _EXISTS if row.is_insert else _RESTARTED for row in self.present(connection, new)
        }
        sums = [row for row in new if not row.is_insert]
        for at, number in self.other_values(connection, [row.before or () for row in sums], len(self._keys)):
            if re.fullmatch(r"-?[0-9]{1,19}", str(number)):
                refusals[sums[at].key] = _RESTARTED._replace(number=int(number))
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
        updated = self._run(connection, "update", [row for row in rows if not row.is_new])
        is_all = updated == len(rows) and not self.traits.interferes
        return updated if is_all else updated + self._run(connection, "add", rows)

    def _verify(self, connection: sql.Connection, verb: Verb, rows: Sequence[Row], changed: int) -> Refused:
        if changed == len(rows) and not self.traits.interferes:
            return {}
        if verb == "remove":
            left = self._where(connection, rows, self._exists(self._equal))
            kept = {} if self._may_keep else {row.key: _KEPT for row in left}
            return kept | self._misspelled(connection, left)
        skipped = _SKIPPED if self.traits.interferes else _OVERTAKEN
        absent = self._where(connection, rows, f"NOT {self._exists(self._own)}")
        refusals = {row.key: _MISSING if verb in ("update", "find") else skipped for row in absent}
        refusals |= self._misspelled(connection, absent)
        if verb in ("write", "update") and changed + len(absent) < len(rows):
            present = [row for row in rows if row.key not in refusals]
            wrong = self.differing(connection, [row.cells for row in present])
            if wrong and len(rows) > 1 and self.traits.interferes:
                raise Rejected(skipped)  # only a smaller batch shows which were skipped or changed
            refusals |= {present[at].key: skipped for at in wrong}
        return refusals

    def _misspelled(self, connection: sql.Connection, rows: Sequence[Row]) -> Refused:
        """Returns refusals for the keys that a column, or an equal existing row, spells differently."""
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


def _with_only(row: Row, named: Sequence[int]) -> Row:
    before = row.before and [row.before[at] for at in named]
    return row._replace(cells=[row.cells[at] for at in named], before=before)


def _missing(row: Row) -> frozenset[int]:
    return frozenset(row.cells.missing if type(row.cells) is Inexact else ())
