"""Generates tables, and writes their SQL.

Columns: `k0`... are the key, `p0`... refer to the parent, `c0`... have any type. Constraints and triggers
look at `note`, `code` and `sold`. No job fills `stock`, so it tells an old row from a new one.
A trigger sets `stamp` to the present time, whether or not the job fills it.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from tests.differential import columns
from tests.differential.columns import INTEGER, MOMENT, POSTGRESQL, SQLITE, STAMP, TEXT, Type

ROWS = 6
"""A table has so many possible keys. A row is known by its number."""
FORMS = ("fields",) * 5 + ("cached",) * 3 + ("counter",) * 2 + ("whole", "join", "no job", "no job")
TRAITS = {
    "check": 0.4, "unique": 0.3, "generated": 0.15, "deriving trigger": 0.15, "rejecting trigger": 0.1,
    "skipping trigger": 0.1, "changing trigger": 0.1, "timestamp trigger": 0.4, "soft-deletes": 0.01,
}  # fmt: skip
POSTGRESQL_TRAITS = {"policy": 0.15, "hidden-rows": 0.04}
UNSAFE = {"soft-deletes", "hidden-rows", "late-removals"}
"""The job must be refused, unless it accepts the risk of this name."""


@dataclass(eq=False)
class Table:
    """A table and the options of its job.

    Attributes:
        form: how the program writes it.
        filled: the columns that the program writes, without the key.
        references: the columns that refer to `parent`.
    """

    name: str
    dialect: str
    form: str
    key: dict[str, Type] = field(default_factory=dict)
    keys: list[tuple] = field(default_factory=list)
    filled: dict[str, Type] = field(default_factory=dict)
    defaults: dict[str, object] = field(default_factory=dict)
    traits: set[str] = field(default_factory=set)
    accepts: set[str] = field(default_factory=set)
    parent: Table | None = None
    references: tuple[str, ...] = ()
    on_delete: str = ""

    def __repr__(self):
        return self.name

    @property
    def has_job(self):
        return self.form != "no job"

    @property
    def compared(self):
        optional = {"generated": "size", "timestamp trigger": "stamp > '2002-01-01'"}
        names = [name for name in (*self.key, *self.filled, "stock", "derived") if name != "stamp"]
        return names + [cell for trait, cell in optional.items() if trait in self.traits]

    def literal(self, column, value):
        return columns.literal(value, (self.key | self.filled).get(column, INTEGER), self.dialect)

    def _equations(self, values):
        return [f"{column} = {self.literal(column, value)}" for column, value in values]

    def where(self, number):
        return " AND ".join(self._equations(zip(self.key, self.keys[number], strict=True)))

    def insert(self, number, values):
        cells = dict(zip(self.key, self.keys[number], strict=True)) | values
        literals = ", ".join(self.literal(*each) for each in cells.items())
        return f"INSERT INTO {self.name} ({', '.join(cells)}) VALUES ({literals})"

    def update(self, number, values):
        changes = ", ".join(self._equations(values.items())) or "stock = stock"
        return f"UPDATE {self.name} SET {changes} WHERE {self.where(number)}"


def generate(dialect, rng) -> list[Table]:
    tables, types = [], columns.types_of(dialect, rng)
    for number in range(rng.choice((1, 1, 1, 1, 1, 2, 2, 2, 2, 3))):
        parents = [each for each in tables if each.form not in ("counter", "join")]
        form = rng.choice([each for each in FORMS if parents or each not in ("join", "no job")])
        table = Table(f"t{number}", dialect, form)
        if form not in ("counter", "whole"):
            is_tree = form in ("fields", "cached") and rng.random() < (0.1 if parents else 0.3)
            table.parent = table if is_tree else rng.choice(parents or [None])
        _choose_key(table, rng)
        _choose_columns(table, types, rng)
        _choose_traits(table, rng)
        tables.append(table)
    return tables


def _choose_key(table, rng):
    kinds = [rng.choice((INTEGER, *columns.KEY_TYPES[table.dialect]))]
    if table.form == "join":
        kinds = [*table.parent.key.values(), *kinds]
        table.keys = [(*table.parent.keys[at // 2], kinds[-1].fitting[at % 2]) for at in range(ROWS)]
    elif rng.random() < 0.25:
        kinds.append(
            rng.choice([*columns.KEY_TYPES[table.dialect], *[MOMENT] * 3 * (table.dialect != SQLITE)])
        )
        firsts, seconds = rng.sample(kinds[0].fitting, 2), rng.sample(kinds[1].fitting, 3)
        table.keys = [(first, second) for first in firsts for second in seconds]
    else:
        table.keys = [(each,) for each in rng.sample(kinds[0].fitting, ROWS)]
    table.key = {f"k{at}": kind for at, kind in enumerate(kinds)}


def _choose_columns(table, types, rng):
    if table.form == "counter":
        table.filled = {"value": INTEGER}
    elif table.form == "whole":
        table.filled = {"value": rng.choice([each for each in types if each.python])}
    elif table.form in ("fields", "cached"):
        usable = [each for each in types if each.python or table.form == "fields"]
        table.filled = {f"c{at}": rng.choice(usable) for at in range(rng.randint(2, 7))}
        table.defaults = {
            name: rng.choice(it.fitting) for name, it in table.filled.items() if rng.random() < 0.3
        }
        table.filled |= {"note": TEXT, "code": INTEGER, "sold": INTEGER}
    if table.parent:
        letter = "k" if table.form == "join" else "p"
        table.references = tuple(f"{letter}{at}" for at in range(len(table.parent.key)))
        actions = ["CASCADE"] * 3
        if table.form != "join":
            table.filled |= zip(table.references, table.parent.key.values(), strict=True)
            actions += ["SET NULL", "SET DEFAULT"]
        if table.has_job:
            actions += ["RESTRICT", "NO ACTION", "NO ACTION DEFERRABLE INITIALLY DEFERRED"]
        table.on_delete = rng.choice(actions)


def _choose_traits(table, rng):
    is_postgresql = table.dialect == POSTGRESQL
    chances = {"partitions" if is_postgresql else "without rowid": 0.2}
    if "note" in table.filled:
        chances |= TRAITS | (POSTGRESQL_TRAITS if is_postgresql else {})
    if not table.parent:
        chances["update only"] = 0.3 if table.form == "counter" else 0.05
    table.traits = {trait for trait, chance in chances.items() if rng.random() < chance}
    if "unique" in table.traits:
        table.traits.discard("partitions")  # a unique index would need the key
    if "update only" in table.traits:
        table.traits -= UNSAFE
    if "timestamp trigger" in table.traits and rng.random() < 0.5:
        table.filled["stamp"] = STAMP[table.dialect]
    is_plain = table.traits.isdisjoint(("update only", "without rowid"))
    if is_plain and "note" in table.filled and list(table.key.values()) == [INTEGER]:
        table.traits.add("sequence")
    if "hidden-rows" in table.traits and rng.random() < 0.6:
        table.accepts.add("hidden-rows")
    if rng.random() < 0.15:
        table.accepts.add("cascades")
    if _may_escape(table):
        table.traits.add("late-removals")
        if random.Random(str(table.keys)).random() < 0.9:
            table.accepts.add("late-removals")
    in_json = {"fields": ("bytea", "BLOB", "bytea[]"), "whole": ("bytea[]",)}.get(table.form, ())
    if any(each.declared in in_json for each in table.filled.values()):
        table.accepts.add("base64")


def _may_escape(table):
    """Whether a write can take a row from a cascade of a job that does not accept that."""
    parent = table.parent
    if parent is table:
        return table.on_delete.startswith(("CASCADE", "SET"))
    if not table.has_job or table.form == "join" or table.on_delete != "CASCADE":
        return False
    while not parent.has_job or {"update only", "late-removals"} & (parent.traits - UNSAFE | parent.accepts):
        if parent.on_delete != "CASCADE" or parent.parent is parent:
            return False
        parent = parent.parent
    return True


def definition(table) -> list[str]:
    parts = [
        f"{name} {kind.declared}"
        + " NOT NULL" * (name == "sold")
        + (f" DEFAULT {table.literal(name, table.defaults[name])}" if name in table.defaults else "")
        for name, kind in (table.key | table.filled).items()
        if name != "stamp"
    ]
    is_postgresql = table.dialect == POSTGRESQL
    if "sequence" in table.traits and is_postgresql:  # in SQLite such a key counts by itself
        parts[0] = "k0 serial" if "check" in table.traits else "k0 integer GENERATED BY DEFAULT AS IDENTITY"
    parts += ["stock integer NOT NULL DEFAULT 0", "derived text DEFAULT 'none'"]
    optional = {
        "generated": "size integer GENERATED ALWAYS AS (length(note) + stock) STORED",
        "timestamp trigger": f"stamp {STAMP[table.dialect].declared}{' NOT NULL' * is_postgresql}",
        "check": "CHECK (sold <= stock)",
        "unique": "UNIQUE (code)",
    }
    parts += [text for trait, text in optional.items() if trait in table.traits]
    parts.append(f"PRIMARY KEY ({', '.join(table.key)})")
    if table.parent:
        link = f"FOREIGN KEY ({', '.join(table.references)}) REFERENCES {table.parent}"
        parts.append(f"{link} ON DELETE {table.on_delete}")
    create = f"CREATE TABLE {table} ({', '.join(parts)})"
    if table.dialect == SQLITE:
        return [create + " WITHOUT ROWID" * ("without rowid" in table.traits), *_sqlite_triggers(table)]
    return [*_with_partitions(table, create), *_postgresql_triggers(table), *_policies(table)]


def _with_partitions(table, create):
    if "partitions" not in table.traits:
        return [create]
    column = list(table.key)[-1]
    bound = table.literal(column, table.keys[0][-1])
    return [
        f"{create} PARTITION BY RANGE ({column})",
        f"CREATE TABLE {table}_high PARTITION OF {table} FOR VALUES FROM ({bound}) TO (MAXVALUE)",
        f"CREATE TABLE {table}_low PARTITION OF {table} DEFAULT",
    ]


def _own_row(table, row):
    return " AND ".join(f"{column} = {row}.{column}" for column in table.key)


def _postgresql_triggers(table):
    bodies = {
        "changing trigger": "NEW.note = lower(NEW.note)",
        "timestamp trigger": "NEW.stamp = now()",
        "deriving trigger": "NEW.derived = upper(NEW.note)",
        "rejecting trigger": "IF NEW.note = 'rejected' THEN RAISE 'a bad note'; END IF",
        "skipping trigger": "IF NEW.note = 'skipped' THEN RETURN NULL; END IF",
        "soft-deletes": f"UPDATE {table} SET stock = 99 WHERE {_own_row(table, 'OLD')}; RETURN NULL",
    }
    for trait in sorted(bodies.keys() & table.traits):
        name, event = f'"{table} {trait}"', "DELETE" if trait == "soft-deletes" else "INSERT OR UPDATE"
        body = f"BEGIN {bodies[trait]}; RETURN NEW; END"
        yield f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ {body} $$"
        yield f"CREATE TRIGGER {name} BEFORE {event} ON {table} FOR EACH ROW EXECUTE FUNCTION {name}()"


def _sqlite_triggers(table):
    new, old = _own_row(table, "NEW"), _own_row(table, "OLD")
    bodies = {
        "changing trigger": ("AFTER", f"UPDATE {table} SET note = lower(note) WHERE {new}"),
        "timestamp trigger": ("AFTER", f"UPDATE {table} SET stamp = datetime('now') WHERE {new}"),
        "deriving trigger": ("AFTER", f"UPDATE {table} SET derived = upper(note) WHERE {new}"),
        "rejecting trigger": ("BEFORE", "SELECT RAISE(ABORT, 'a bad note') WHERE NEW.note = 'rejected'"),
        "skipping trigger": ("BEFORE", "SELECT RAISE(IGNORE) WHERE NEW.note = 'skipped'"),
        "soft-deletes": ("BEFORE", f"UPDATE {table} SET stock = 99 WHERE {old}; SELECT RAISE(IGNORE)"),
    }
    for trait in sorted(bodies.keys() & table.traits):
        when, body = bodies[trait]
        for at, event in enumerate(["DELETE"] if trait == "soft-deletes" else ["INSERT", "UPDATE OF note"]):
            yield f'CREATE TRIGGER "{table} {trait} {at}" {when} {event} ON {table} BEGIN {body}; END'


def _policies(table):
    if table.traits & POSTGRESQL_TRAITS.keys():
        visible = "stock < 50" if "hidden-rows" in table.traits else "true"
        yield f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
        yield f"CREATE POLICY own ON {table} USING ({visible}) WITH CHECK (note IS DISTINCT FROM 'foreign')"
