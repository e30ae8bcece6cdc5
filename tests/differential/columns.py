"""The column types of both databases, values for each, and how a value is written in SQL."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

POSTGRESQL, SQLITE = "postgresql", "sqlite"
OWN_TYPES = """
    CREATE TYPE mood AS ENUM ('sad', 'so so', 'NULL');
    CREATE DOMAIN price AS numeric(6,2) CHECK (VALUE >= 0);
    CREATE DOMAIN short AS varchar(3);
    CREATE TYPE pair AS (amount numeric(4,1), unit text)
"""
TEXTS = (
    "",
    " a ",
    "007",
    "1e3",
    "null",
    "NULL",
    "it's",
    'a"b\\c',
    "{x,y}",
    "%s :a ?",
    "Ünï 😀",
    "a\n\tb",
    "QUJD",
)
BYTES = (b"", b"\x89PNG\0", b"QUJD", b"plain text", b"\\x41", bytes(range(240, 256)))
DOCUMENTS = ({}, {"a": [1, None, {"b": "ü\n"}]}, {"big": 2**62 + 1, "half": 0.5}, {"": True})
UUIDS = tuple(UUID(int=0xABCDEF * 7**40 % 2**120 + number) for number in range(6))
DAYS = tuple(date(2029, 12, 29) + timedelta(days) for days in range(6))
INDIA = timezone(timedelta(hours=5, minutes=30))


class Type(NamedTuple):
    """A column's type.

    Attributes:
        fitting: values that it holds unchanged.
        misfits: values that SQL rejects, or misreads without a word.
        rounded: values that lose digits, or that the type converts.
        python: what the driver loads, if that is the type of `fitting`. Only these go through `Cached`.
    """

    declared: str
    fitting: tuple
    misfits: tuple = ()
    rounded: tuple = ()
    python: Any = None


def literal(value, kind: Type, dialect: str) -> str:
    if value is None:
        return "NULL"
    if kind.declared.lower() in ("json", "jsonb"):
        value = _json(value)
    if dialect == SQLITE and not isinstance(value, str):
        return f"x'{value.hex()}'" if isinstance(value, bytes) else str(value)
    return "'" + _text(value).replace("'", "''") + "'"


def _json(value):
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def _text(value):
    match value:
        case bytes():
            return rf"\x{value.hex()}"
        case timedelta():
            return f"{value.days} days {value.seconds}.{value.microseconds:06} seconds"
        case dict():
            return _json(value)
        case list():
            return "{" + ",".join(map(_item, value)) + "}"
    return str(value)


def _item(value):
    if value is None or isinstance(value, list):
        return "NULL" if value is None else _text(value)
    return '"' + _text(value).replace("\\", "\\\\").replace('"', '\\"') + '"'


def _decimals(text):
    return tuple(map(Decimal, text.split()))


def _integer(declared, bits):
    bound = 1 << bits - 1
    return Type(declared, (0, -1, 42, bound - 1, -bound), (bound, "007", "x"), python=int)


def _numeric(rng):
    whole, scale = rng.randint(1, 20), rng.randint(0, 8)
    bound = 10 ** (whole + scale)
    fitting = tuple(Decimal(f"{digits}e-{scale}") for digits in (0, 1, bound - 1, -rng.randrange(bound)))
    return Type(
        f"numeric({whole + scale},{scale})", fitting, (10**whole,), _decimals(f"17e-{scale + 1}"), Decimal
    )


def _times(rng):
    digits = rng.randint(0, 6)
    modifier = "" if digits == 6 else f"({digits})"
    exact = time(23, 59, 58, rng.randrange(10**digits) * 10 ** (6 - digits))
    for suffix, zones in (("", [None]), ("tz", [UTC, INDIA])):
        fitting = tuple(each.replace(tzinfo=zone) for each in (time(0), exact) for zone in zones)
        misfit = time(12, tzinfo=None if suffix else INDIA)
        rounded = (time(1, 2, 3, 123_678, zones[0]),) if modifier else ()
        yield Type(f"time{suffix}{modifier}", fitting, (misfit, "now"), rounded, time)
        day = rng.choice((date(1969, 12, 31), date(2032, 2, 29), date(9000, 1, 1)))
        stamps = [tuple(datetime.combine(day, each) for each in own) for own in (fitting, [misfit], rounded)]
        yield Type(f"timestamp{suffix}{modifier}", *stamps, datetime)


def _array(item: Type) -> Type:
    first, last = item.fitting[0], item.fitting[-1]
    fitting = ([], list(item.fitting), [None, last], *([] if item.python else [[[first], [last]]]))
    wrong = (tuple([first, each] for each in own) for own in (item.misfits, item.rounded))
    return Type(f"{item.declared}[]", fitting, *wrong, item.python and list[item.python | None])


def _sized(rng):
    size = rng.randint(1, 9)
    longer = ("x" * (size + 1), "x" * size + " ")
    yield Type(f"varchar({size})", tuple(each[:size] for each in TEXTS), longer, python=str)
    yield Type(f"char({size})", ("", "a", "ü" * size), longer, python=str)
    yield Type(f"bit({size})", ("0" * size, "1" * size), ("1" * (size + 1), "1" * (size - 1)))
    yield Type(f"varbit({size})", ("0", "1" * size), ("1" * (size + 1),))


_SPANS = (timedelta(0), timedelta(-2), timedelta(400, 3661))
_POSTGRESQL = (
    _integer("smallint", 16),
    _integer("integer", 32),
    _integer("bigint", 64),
    Type("numeric", _decimals("0 1.50 -1e-30 123456789012345678901234567890.123"), ("x",), python=Decimal),
    Type("price", _decimals("0 9999.99"), (-1,), _decimals("1.006")),
    Type("money", _decimals("0 -12.34 1000000"), ("x",), _decimals("1.006")),
    Type("real", (0.0, 0.1, -1.5, 1e30), (1e39,), (16777217, 0.123456789), float),
    Type("float8", (0.1 + 0.2, -0.0, 5e-324, 1.7e308), _decimals("1e400"), (2**53 + 1,), float),
    Type("boolean", (True, False), (2, "maybe"), python=bool),
    Type("text", TEXTS, ("a\0b",), python=str),
    Type("short", ("", "abc"), ("abcd", "abc ")),
    Type("name", ("a", "x" * 63), ("x" * 64, "ü" * 32)),
    Type('"char"', ("a", "Z"), ("ab",)),
    *[Type("bytea", BYTES, python=bytes)] * 3,
    # Only ASCII: it keeps the text, and writers may or may not escape other characters.
    Type("json", ({}, {"z": [1, None], "a": "\n"}, *DOCUMENTS[2:]), python=dict),
    Type("jsonb", DOCUMENTS, ({"a": "\0"},), python=dict),
    Type("uuid", UUIDS, ("x",), python=UUID),
    Type("date", (date.min, date.max, *DAYS), ("today", "2030-02-30", "2030-01-31T12:00:00"), python=date),
    Type("interval", (*_SPANS, timedelta(0, 1, 1)), ("soon",), python=timedelta),
    Type("interval(1)", _SPANS, (), (timedelta(0, 1, 170_000),), timedelta),
    Type("interval year to month", ("1 year 2 mons", "P3M"), (), ("1 year 3 days",)),
    Type("interval day to minute", ("1 day 02:03", "PT5M"), (), ("00:01:02",)),
    Type("mood", ("sad", "so so", "NULL"), ("glad",)),
    Type("pair", ("(1.5,kg)", '(,"a, b")'), ("(1)",), ("(1.57,kg)",)),
    Type("inet", ("192.0.2.1", "2001:db8::1/64"), ("x",)),
    Type("cidr", ("192.0.2.0/24",), ("192.0.2.1/24",)),
    Type("macaddr", ("08:00:2b:01:02:03",), ("x",)),
    Type("macaddr8", ("08:00:2b:01:02:03:04:05",), ("x",)),
    Type("xml", ("<a b='1'>ü</a>", "text"), ("<a>",)),
    Type("int4range", ("[1,5)", "empty", "(,3]"), ("[5,1)",)),
    Type("numrange", ("[1.50,2.5]",), ("x",)),
    Type("daterange", ("[2030-01-01,2030-02-01)",), ("[2030-01-01 12:00,)",)),
    Type("tstzrange", ("[2030-01-01T00:00:00Z,)",), ("[2030-01-01T00:00:00,)",)),
    Type("int8multirange", ("{}", "{[1,3),[7,9)}"), ("x",)),
    Type("point", ("(1.5,-2)",), (), ("(0.12345678901234567891,0)",)),
    Type("line", ("{1,-1,0}",), ("x",)),
    Type("lseg", ("[(0,0),(1,1)]",), ("x",)),
    Type("path", ("[(0,0),(1,1),(2,0)]",), ("x",)),
    Type("polygon", ("((0,0),(1,1),(2,0))",), ("x",)),
    Type("circle", ("<(1,2),3>",), ("x",)),
    Type("tsvector", ("'a':1 'cat':2", "fat rat"), (), ("a:20000",)),
    Type("tsquery", ("fat & !rat",), ("& &",)),
    Type("jsonpath", ('$."a"[0]',), ("$$$",)),
    Type("pg_lsn", ("16/B374D848",), ("x",)),
    Type("oid", (0, 2**32 - 1), (), (-1,)),
)
_WITHOUT_ARRAYS = (Type("box", ("(2,2),(0,0)",), ("x",)), Type("jsonb", ([1, "a"], "text", 7, False)))
_SQLITE = (
    *(_integer(name, 64) for name in ("INTEGER", "TINYINT", "UNSIGNED BIG INT")),
    *(Type(name, TEXTS, python=str) for name in ("TEXT", "VARCHAR(3)", "CLOB", "TEXT COLLATE NOCASE")),
    *(Type(name, (0.0, 0.1, -1.5, 1e15), ("007",), (2**53 + 1,), float) for name in ("REAL", "DOUBLE")),
    *(
        Type(name, (7, 2**63 - 1, *_decimals("1.25 3.0")), ("007",), _decimals("0.50000000000000000001"))
        for name in ("NUMERIC", "DECIMAL(10,2)")
    ),
    *[Type("BLOB", BYTES, python=bytes)] * 2,
    Type("BOOLEAN", (True, False), (2,)),
    Type("DATE", ("2030-01-31",), ("007",)),
    Type("DATETIME", ("2030-01-31 12:00:00", "2030-01-31T12:00:00.123456789Z", 1896091200), ("1e3",)),
    Type("UUID", tuple(map(str, UUIDS)), ("12345678901234567890123456789012",)),
    Type("JSON", (*DOCUMENTS, [1, "a"], "text", 7)),
    Type("", (*TEXTS, 7, 1.5)),
)

INTEGER = Type("integer", (0, 7, -3, 10, 2**31 - 1, 1), python=int)
TEXT = Type("text", ("kim", "Kim", "a/b", "100%2F", "it's ü", "007"), python=str)
KEY_TYPES = {
    SQLITE: (INTEGER, TEXT, INTEGER._replace(declared="bigint")),
    POSTGRESQL: (
        INTEGER,
        TEXT,
        TEXT._replace(declared="varchar(8)"),
        Type("uuid", UUIDS, python=UUID),
        Type("date", DAYS, python=date),
        Type("numeric(5,2)", _decimals("0.00 1.50 -1.50 10.00 999.99 0.01"), python=Decimal),
    ),
}
MOMENT = Type("timestamptz", tuple(datetime.combine(day, time(12), UTC) for day in DAYS), python=datetime)
STAMP = {
    POSTGRESQL: Type("timestamptz", (datetime(2001, 1, 1, tzinfo=UTC),), python=datetime),
    SQLITE: Type("text", ("2001-01-01 00:00:00",), python=str),
}
"""What a program writes where a trigger puts the present time."""


def types_of(dialect, rng) -> list[Type]:
    """All types, with modifiers by chance, and some arrays."""
    if dialect == SQLITE:
        return list(_SQLITE)
    plain = [*_POSTGRESQL, _numeric(rng), _numeric(rng), *_times(rng), *_sized(rng)]
    return [*plain, *_WITHOUT_ARRAYS, *map(_array, rng.sample(plain, 12))]
