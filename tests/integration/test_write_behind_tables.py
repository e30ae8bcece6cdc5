"""What real databases make of changes: rows that they refuse or would alter, outages, and other writers."""

from __future__ import annotations

import json
import os
import signal
import sys
from contextlib import closing
from dataclasses import make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from http import HTTPStatus

import pydantic
import pytest
import sqlalchemy as sql
from holdfast import EventKind
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents import methods
from holdfast._shared.documents.groups import Groups
from holdfast._shared.documents.home import Home
from holdfast._shared.revised import ending_with
from holdfast.changes import Change
from holdfast.devices._fake import carry_out
from holdfast.patterns._values.codec import Codec
from holdfast.v1.cache_pb2 import Operation, Result
from holdfast.v1.device_record_pb2 import DeviceRecord
from holdfast.v1.devices_pb2 import DevicesUpdateRequest
from holdfast_worker import connections
from holdfast_worker.connections import Unusable
from holdfast_worker.write_behind.copies import reading
from holdfast_worker.write_behind.mapping import Mapping, column_of
from holdfast_worker.write_behind.storing import Storing
from holdfast_worker.write_behind.table import Table

from tests.integration.databases import KEY_AND_VALUE, Database, both, postgresql, sqlite

pytestmark = pytest.mark.slow


# ---- values ----


@both
def test_names_may_have_any_characters(database):
    """Quotes, dots and the marks of parameters are parts of a name, also where the job creates the table."""
    schema = "" if database.is_sqlite else '"a ""b%s".'
    if schema:
        database(f"CREATE SCHEMA {schema[:-1]}")
    table = schema + '"it\'s.a ""t"" %(x)s :y ?"'
    columns = ['"c,""1%":integer=a."b.c",order']
    worker = database.worker(table, columns, creates=True, key=column_of("se lect"))
    assert database.store(worker, {"k": {"a": {"b.c": 1}, "order": "x"}, "gone": {}}) == {}
    assert database.store(worker, {"gone": None, "never": None}) == {}
    assert database(f'SELECT "se lect", "c,""1%", "order" FROM {table}') == [("k", 1, "x")]


@both
def test_bad_rows_are_left_out_with_their_reasons(database):
    """The others of the page are stored, and a row that is refused keeps what it had."""
    database("CREATE TABLE t (id int PRIMARY KEY, n int NOT NULL CHECK (n < 1000), s text)")
    worker = database.worker(columns=["n,s"])
    database.store(worker, {"3": {"n": -3}})
    bad = {
        "3": ({"n": 1000}, "constraint"),
        "50": ({}, "null"),
        "51": ("{", "is not json"),
        "52": ('{"n": NaN}', "is not json"),
        "53": ("[1]", "not a json object"),
        "54": ({"n": 1, "s": "a\0b"}, "nul"),
        "55": (b'{"n": 1, "s": "\xff"}', "is not json"),
        "56": ('{"n": 1, "s": "\\ud800"}', "is not json"),
        "57": ('{"n": 1e999999999}', "out of range"),
        "58": ('{"s": ' + "[" * 100_000, "is not json"),
        "59": (b"\xffD\x01", "--devices"),
        "60": (b"\0holdfast:tagged:1", "cached"),
        "x": ({"n": 1}, 'the key "x"'),
        "\udcff": ({"n": 1}, "utf-8"),
    }
    values = {str(n): {"n": n} for n in range(300)} | {key: value for key, (value, _) in bad.items()}
    reasons = database.store(worker, values)
    assert {key: why in reasons.get(key, "").lower() for key, (_, why) in bad.items()} == dict.fromkeys(
        bad, 1
    )
    expected = {n: n for n in range(300) if str(n) not in bad} | {3: -3}
    assert dict(database("SELECT id, n FROM t")) == expected


@sqlite
def test_a_field_that_is_spelled_otherwise_is_not_taken_for_missing(database):
    """Its column would silently become NULL in every row. A field that another column gets is no mistake."""
    database("CREATE TABLE t (key text PRIMARY KEY, first_name text, a text, b text)")
    worker = database.worker(columns=["first_name,a=id,b=ID"])
    values = {"camel": {"firstName": "x"}, "null": {"first_name": None, "FirstName": 1}, "other": {"ID": 1}}
    reasons = database.store(worker, values)
    assert list(reasons) == ["camel"]
    assert "--column first_name=firstName" in reasons["camel"]


class Differs(str):
    """What SQL makes of a value, where that is something else."""

    __slots__ = ()


def check_cells(database, cases):
    """cases: type -> {JSON: the text that is stored, or None if it is refused}."""
    names = {kind: f"c{at}" for at, kind in enumerate(cases)}
    database(f"CREATE TABLE t (key text PRIMARY KEY, {', '.join(f'{names[k]} {k}' for k in cases)})")
    worker = database.worker(columns=names.values(), accepts=())
    values = {f"{kind} {given}": f'{{"{names[kind]}": {given}}}' for kind in cases for given in cases[kind]}
    reasons = database.store(worker, values)
    for kind, expected in cases.items():
        rows = dict(database(f"SELECT key, CAST({names[kind]} AS text) FROM t"))
        assert {given: rows.get(f"{kind} {given}") for given in expected} == expected, kind
        assert all((f"{kind} {given}" in reasons) == (text is None) for given, text in expected.items())
    assert worker.table.differences == {
        f"p/{kind} {given}".encode(): names[kind]
        for kind, expected in cases.items()
        for given, text in expected.items()
        if type(text) is Differs
    }


@postgresql
def test_postgresql_changes_no_value_unnoticed(database):
    """It may round, but would also cut and guess without an error."""
    database("CREATE DOMAIN price AS numeric(6, 2)", "CREATE TYPE mood AS ENUM ('ok')", "SET TIME ZONE UTC")
    noon = "2030-01-31T12:00:00"
    check_cells(database, {
        "smallint": {"5.0": "5", '"5"': "5", "5.5": Differs("6"), '"05"': None,
                     "true": None, "32768": None},
        "price": {"1.250": "1.25", '"1.2"': "1.20", "1.255": Differs("1.26"), '"NaN"': None,
                  "10000": None},
        "numeric": {"0.12345678901234567890123": "0.12345678901234567890123", "1e999999": None},
        "real": {"0.1": "0.1", "16777217": Differs("1.6777216e+07"),
                 "3.14159265358979": Differs("3.1415927"), "1e39": None, "1e-60": None},
        "float8": {"0.10000000000000001": "0.1", "9007199254740993": Differs("9.007199254740992e+15"),
                   "1e400": None, "1e300": "1e+300"},
        "varchar(3)": {'"äbc"': "äbc", '"abc  "': None, "12": "12"},
        "char(3)": {'"a"': "a", '"a "': None},
        "money": {"1.25": "$1.25", "1.255": Differs("$1.26")},
        "boolean": {"false": "false", '"yes"': None, "2": None},
        "date": {'"2030-01-31"': "2030-01-31", f'"{noon}"': None, '"today"': None, '"01/02/03"': None},
        "timestamp(3)": {f'"{noon}.1200Z"': "2030-01-31 12:00:00.12",
                         f'"{noon}.1236"': Differs("2030-01-31 12:00:00.124"), f'"{noon}+02:00"': None},
        "timestamptz": {f'"{noon}"': None, "5": None,
                        f'"{noon}.1234567Z"': Differs("2030-01-31 12:00:00.123457+00")},
        "jsonb": {'{"a": 1.10000000000000000001}': '{"a": 1.10000000000000000001}', '"a"': '"a"',
                  '["\\u0000"]': None},
        "price[]": {"[1, null]": "{1.00,NULL}", "[1.234]": Differs("{1.23}"), "1": None},
        "text[]": {'["a\\"\\\\,", "NULL"]': '{"a\\"\\\\,","NULL"}'},
        "tsquery": {'"a"': Differs("'a'"), '"a b"': None},
        "mood": {'"ok"': "ok", '"bad"': None},
        "bytea": {'"\\\\x41"': "\\x5c783431"},
    })  # fmt: skip


@postgresql
def test_modifiers_and_parts_of_types_change_no_value_unnoticed(database):
    """PostgreSQL also cuts and guesses inside ranges and composites, and by the settings of the session."""
    database(
        "CREATE TYPE item AS (n numeric(4, 1), s varchar(3), day date)",
        "CREATE DOMAIN pair AS numeric(3, 1)[]",
        "CREATE EXTENSION hstore",
    )
    options = {"options": "-c array_nulls=off -c extra_float_digits=-9"}
    database.url = sql.make_url(database.url).update_query_dict(options).render_as_string(hide_password=False)
    check_cells(database, {
        "name": {f'"{"ä" * 32}"': None, '"ä"': "ä"},
        '"char"': {'"ä"': None, '"a"': "a"},
        "char(3)": {'"a  "': "a"},
        "bit(3)": {'"010"': "010", '"0101"': None, '"01"': None},
        "varbit(2)[]": {'["01"]': "{01}", '["011"]': None},
        "float8": {"-0.0": "-0"},
        "timestamp": {'"2030-01-31+02:00"': None, '"2030-01-31T12:30.5"': None, '"now"': None},
        "interval": {'"-P1DT0.5S"': "-1 days -00:00:00.5", '"PT0.0000001S"': Differs("00:00:00"),
                     '"1.1 years"': Differs("1 year 1 mon")},
        "interval day": {'"P2D"': "2 days", '"PT36H"': Differs("00:00:00"), "5": None},
        "interval(0)[]": {'["PT1S"]': "{00:00:01}", '["PT1.5S"]': Differs("{00:00:02}")},
        "int4range": {'"[1,5]"': "[1,6)", '"empty"': "empty", "[1, 5]": None},
        "daterange": {'"[2030-01-31,)"': "[2030-01-31,)", '"[today,)"': None, '"(,2030-01-31 12:00)"': None},
        "tstzmultirange": {'"{[2030-01-31 12:00,)}"': None, '"{}"': "{}"},
        "item": {'"(1,\\"a,b\\",)"': '(1.0,"a,b",)', '"(1.25,,)"': Differs("(1.3,,)"),
                 '"(,abc ,)"': None, '"(,,now)"': None},
        "item[]": {'["(1,,)"]': '{"(1.0,,)"}', '["(1.25,,)"]': Differs('{"(1.3,,)"}')},
        "pair": {"[1.5]": "{1.5}", "[1.25]": Differs("{1.3}")},
        "pair[]": {'"{\\"{1.5}\\"}"': '{"{1.5}"}', '"{\\"{1.25}\\"}"': Differs('{"{1.3}"}')},
        "money[]": {"[1.25]": "{$1.25}"},
        "box[]": {'["(1,1),(0,0)", null]': Differs("{(1,1),(0,0);NULL}")},
        "point": {'"(0.123456789,2)"': "(0.123456789,2)",
                  '"(9007199254740993,0)"': Differs("(9.007199254740992e+15,0)")},
        "oid": {"1": "1", "-1": Differs("4294967295")},
        "hstore": {'"b=>1,a=>2"': Differs('"a"=>"2", "b"=>"1"'), '"a=>1,a=>2"': Differs('"a"=>"1"')},
        "inet": {'"10.0.0.1/8"': "10.0.0.1/8"},
        "text[]": {"[null]": "{NULL}"},
        "json": {'"{\\"a\\": 1}"': None, '"[draft]"': '"[draft]"'},
        "bytea": {'"AAEC"': None},
    })  # fmt: skip


@both
def test_a_column_is_emptied_only_if_a_write_says_so(database):
    """A field may be missing because it is misspelt, or because the value is older than the job's column."""
    values = {
        "camel": {"a": {"zipCode": "1"}}, "typo": {"a": {"zpi": "1"}}, "older": {},
        "null": {"a": {"zip_code": None}}, "parent": {"a": None},
    }  # fmt: skip
    database(KEY_AND_VALUE, *(f"INSERT INTO t VALUES ('{key}', '0')" for key in values))
    worker = database.worker(columns=["value=a.zip_code"], accepts=())
    for _ in range(2):
        assert sorted(database.store(worker, values | {"new": {}})) == ["camel", "older", "typo"]
    assert database("SELECT key FROM t WHERE value IS NULL ORDER BY key") == [
        ("new",),
        ("null",),
        ("parent",),
    ]
    for accepts in (None, ("missing-as-null",)):
        database("UPDATE t SET value = '0'")
        worker = database.worker(columns=["value=a.zip_code"], accepts=accepts, copy="overwrite")
        assert list(database.store(worker, {"older": {}}, copied=True, ttl_ms=5)) == ["older"]
        assert list(database.store(worker, values)) == ["camel"]
        assert bool(worker.table.rows.unsafe) == (accepts is None)


@both
@pytest.mark.parametrize("style", ["dataclass", "utf8", "base64", "whole"])
def test_a_value_of_the_sdk_gives_the_cell_that_the_driver_would(database, style):
    """As a field of a dataclass, of a model with either form of bytes, and as the whole value."""
    data = b"abcd" if style == "utf8" else b"\xfb\xff\0"
    cases = [("text", str, 'a "b"'), ("int", HTTPStatus, HTTPStatus.OK)]
    if database.is_sqlite:
        cases += [("BLOB", bytes, data), ("ANY", bytes, data), ("ANY", str, "007"), ("INT", bool, True)]
        cases += [("DATETIME", datetime, datetime(2030, 1, 31, tzinfo=UTC))]
    else:
        cases += [
            ("bytea", bytes, data), ("bytea[]", list[bytes], [data]), ("numeric", Decimal, Decimal("1.10")),
            ("interval", timedelta, timedelta(400, 1, 1)), ("interval", timedelta, timedelta(-1, 1)),
            ("timestamptz", datetime, datetime(2030, 1, 31, tzinfo=UTC)), ("date", date, date.max),
        ]  # fmt: skip
    for at, (column, kind, value) in enumerate(cases):
        database(f"CREATE TABLE t{at} (key text PRIMARY KEY, value {column}){' STRICT' * (column == 'ANY')}")
        row = make_dataclass("Row", [("value", kind)])
        if style in ("utf8", "base64"):
            config = {"ser_json_bytes": style, "val_json_bytes": style}
            row = pydantic.create_model("Row", value=(kind, ...), __config__=config)
        row, given, fields = (kind, value, []) if style == "whole" else (row, row(value=value), ["value"])
        written = Codec(row, None).encode_bare(given, b"k")
        assert database.store(database.worker(f"t{at}", fields, accepts=()), {"k": written}) == {}
        with database.engine.connect() as connection:
            bound = {"v": int(value) if kind is HTTPStatus else value}
            bound = {"v": str(value)} if column == "DATETIME" else bound  # its adapter is deprecated
            assert connection.scalar(sql.text(f"SELECT value = :v FROM t{at}"), bound), written


@sqlite
@pytest.mark.parametrize(
    ("accepts", "stored"), [(None, b"AAEC"), (("text-as-bytes",), b"AAEC"), (("base64",), b"\0\1\2")]
)
def test_a_job_says_what_the_strings_of_other_writers_mean_as_bytes(database, accepts, stored):
    """Jobs from before that option go on as they did."""
    worker = database.worker(columns=["b:bytes"], creates=True, accepts=accepts)
    database.store(worker, {"k": {"b": "AAEC"}})
    assert database("SELECT b FROM t") == [(stored,)]


@sqlite
def test_sqlite_changes_no_value_unnoticed(database):
    """It would take text in an integer column, and turn text into a number in a column of an unknown type."""

    def rounded(number):  # versions of SQLite print different numbers of digits
        ((text,),) = database(f"SELECT CAST({float(number)!r} AS text)")
        return Differs(text)

    check_cells(database, {
        "INTEGER": {"5": "5", '"x"': None, "5.5": "5.5", "9223372036854775808": None},
        "REAL": {"0.5": "0.5", "9007199254740993": rounded(9007199254740993)},
        "DECIMAL(30, 2)": {"1.25": "1.25", "12345678901234567890.25": rounded(12345678901234567890)},
        "STRING": {'"abc"': "abc", '"7"': "7", '"007"': None, '"1e3"': None},
        "JSON": {'{"a": 1}': '{"a":1}', "12345678901234567890123": rounded(12345678901234567890123)},
        "BOOLEAN": {"true": "1", '"no"': None},
        "TEXT": {'"007"': "007", "1.10": "1.10"},
    })  # fmt: skip


@both
def test_an_insert_overwrites_no_row_but_its_own(database: Database) -> None:
    database("CREATE TABLE t (key text PRIMARY KEY, a int, b int)", "INSERT INTO t VALUES ('old', NULL, 7)")
    worker = database.worker(columns=["a,b"], accepts=())
    for number in (1, 2):
        page = {"old": {"b": number}, "new": {"b": number}}
        assert list(database.store(worker, page, inserted_at=5)) == ["old"]
    assert database("SELECT key, b FROM t ORDER BY key") == [("new", 2), ("old", 7)]


class Device:
    """The store of one document, whose updates reach the table `t`."""

    now_ms, age_ms, elapsed_ms, found_tombstone = 1000, 0, 0, False
    namespace = "fleet"
    home, rules = Home(1, is_stored=True), DeviceRules(is_adopted=True)
    groups, lacks_groups = Groups(is_adopted=True), False

    def __init__(self, database: Database) -> None:
        kind = "text" if database.is_sqlite else "jsonb"
        database(
            f"CREATE TABLE t (name text PRIMARY KEY, a int, desired {kind}, heat int)",
            """INSERT INTO t VALUES ('d', 1, '{"a": 1, "net": {"x": 1, "y": 1}}', NULL)""",
        )
        self.worker = database.worker(columns=["a=desired.a,desired,heat=reported.heat"], devices=True)
        self.database, self.value, self.revision = database, b"", 0

    async def read(self, key: bytes) -> tuple[bytes, int]:
        return (self.value, self.revision) if key == b"p/d" else (b"", 0)

    async def write(self, request):
        return await carry_out(methods.WRITE_OF[type(request)](request), self)

    async def ask(self, operation: Operation) -> Result:
        self.revision += 1
        self.value = ending_with(operation.compare_and_set.value, self.revision)
        return Result(revision=self.revision)

    def after(self, *updates: dict[str, object]) -> object:
        """Stores them as one change. Returns the refusal, or the row if there is one."""
        first, run = self.revision + 1, self.database.run
        for fields in updates:
            run(methods.write(self, DevicesUpdateRequest(device="p/d", **fields)))
        change = Change(EventKind.PUT, b"p/d", self.value, self.revision, changed_at=first)
        if refusals := run(self.worker.store([change])):
            return refusals[b"p/d"].reason
        assert not self.worker.table.differences
        for a, desired, heat in self.database("SELECT a, CAST(desired AS text), heat FROM t"):
            assert reading.likenesses(self.worker.table, [change]) == ["same"]
            return a, json.loads(desired), heat
        return None


@both
def test_the_writes_to_a_device_are_merged_into_its_row(database: Database) -> None:
    after = Device(database).after
    assert "without settings" in after({"desired": '{"a":5}', "if_revision": 0})
    assert after({"desired": '{"net":{"x":null}}'}) == (1, {"a": 1, "net": {"y": 1}}, None)
    assert after({"desired": '{"net":{"z":2}}'}) == (1, {"a": 1, "net": {"y": 1, "z": 2}}, None)
    inner = {"desired": '{"net":{"z":2}}', "replace_paths": ["desired/net"]}
    assert after(inner, {"reported": '{"heat":9}'}) == (1, {"a": 1, "net": {"z": 2}}, 9)
    assert after({"desired": '{"b":1}', "replace": True}) == (None, {"b": 1}, 9)
    reports = [{"reported": json.dumps({"n": n})} for n in range(20)]  # more than a section remembers
    assert after({"reported": '{"heat":null}'}, *reports) == (None, {"b": 1}, None)
    database("DELETE FROM t")
    assert after({"desired": '{"a":2}'}) == (2, {"a": 2, "b": 1}, None)


@sqlite
def test_settings_that_came_from_a_row_are_not_written_back(database: Database) -> None:
    after, newer = Device(database).after, {"a": 1, "net": {"x": 1, "y": 1}}
    assert after({"row": {"version": 1, "desired": '{"a":0}'}}, {"reported": '{"heat":9}'}) == (1, newer, 9)
    row = {"row": {"version": 2, "desired": '{"a":-1}'}}
    assert after(row, {"desired": '{"b":2}'}) == (1, newer | {"b": 2}, 9)
    database("DELETE FROM t")
    assert after({"reported": '{"heat":8}'}) is None
    assert after({"row": {"version": 3, "desired": "{}"}}) is None


@sqlite
def test_a_value_that_breaks_its_reader_is_refused(database):
    """Anybody who may write the key can forge a document."""
    worker = database.worker(creates=True, devices=True)
    forged = b"\xffD\x01" + DeviceRecord(created_ms=1 << 63).SerializeToString()
    reasons = database.store(worker, {"forged": forged, "text": "{}"})
    assert "cannot be read" in reasons["forged"]
    assert "not a device document" in reasons["text"]


@postgresql
@pytest.mark.parametrize("rounds", [False, True])
def test_computed_prices_and_the_present_time_are_rounded_as_in_sql(database, rounds):
    """Clocks of many languages have nanoseconds. Stored jobs may have the option that this once needed."""
    database("CREATE TABLE t (key text PRIMARY KEY, n numeric(6, 2), at timestamptz(3))")
    worker = database.worker(columns=["n,at"], rounds=rounds, accepts=())
    assert database.store(worker, {"k": {"n": 0.1 + 0.2, "at": "2030-01-31T12:00:00.123956789Z"}}) == {}
    assert database("SELECT n, at FROM t") == [
        (Decimal("0.30"), datetime(2030, 1, 31, 12, 0, 0, 124000, UTC))
    ]


@both
def test_a_missing_field_leaves_its_column_to_the_database(database):
    """A new row gets the defaults, and keeps them. Another value may have come from a write that is lost."""
    database(
        "CREATE TABLE t (key text PRIMARY KEY, name text, rating text NOT NULL DEFAULT 'it''s 1%',"
        " price numeric(5, 2) DEFAULT -4.5, made text DEFAULT CURRENT_TIMESTAMP)"
    )
    worker = database.worker(columns=["name,rating,price,made"], accepts=())
    page = {"empty": {}, "named": {"name": "a"}, "null": {"price": None}}
    for _ in range(2):
        assert database.store(worker, page) == {}
    assert database("SELECT rating, price, made IS NULL FROM t ORDER BY key") == [
        ("it's 1%", price, False) for price in (-4.5, -4.5, None)
    ]
    assert worker.table.differences == {f"p/{key}".encode(): "rating" for key in page}
    assert database.store(worker, {"named": {"rating": "R", "name": "b"}}) == {}
    assert "no field rating" in database.store(worker, page)["named"]


@both
@pytest.mark.parametrize(
    "kind", ["serial", "int GENERATED ALWAYS AS IDENTITY", "int DEFAULT nextval('down')"]
)
def test_the_application_gets_no_id_that_the_job_has_stored(database, kind):
    """After a small gap and a wide one. An id at the end of the range does not use the sequence up."""
    if not database.is_sqlite:
        database("CREATE SEQUENCE down AS int INCREMENT -2")
    database(f"CREATE TABLE t (id {'integer' if database.is_sqlite else kind} PRIMARY KEY, value text)")
    worker, sign = database.worker(accepts=()), -1 if "down" in kind else 1
    for numbers in ((1,), (4, 5, 7), (3,), (50_000, 50_001), (2**31 - 1,)):
        assert database.store(worker, {str(sign * number): "job" for number in numbers}) == {}
        database(*["INSERT INTO t (value) VALUES ('application')"] * 3)
    if not database.is_sqlite:
        assert database("SELECT max(abs(id)) BETWEEN 50001 AND 50020 FROM t WHERE value <> 'job'") == [
            (True,)
        ]


@both
@pytest.mark.parametrize(
    ("kind", "good", "stored", "bad"),
    [("text", "", "", b"\xff"), ("bytes", b"\0\xff", b"\0\xff", None), ("integer", "-7", -7, "seven")],
)
def test_a_whole_value_suits_its_column(database, kind, good, stored, bad):
    """An empty value is no removal, and a counter is a number."""
    key = column_of(f"key:{'bytes' if kind == 'bytes' else 'text'}")
    mapping = Mapping("t", key=key, sources=(column_of(f"value:{kind}"),))
    table = Table(database.url, mapping, b"p/", creates=True)
    database.workers.append(worker := Storing(table, "none"))
    table.claim(database.run(worker.call(table.open)), "default/job", "term")
    assert list(database.store(worker, {"a": good, "b": bad})) == (["b"] if bad else [])
    assert database("SELECT value FROM t") == [(stored,)]


# ---- keys ----

UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"


@pytest.mark.parametrize(
    ("database", "column", "key", "twin"),
    [
        ("postgresql", "integer", "7", "007"),
        ("postgresql", "numeric", "1.0", "1.00"),
        ("postgresql", "numeric(5, 2)", "1.50", "1.5"),
        ("postgresql", "char(4)", "a", "a "),
        ("postgresql", "varchar(2)", "ab", "ab  "),
        ("postgresql", "citext", "Ann", "ann"),
        ("postgresql", "uuid", UUID, UUID.upper()),
        ("postgresql", "macaddr", "08:00:2b:01:02:03", "08-00-2B-01-02-03"),
        ("sqlite", "INTEGER", "7", "007"),
        ("sqlite", "TEXT COLLATE NOCASE", "Ann", "ann"),
        ("sqlite", "TEXT COLLATE RTRIM", "a", "a "),
        ("sqlite", "UUID", "1000", "1e3"),
    ],
    indirect=["database"],
)
def test_keys_that_a_column_folds_together_leave_each_others_rows_alone(database, column, key, twin):
    """In one page or in two, as a write or as a removal."""
    if column == "citext":
        database("CREATE EXTENSION citext")
    database(f"CREATE TABLE t (key {column} PRIMARY KEY, value text)")
    worker = database.worker()
    assert list(database.store(worker, {key: "own", twin: "other"})) == [twin]
    assert "column key" in database.store(worker, {twin: "other"})[twin]
    database.store(worker, {twin: None})
    assert database("SELECT CAST(key AS text), value FROM t") == [(key, "own")]
    assert database.store(worker, {key: None}) == database.store(worker, {twin: None}) == {}
    assert database("SELECT * FROM t") == []


@both
def test_the_parts_of_a_key_go_to_the_primary_key_in_its_order(database):
    """A part has one spelling, and a value that no column gets is not called stored."""
    database("CREATE TABLE t (path text, id int, PRIMARY KEY (id, path))")
    worker = database.worker(accepts=())
    good = {"1/a%2Fb%25": "", "1/": {}, "2/x": {"id": 2}}
    bad = dict.fromkeys(("1/a/b", "1", "01/x", "1/%41", "1/a%2fb"), "") | {"3/x": {"role": "admin"}}
    for _ in range(2):
        assert database.store(worker, good | bad).keys() == bad.keys()
    assert database.store(worker, {"1/": None}) == {}
    assert database("SELECT id, path FROM t ORDER BY id") == [(1, "a/b%"), (2, "x")]
    assert worker.table.rows.key_of(["1", "a/b%"]) == b"p/1/a%2Fb%25"


@sqlite
def test_a_key_needs_a_column_with_a_type(database):
    """Without one, the key 7 would get a second row beside that of the number 7."""
    database("CREATE TABLE t (id PRIMARY KEY)")
    with pytest.raises(Unusable, match="--accept untyped-key"):
        database.worker(accepts=())
    assert database.store(database.worker(accepts=("untyped-key",)), {"a": ""}) == {}


@postgresql
def test_a_time_in_a_key_has_one_spelling_in_every_zone(database, monkeypatch):
    """As in a table that is partitioned by time."""
    monkeypatch.setenv("PGTZ", "Asia/Tokyo")
    database(
        "CREATE TABLE t (id int, at timestamptz, value text, PRIMARY KEY (id, at)) PARTITION BY RANGE (at)",
        "CREATE TABLE rest PARTITION OF t DEFAULT",
    )
    worker, noon = database.worker(accepts=()), "1/2030-01-31T12:00:00"
    twins = {noon + ending: "twin" for ending in ("", "+00:00", ".000000Z", ".5Z")}
    assert database.store(worker, {f"{noon}Z": "a", f"{noon}.500000Z": "b"} | twins).keys() == twins.keys()
    assert database.store(worker, {f"{noon}.500000Z": None}) == {}
    assert database("SELECT * FROM t") == [(1, datetime(2030, 1, 31, 12, tzinfo=UTC), "a")]


@both
def test_a_copied_key_that_may_be_a_fill_replaces_no_row(database):
    """Nor is it refused if it has a row. The marks of `Cached` are no values."""
    database(
        "CREATE TABLE t (key text PRIMARY KEY, n int NOT NULL)", "INSERT INTO t VALUES ('a', 0), ('b', 0)"
    )
    worker = database.worker(columns=["n"])
    fills = {"a": {"n": 1}, "b": {}, "c": {"n": 1}, "d": {}, "e": b"\0holdfast:absent"}
    assert list(database.store(worker, fills, copied=True, ttl_ms=5)) == ["d"]
    assert database("SELECT * FROM t ORDER BY key") == [("a", 0), ("b", 0), ("c", 1)]
    database.store(worker, {"a": {"n": 2}}, copied=True)
    database.store(worker, {"b": {"n": 2}}, ttl_ms=5)
    after_resolve = database.worker(columns=["n"], copy="none")
    database.store(after_resolve, {"c": {"n": 3}}, copied=True, ttl_ms=5, refusal="earlier")
    assert database("SELECT * FROM t ORDER BY key") == [("a", 2), ("b", 2), ("c", 1)]


# ---- constraints ----


@both
@pytest.mark.parametrize("timing", ["", "DEFERRABLE INITIALLY DEFERRED"])
def test_a_row_is_not_refused_for_coming_before_the_one_that_it_needs(database, timing):
    """A child before its parent, or a unique value before it is freed. An orphan is refused."""
    database(f"CREATE TABLE t (key text PRIMARY KEY, name text UNIQUE, parent text REFERENCES t {timing})")
    worker = database.worker(columns=["name,parent"])
    database.store(worker, {"y": {"name": "taken"}})
    page = {"a": {"parent": "z"}, "b": {"name": "taken"}, "c": {"parent": "?"}, "y": {}, "z": {}}
    reasons = database.store(worker, page)
    assert list(reasons) == ["c"]
    assert "foreign key" in reasons["c"].lower()
    assert list(database.store(worker, {"z": None})) == ["z"]
    assert database("SELECT key FROM t ORDER BY key") == [("a",), ("b",), ("y",), ("z",)]


@sqlite
def test_clauses_and_triggers_of_sqlite_lose_no_row_silently(database):
    """REPLACE would delete the row of another key, IGNORE skips a row, and ROLLBACK ends the transaction."""
    trigger = "CREATE TRIGGER {0} BEFORE INSERT ON t WHEN new.key = '{0}' BEGIN SELECT RAISE({1}); END"
    database(
        "CREATE TABLE t (key text PRIMARY KEY, value text UNIQUE ON CONFLICT REPLACE)",
        trigger.format("c", "IGNORE"),
        trigger.format("d", "ROLLBACK, 'no'"),
    )
    reasons = database.store(database.worker(), {"a": "1", "b": "1", "c": "3", "d": "4", "e": "5"})
    assert sorted(reasons) == ["b", "c", "d"]
    assert database("SELECT * FROM t") == [("a", "1"), ("e", "5")]


@postgresql
def test_a_trigger_or_the_size_of_an_index_refuses_only_its_row(database):
    """Their errors are not of the classes for data and constraints."""
    database(
        "CREATE TABLE t (key text PRIMARY KEY, value text UNIQUE)",
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no' USING ERRCODE = 'XY001';"
        " END $$",
        "CREATE TRIGGER f BEFORE INSERT ON t FOR EACH ROW WHEN (new.key = 'b') EXECUTE FUNCTION f()",
    )
    reasons = database.store(database.worker(), {"a": "1", "b": "2", "c": os.urandom(5000).hex()})
    assert (sorted(reasons), database("SELECT key FROM t")) == (["b", "c"], [("a",)])


@both
def test_an_update_that_a_trigger_skips_is_refused_unless_the_row_has_the_value(database):
    """Triggers freeze rows, and suppress updates that change nothing."""
    database("CREATE TABLE t (key text PRIMARY KEY, n numeric(5, 2))")
    when = "TRIGGER f BEFORE UPDATE ON t FOR EACH ROW WHEN (old.key = 'frozen' OR old.n = new.n)"
    if database.is_sqlite:
        database(f"CREATE {when} BEGIN SELECT RAISE(IGNORE); END")
    else:
        database(
            "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
            f"CREATE {when} EXECUTE FUNCTION f()",
        )
    worker = database.worker(columns=["n"])
    assert database.store(worker, {key: {"n": 1} for key in ("frozen", "same", "other")}) == {}
    reasons = database.store(worker, {"frozen": {"n": 2}, "same": {"n": 1}, "other": {"n": 2}})
    assert reasons == {"frozen": "a trigger, rule or policy of the table has skipped the row"}


@postgresql
@pytest.mark.parametrize("kind", ["smallserial", "smallint GENERATED ALWAYS AS IDENTITY"])
def test_an_update_takes_no_number_from_a_sequence(database, kind):
    """An upsert does, so a busy job would use up an integer column within days."""
    database(f"CREATE TABLE t (id {kind} PRIMARY KEY, cells text UNIQUE, place text)")
    worker = database.worker(columns=["place"], key=column_of("cells"))
    for keys in ("a", "a", "ab", "abc"):
        assert database.store(worker, {key: {"place": keys} for key in keys}) == {}
    assert database("SELECT * FROM t ORDER BY id") == [(1, "a", "abc"), (2, "b", "abc"), (3, "c", "abc")]


@both
def test_a_job_that_only_updates_needs_nothing_for_other_columns(database):
    """As for a counter in a table of the application. It neither adds nor deletes a row."""
    database(
        "CREATE TABLE t (id int PRIMARY KEY, title text NOT NULL, value int)",
        "INSERT INTO t VALUES (1, 'one', 0), (2, 'two', 0)",
    )
    worker = database.worker(only_updates=True)
    reasons = database.store(worker, {"1": "5", "01": "6", "2": None, "3": "7"})
    assert (sorted(reasons), "no row" in reasons["3"]) == (["01", "2", "3"], True)
    assert list(database.store(worker, {"2": "8", "4": "9"}, copied=True, ttl_ms=5)) == ["4"]
    assert database("SELECT * FROM t ORDER BY id") == [(1, "one", 5), (2, "two", 0)]


@postgresql
def test_a_reason_shows_no_column_that_the_job_does_not_write(database):
    """Whoever may read the key can read the reason."""
    database(
        "CREATE TABLE t (key text PRIMARY KEY, value text CHECK (value <> ''), pin text DEFAULT 'secret')"
    )
    assert "secret" not in database.store(database.worker(), {"k": ""})["k"]


# ---- tables and databases that take no rows ----


@both
@pytest.mark.parametrize(
    ("definition", "more", "message"),
    [
        ("other (key text)", {}, "has no table t: create it, or use --create-table"),
        ("t (key text)", {"table": "Holdfast_Positions"}, "is where jobs keep their positions"),
        ("t (key text, value text)", {}, "has no primary key"),
        (
            "t (key text PRIMARY KEY, value text, a int NOT NULL, b int NOT NULL)",
            {},
            "column a .* applies to b",
        ),
        ("t (key text, value text)", {"key": column_of("key")}, "column key of table t has no unique index"),
        ("t (key text PRIMARY KEY, n int)", {}, "has no column value: .* It has: key, n"),
        ("t (key text PRIMARY KEY, n int)", {"columns": ["m"]}, "has no column m; it has: key, n"),
        ("t (key text PRIMARY KEY, n int)", {"columns": ["key,n"]}, "gets the key"),
        ("t (key text PRIMARY KEY, value text, n int NOT NULL)", {}, "column n of table t is NOT NULL"),
    ],
)
def test_a_table_that_cannot_work_is_named_at_once(database, definition, more, message):
    """Before any row is taken, and nothing is left in the database."""
    database(f"CREATE TABLE {definition}")
    with pytest.raises(Unusable, match=message):
        database.worker(**more)
    assert not sql.inspect(database.engine).has_table("holdfast_positions")


@sqlite
@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("mysql://u:secret@h/d", "does not support mysql"),
        ("secret", "must have a form such as"),
        ("postgresql://u:x@secret@h/d", "%40"),
        ("sqlite://", "in memory"),
        ("sqlite:///{}/missing.db", "cannot find a database at"),
        ("postgresql://u:secret@/d?host={}", "cannot connect to the database: .*No such file"),
    ],
)
def test_a_destination_that_cannot_work_is_named_without_its_password(database, tmp_path, url, message):
    """SQLite would create a file at a mistaken path."""
    with pytest.raises(Unusable, match=message) as raised:
        database.worker(url=url.format(tmp_path))
    assert "secret" not in str(raised.value).replace(str(tmp_path), "")


@sqlite
def test_a_missing_driver_is_named(database, monkeypatch):
    """With the command that installs it."""
    monkeypatch.setitem(sys.modules, "psycopg", None)
    with pytest.raises(Unusable, match="pip install 'psycopg"):
        database.worker(url="postgresql:///any")


@pytest.mark.parametrize(
    ("database", "change", "message"),
    [
        ("postgresql", "ALTER TABLE t ALTER n TYPE numeric(5, 1)", "table t has changed"),
        ("postgresql", "ALTER TABLE t ADD m int NOT NULL", "table t has changed"),
        ("postgresql", "ALTER TABLE t DROP CONSTRAINT t_pkey", "no unique or exclusion constraint"),
        ("postgresql", "DROP TABLE t", "does not exist"),
        ("sqlite", "ALTER TABLE t RENAME n TO m", "table t has changed"),
        ("sqlite", "DROP TABLE t", "table t has changed"),
    ],
    indirect=["database"],
)
def test_a_table_that_changes_refuses_no_row(database, change, message):
    """Nor does it get a row that was checked for the old columns."""
    database("CREATE TABLE t (key text PRIMARY KEY, n numeric(5, 2))")
    worker = database.worker(columns=["n"])
    database(change)
    with pytest.raises(Unusable, match=message):
        database.store(worker, {"k": {"n": 1.25}})


@pytest.mark.parametrize(
    ("database", "setting", "message"),
    [
        ("postgresql", "SET default_transaction_read_only = on", "read-only"),
        ("sqlite", "PRAGMA query_only = ON", "readonly"),
        ("sqlite", "PRAGMA max_page_count = 1", "full"),
    ],
    indirect=["database"],
)
def test_a_database_that_is_read_only_or_full_refuses_no_row(database, setting, message):
    """The next claim goes on."""
    database(KEY_AND_VALUE)
    worker = database.worker()
    worker.table._driver.execute(setting)
    worker.table._driver.commit()
    with pytest.raises(Unusable, match=message):
        database.store(worker, {"k": "v" * 100_000})
    assert database.store(database.worker(), {"k": "v"}) == {}


@sqlite
def test_a_file_that_was_deleted_takes_no_rows(database):
    """With a write-ahead log, SQLite would go on writing to it."""
    database(KEY_AND_VALUE)
    worker = database.worker()
    os.remove(database.engine.url.database)  # noqa: PTH107
    with pytest.raises(Unusable, match="deleted or replaced"):
        database.store(worker, {"k": "v"})


@postgresql
def test_a_server_that_is_silent_ends_the_call_and_its_thread(database, monkeypatch):
    """Its kernel still answers, so no limit of TCP applies."""
    database(KEY_AND_VALUE)
    worker = database.worker()
    os.kill(process := worker.table._driver.info.backend_pid, signal.SIGSTOP)
    try:
        worker._rows_of = lambda *_: monkeypatch.setattr(connections, "SILENCE_S", 0.2) or []
        with pytest.raises(Unusable, match="has not answered"):
            database.store(worker, {"k": "v"})
        database.run(worker.close())
        assert worker._running.done()
    finally:
        os.kill(process, signal.SIGCONT)


@postgresql
def test_a_page_that_takes_too_long_is_stored_in_parts(database):
    """Otherwise slow triggers would make the job repeat it for ever."""
    database(
        KEY_AND_VALUE,
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF (SELECT count(*) FROM page) > 2"
        " THEN PERFORM pg_cancel_backend(pg_backend_pid()), pg_sleep(9); END IF; RETURN NULL; END $$",
        "CREATE TRIGGER f AFTER INSERT ON t REFERENCING NEW TABLE AS page EXECUTE FUNCTION f()",
    )
    assert database.store(database.worker(), dict.fromkeys("abcdefghij", "v")) == {}
    assert database("SELECT count(*) FROM t") == [(10,)]


@postgresql
def test_transactions_grow_again_after_one_was_cancelled(database):
    """Otherwise each row would have its own, until the job starts again."""
    database(
        KEY_AND_VALUE,
        "CREATE SEQUENCE calls",
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF nextval('calls') = 1"
        " THEN PERFORM pg_cancel_backend(pg_backend_pid()), pg_sleep(9); END IF; RETURN NULL; END $$",
        "CREATE TRIGGER f AFTER INSERT ON t EXECUTE FUNCTION f()",
    )
    worker = database.worker()
    for _ in range(4):
        before = worker.table.position
        database.store(worker, dict.fromkeys("abcd", "v"))
    assert worker.table.position == before + 1


# ---- other writers ----


@postgresql
def test_a_locked_row_holds_up_no_other(database, monkeypatch):
    """Its write or removal is put off. A locked table puts off no row."""
    monkeypatch.setattr("holdfast_worker.write_behind.database.postgresql.LOCK_MS", 20)
    database(KEY_AND_VALUE, "INSERT INTO t VALUES ('a', 'old'), ('b', 'old'), ('c', 'old')")
    worker, page = database.worker(), {"a": "new", "b": None, "c": "new", "d": "new"}
    with database.engine.connect() as other:
        other.exec_driver_sql("BEGIN; SELECT FROM t WHERE key < 'c' FOR UPDATE")
        reasons = database.store(worker, page)
        assert reasons == dict.fromkeys(
            "ab", "another transaction keeps the row locked, or one that it needs"
        )
        assert database("SELECT key FROM t WHERE value = 'new' ORDER BY key") == [("c",), ("d",)]
        other.exec_driver_sql("COMMIT")
        assert database.store(worker, page) == {}
        other.exec_driver_sql("BEGIN; LOCK TABLE t")
        with pytest.raises(Unusable, match="locked"):
            database.store(worker, page)


@both
def test_a_claim_fences_the_worker_before(database):
    """Also if the new one has stored nothing yet: it may have taken a later value."""
    database(KEY_AND_VALUE)
    frozen, successor = database.worker(), database.worker()
    with pytest.raises(Unusable, match="position row has changed"):
        database.store(frozen, {"k": "older"})
    assert database.store(successor, {"other": "v"}) == {}
    assert database("SELECT key FROM t") == [("other",)]


@both
def test_a_position_that_has_gone_back_fences_its_own_writer(database):
    """As after a restore, or the failover to a replica that lags."""
    database(KEY_AND_VALUE)
    database.store(worker := database.worker(), {"k": "v"})
    database("UPDATE holdfast_positions SET position = position - 1")
    with pytest.raises(Unusable, match="position row has changed"):
        database.store(worker, {})


@sqlite
def test_a_claim_accepts_no_position_below_the_one_that_was_checked(database):
    """The database may be restored between the two."""
    database(KEY_AND_VALUE)
    database.store(database.worker(), {"k": "v"})
    with closing(Table(database.url, Mapping("t"), b"", creates=False)) as table:
        seen = table.open()
        database("UPDATE holdfast_positions SET position = 0")
        with pytest.raises(Unusable, match="position row has changed"):
            table.claim(seen, "default/job", "term")


@postgresql
def test_a_claim_ends_the_open_transaction_of_a_frozen_worker(database):
    """It holds the lock on the position row."""
    database(KEY_AND_VALUE)
    frozen = database.worker().table
    frozen._dialect.begin(frozen._connection)
    frozen._connection.exec_driver_sql("UPDATE holdfast_positions SET position = position + 1")
    assert database.store(database.worker(), {"k": "v"}) == {}


# ---- comparisons ----


@both
def test_a_comparison_reads_every_key_once_and_tells_which_rows_differ(database):
    """Keys have two columns. A value that the database cannot read differs, and hides no other."""
    database(
        "CREATE TABLE t (a integer, b text, value inet, PRIMARY KEY (a, b))",
        "INSERT INTO t VALUES (10, 'x/y', '::1'), (9, 'y', '::1'), (9, 'x', '::1')",
    )
    table = database.worker().table
    first, last = reading.keys_after(table, (), 2)
    assert (first, reading.keys_after(table, last, 2)) == ([b"p/9/x", b"p/9/y"], ([b"p/10/x%2Fy"], None))

    values = {
        b"9/x": b"::1",
        b"9/y": b"no address",
        b"10/x%2Fy": None,
        b"1/a": b"::1",
        b"2/a": None,
        b"3": b"",
    }
    found = reading.likenesses(table, [Change(EventKind.PUT, b"p/" + k, v, 1) for k, v in values.items()])
    assert found == ["same", "other", "other", "missing", "same", "impossible"]


@sqlite
def test_a_write_that_fails_is_not_tried_again_before_each_removal(database):
    """Each try of a bad row costs transactions, and a page may have thousands of such rows."""
    database("CREATE TABLE t (key text PRIMARY KEY, value text REFERENCES t)")
    worker, tried = database.worker(), []
    store = worker.table.store
    worker.table.store = lambda rows: tried.extend(row.key for row in rows) or store(rows)
    orphan = Change(EventKind.PUT, b"p/orphan", b"missing", 1)
    removals = [Change(EventKind.DELETED, b"p/%d" % at, None, 2 + at) for at in range(16)]
    assert database.run(worker.store([orphan, *removals], {}, removals)).keys() == {orphan.key}
    assert tried.count(orphan.key) < len(removals)
