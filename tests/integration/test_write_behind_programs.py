"""The rows that programs get through `Cached`: with the tables of an ORM, and with their own loaders."""

import copy
import json
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import datetime
from typing import TypedDict
from uuid import UUID, uuid4

import attrs
import msgspec
import pydantic
import pytest
import sqlalchemy as sql
from holdfast.errors import InvalidError
from holdfast.patterns import BadValueError, Cached
from holdfast.patterns._values.codec import Codec
from holdfast.testing import FakeClient

from tests.integration.databases import KEY_AND_VALUE, both, sqlite

pytestmark = pytest.mark.slow

ID = UUID(int=171)
ORDER = {"ref": str(ID), "at": "2030-01-31T13:00:00.12+00:00", "slot": "12:30", "day": "20300131"}
DOCUMENTS = ["12", "text", {"é😀": [1.5, None], "b": {}}, True]
DJANGO = """
import json, sys, django
from django.conf import settings
from django.db import connection, models
from django.db.migrations.recorder import MigrationRecorder

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}
settings.configure(USE_TZ=True, DATABASES={"default": database})
django.setup()

class Order(models.Model):
    ref, at, data = models.UUIDField(), models.DateTimeField(), models.JSONField()
    slot, day = models.TimeField(), models.DateField()
    class Meta:
        app_label, db_table = "shop", "t"

MigrationRecorder(connection).ensure_schema()
with connection.schema_editor() as editor:
    editor.create_model(Order)
for key, fields in json.loads(sys.argv[2]).items():
    Order(key, **fields).save()
"""


@sqlite
def test_the_tables_of_django_get_the_text_that_django_writes(database):
    """Its filters compare that text. An older job goes on as it did, and says so."""
    values = {str(key): ORDER | {"data": data} for key, data in enumerate(DOCUMENTS, 1)}
    path = database.engine.url.database
    subprocess.run([sys.executable, "-c", DJANGO, path, json.dumps(values)], check=True, timeout=120)
    expected = database("SELECT * FROM t")
    database("DELETE FROM t")
    assert database.store(database.worker(columns=[*ORDER, "data"], accepts=()), values) == {}
    assert database("SELECT * FROM t") == expected

    database.store(old := database.worker(columns=[*ORDER, "data"]), values)
    assert database("SELECT at FROM t WHERE id = 1") == [(ORDER["at"],)]
    assert "other-spellings" in " ".join(old.table.unsafe)


ZONES = """
import asyncio, dataclasses, json, sys, django
from datetime import datetime
from django.conf import settings
from django.db import connection, models
from django.db.migrations.recorder import MigrationRecorder
from holdfast.patterns import Cached
from holdfast.testing import FakeClient

path, uses_zones, zone, times = json.loads(sys.argv[1])
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": path, "TIME_ZONE": zone}
settings.configure(USE_TZ=uses_zones, TIME_ZONE="Asia/Tokyo", DATABASES={"default": database})
django.setup()

class Visit(models.Model):
    at = models.DateTimeField()
    class Meta:
        app_label, db_table = "shop", "t"

@dataclasses.dataclass
class Row:
    at: datetime

async def written(row):
    await (client := FakeClient()).changes.create("db", stores=True)
    cache = Cached(client, prefix="p/", ttl=600, serializer=Row, write_behind=True, cache_timeout=30)
    await cache.set(1, row)
    assert await cache.get(1) == row
    return (await client.get("p/1")).value.decode()

MigrationRecorder(connection).ensure_schema()
with connection.schema_editor() as editor:
    editor.create_model(Visit)
for key in ("1", "2"):
    Visit(key, times[key]).save()
print(json.dumps({key: asyncio.run(written(Row(datetime.fromisoformat(at)))) for key, at in times.items()}))
"""
AWARE, NAIVE = ["2030-01-31T12:00:00Z", "2030-07-31T12:00:00+05:30"], ["2030-01-31T12:00", "2030-07-31T12:00"]


@sqlite
@pytest.mark.parametrize(
    ("uses_zones", "zone", "times"),
    [
        (True, None, AWARE + NAIVE),
        (True, "Europe/Paris", [*AWARE, *NAIVE, "2030-10-27T01:30:00Z"]),
        (False, None, NAIVE + AWARE),
    ],
)
def test_a_time_is_stored_in_the_zone_of_djangos_database(database, uses_zones, zone, times):
    """The first two get Django's rows. The others would come back as another time, and are refused."""
    times = {str(key): at for key, at in enumerate(times, 1)}
    given = json.dumps([database.engine.url.database, uses_zones, zone, times])
    values = json.loads(subprocess.check_output([sys.executable, "-c", ZONES, given], timeout=120))
    expected = database("SELECT * FROM t")
    database("DELETE FROM t")
    worker = database.worker(columns=["at"], accepts=())
    assert database.store(worker, values).keys() == times.keys() - {"1", "2"}
    assert database("SELECT * FROM t") == expected
    assert "lose its time zone" in database.store(worker, {"9": {"at": AWARE[1]}})["9"]


@sqlite
def test_the_tables_of_sqlalchemy_get_the_times_that_it_writes(database):
    """Or `at >= noon` would miss the row of noon. A zone or an interval does not fit its DATETIME."""
    columns = sql.Column("at", sql.DateTime), sql.Column("slot", sql.Time), sql.Column("day", sql.Date)
    table = sql.Table("t", sql.MetaData(), sql.Column("id", sql.Integer, primary_key=True), *columns)
    noon = datetime.fromisoformat("2030-01-31T12:00Z")
    with database.engine.connect() as connection:
        table.create(connection)
        connection.execute(table.insert().values(id=1, at=noon, slot=noon.time(), day=noon.date()))
    expected = database("SELECT * FROM t")
    database("DELETE FROM t")
    times = {"1": noon.isoformat(), "2": "2030-01-31T12:00+02:00", "3": "P400D"}
    values = {key: {"at": at, "slot": "12:00", "day": "20300131"} for key, at in times.items()}
    assert database.store(database.worker(columns=["at,slot,day"], accepts=()), values).keys() == {"2", "3"}
    assert database("SELECT * FROM t") == expected


@sqlite
def test_a_key_that_an_orm_would_not_find_is_refused_with_its_spelling(database):
    """It would get a second row."""
    database("CREATE TABLE t (id CHAR(32) PRIMARY KEY)")
    assert ID.hex in database.store(database.worker(accepts=()), {str(ID): "", ID.hex: ""})[str(ID)]
    assert database("SELECT * FROM t") == [(ID.hex,)]


@sqlite
def test_an_older_job_reports_the_quotes_that_it_stores(database):
    """But only when it has met some."""
    database(KEY_AND_VALUE)
    worker = database.worker()
    for value, count in (("Ann", 0), ('"Ann"', 1), (Codec(str, None).encode_bare("Ann", b"k"), 1)):
        database.store(worker, {"k": value})
        worker.table.look_around()
        assert len(worker.table.unsafe) == count


class Program:
    """Caches on one fake cluster, and a job."""

    def __init__(self, database, columns=(), accepts=()):
        self.database, self.client = database, FakeClient()
        self.worker = database.worker(columns=columns, accepts=accepts)
        database.run(self.client.changes.create("db", stores=True))

    def cache(self, kind, load=None):
        return Cached(
            self.client, prefix="p/", ttl=600, load=load, serializer=kind, write_behind=True, cache_timeout=30
        )

    def save(self, cache, key, value):
        """Returns the refusals."""
        changes, run = [], self.database.run
        run(cache.set(key, value))
        run(self.client.changes.follow("db", lambda page: changes.extend(page.changes), once=True))
        return " ".join(each.reason for each in run(self.worker.store(changes)).values())


@dataclass
class User:
    name: str
    mail: str | None = None


class Renamed(msgspec.Struct):
    name: str
    email: str | None = msgspec.field(default=None, name="mail")


@dataclass
class Account:
    user: User


@dataclass
class Complete:
    name: str
    mail: str | None


@pytest.mark.parametrize("loaded", [User("Ann"), Renamed("Ann"), Account(User("Ann"))], ids=repr)
@sqlite
def test_a_field_that_the_loader_leaves_out_empties_no_column(database, loaded):
    """Whichever process has loaded or last saved the value, and also if it has left the cache since."""
    database(KEY_AND_VALUE, "INSERT INTO t VALUES ('full', 'a@b'), ('empty', NULL)")
    program = Program(database, ["value=user.mail" if type(loaded) is Account else "value=mail"])
    first, second, third = (program.cache(type(loaded), lambda _: loaded) for _ in range(3))
    database.run(first.get("full"))
    for cache in (second, third):
        assert "loader" in program.save(cache, "full", copy.copy(database.run(cache.get("full"))))
    program.client.evict("p/full")
    assert "loader" in program.save(first, "full", loaded)
    assert program.save(first, "empty", loaded) == program.save(first, "new", loaded) == ""
    assert dict(database("SELECT * FROM t")) == {"full": "a@b", "empty": None, "new": None}


@sqlite
def test_none_empties_a_column_that_was_loaded_or_written(database):
    """A program whose loader has been completed does not take over the None of the former one."""
    database(KEY_AND_VALUE)
    program = Program(database, ["value=mail"])
    cache = program.cache(User, {"k": User("Ann"), "other": User("Bob", "b@c")}.get)
    program.save(cache, "k", database.run(cache.get("k")))
    assert database.run(program.cache(Complete, lambda _: Complete("Ann", "a@b")).get("k")).mail == "a@b"

    assert program.save(cache, "k", User("Ann", "a@b")) == program.save(cache, "k", User("Ann")) == ""
    database("INSERT INTO t VALUES ('other', 'b@c')")
    database.run(cache.get("other"))
    assert program.save(cache, "other", User("Bob")) == ""
    assert database("SELECT value FROM t") == [(None,), (None,)]


@dataclass
class Member:
    name: str
    admin: bool = False
    tags: list[str] = field(default_factory=list)
    token: UUID = field(default_factory=uuid4)


class MemberStruct(msgspec.Struct):
    name: str
    admin: bool = False
    tags: list[str] = []
    token: UUID = msgspec.field(default_factory=uuid4)


@attrs.define
class MemberAttrs:
    name: str
    admin: bool = False
    tags: list[str] = attrs.Factory(list)
    token: UUID = attrs.Factory(uuid4)


class MemberModel(pydantic.BaseModel):
    name: str
    admin: bool = False
    tags: list[str] = []
    token: UUID = pydantic.Field(default_factory=uuid4)


@dataclass
class MemberHook:
    name: str
    admin: bool = False
    tags: list[str] | None = None
    token: UUID | None = None

    def __post_init__(self):
        self.tags, self.token = self.tags or [], self.token or uuid4()


@pydantic.dataclasses.dataclass
class MemberChecked:
    name: str
    admin: bool = pydantic.Field(default=False)
    tags: list[str] = pydantic.Field(default_factory=list)
    token: UUID = pydantic.Field(default_factory=uuid4)


members = pytest.mark.parametrize(
    "kind", [Member, MemberStruct, MemberAttrs, MemberModel, MemberHook, MemberChecked]
)


class Members(Program):
    """A table with the row `k`, and a loader that leaves out one field or none."""

    def __init__(self, database, kind, omitted="", accepts=()):
        database(
            "CREATE TABLE t (key text PRIMARY KEY, name text, admin boolean, tags json, token text)",
            f"""INSERT INTO t VALUES ('k', 'Ann', true, '["a", "b"]', '{ID}')""",
        )
        super().__init__(database, ["name,admin,tags,token"], accepts)
        self.kind, self.omitted = kind, omitted

    def row(self, key):
        query = f"SELECT name, admin, CAST(tags AS text), token FROM t WHERE key = '{key}'"
        ((name, admin, tags, token),) = self.database(query)
        return {"name": name, "admin": bool(admin), "tags": json.loads(tags), "token": UUID(token)}

    def process(self):
        return self.cache(
            self.kind,
            lambda key: self.kind(**{n: it for n, it in self.row(key).items() if n != self.omitted}),
        )

    def change(self, cache, key, between=lambda: None, **changes):
        """Makes a new object, so no model knows which fields the loader gave."""
        value = self.database.run(cache.get(key))
        between()
        fields = {name: getattr(value, name) for name in ("name", "admin", "tags", "token")}
        return self.save(cache, key, self.kind(**fields | changes))


@both
@members
@pytest.mark.parametrize("omitted", ["admin", "tags", "token"])
def test_a_default_that_the_loader_leaves_in_place_resets_no_column(database, kind, omitted):
    """Whoever has loaded or last saved the value, and also if it was evicted or loaded again since."""
    program = Members(database, kind, omitted)
    row, first, second = program.row("k"), program.process(), program.process()

    def evict():
        program.client.evict("p/k")

    def reload():
        evict()
        database.run(second.get("k"))

    database.run(first.get("k"))
    for cache, between in ((second, list), (program.process(), list), (first, evict), (first, reload)):
        assert f"left out the field {omitted}" in program.change(cache, "k", between, name="Bea")
    assert program.row("k") == row


@both
@members
def test_defaults_are_written_if_the_loader_fills_every_field(database, kind):
    """Those that stay, those that are set again, and those of a new object."""
    program = Members(database, kind)
    cache = program.process()
    assert program.change(cache, "k", name="Bea") == ""
    for between in (list, lambda: program.client.evict("p/k")):
        for step in ({"admin": False, "tags": []}, {"name": "Cy"}, {"admin": True, "tags": ["c"]}):
            program.client.evict("p/k")
            changes = step | {"token": uuid4()} if "admin" in step else step
            assert program.change(cache, "k", between, **changes) == ""
            assert program.row("k").items() >= changes.items()
    for key, writer in (("new", cache), ("k", program.process())):
        assert program.save(writer, key, value := kind(name="Dan")) == ""
        assert program.row(key) == {"name": "Dan", "admin": False, "tags": [], "token": value.token}


@sqlite
@members
@pytest.mark.parametrize("read", [(), ("plain",), ("k",), ("plain", "k")])
def test_a_default_is_written_whatever_the_process_has_read(database, kind, read):
    """The row `plain` has nothing but defaults."""
    program = Members(database, kind)
    database(f"INSERT INTO t VALUES ('plain', 'Bob', false, '[]', '{ID}')")
    database.run((cache := program.process()).get_many(read))
    assert program.save(cache, "k", kind(name="Ann", admin=False, tags=[], token=ID)) == ""
    assert program.row("k") == {"name": "Ann", "admin": False, "tags": [], "token": ID}


@sqlite
def test_a_loader_that_fails_neither_stops_a_write_nor_opens_the_breaker(database):
    """Many raise for a key that has no row yet."""
    program = Members(database, Member)
    cache = program.process()
    assert [program.save(cache, f"new {number}", Member("Dan")) for number in range(9)] == [""] * 9
    assert database.run(cache.get("k")).name == "Ann"


@both
def test_a_default_that_the_loader_gives_for_null_is_written(database):
    """As by `tags or []`."""
    database("CREATE TABLE t (key text PRIMARY KEY, tags json)", "INSERT INTO t VALUES ('k', NULL)")
    program = Program(database, ["tags"])
    cache = program.cache(Member, lambda _: Member("Ann", tags=[]))
    assert program.save(cache, "k", database.run(cache.get("k"))) == ""
    assert database("SELECT CAST(tags AS text) FROM t") == [("[]",)]


@dataclass
class Note:
    value: str
    at: str = field(default_factory=lambda: "the present time")


@sqlite
def test_a_timestamp_that_its_trigger_has_set_since_the_load_refuses_no_write(database):
    """The second save comes before the first has invalidated the key."""
    database(
        "CREATE TABLE t (key text PRIMARY KEY, value text, at text DEFAULT CURRENT_TIMESTAMP)",
        "INSERT INTO t VALUES ('k', '', 'long ago')",
        "CREATE TRIGGER f AFTER UPDATE OF value ON t BEGIN UPDATE t SET at = 'now' WHERE key = new.key; END",
    )
    program = Program(database, ["value,at"])
    cache = program.cache(Note, lambda _: Note(*database("SELECT value, at FROM t")[0]))
    at = database.run(cache.get("k")).at
    assert [program.save(cache, "k", Note(value, at)) for value in "12"] == ["", ""]
    assert database("SELECT value, at FROM t") == [("2", "now")]


@sqlite
@pytest.mark.parametrize("accepts", [None, ("unloaded-defaults",)])
def test_a_job_that_accepts_defaults_writes_them(database, accepts):
    """An older one says so."""
    program = Members(database, Member, "admin", accepts)
    assert program.change(program.process(), "k", name="Bea") == ""
    assert not program.row("k")["admin"]
    program.worker.table.look_around()
    assert ("unloaded-defaults" in " ".join(program.worker.table.unsafe)) == (accepts is None)


@both
@pytest.mark.parametrize("column", ["value=user", ""])
def test_a_default_inside_json_resets_nothing(database, column):
    """The other parts of the document may change."""
    values = {"full": {"name": "Ann", "mail": "a@b"}, "empty": {"name": "Ann"}}
    database("CREATE TABLE t (key text PRIMARY KEY, value json)")
    for key, user in values.items():
        database(f"INSERT INTO t VALUES ('{key}', '{json.dumps(user if column else {'user': user})}')")
    program = Program(database, [column] if column else [])
    cache = program.cache(Account, lambda _: Account(User("Ann")))
    database.run(cache.get_many(values))
    assert "left out the field user.mail" in program.save(cache, "full", Account(User("Bea")))
    assert program.save(cache, "empty", Account(User("Bea"))) == ""
    assert database("SELECT key FROM t WHERE CAST(value AS text) LIKE '%Bea%'") == [("empty",)]


@sqlite
@pytest.mark.parametrize("kind", [list[User], dict[int, User]], ids=["list", "dict"])
def test_a_default_of_an_item_resets_nothing(database, kind):
    """With a complete loader, an item may take the place of one that had no default."""

    def made(*users):
        return list(users) if kind == list[User] else dict(enumerate(users))

    users, stored = (User("Ann", "a@b"), User("Bob")), "SELECT value FROM t"
    text = msgspec.json.encode(made(*users)).decode()
    database(KEY_AND_VALUE, f"INSERT INTO t VALUES ('a', '{text}'), ('b', '{text}')")
    program = Program(database)
    cache = program.cache(kind, lambda _: made(User("Ann"), User("Bob")))
    assert "left out the field 0.mail" in program.save(cache, "a", database.run(cache.get("a")))
    database.run((cache := program.cache(kind, lambda _: made(*users))).get("b"))
    assert program.save(cache, "b", made(users[1])) == ""
    assert [msgspec.json.decode(it, type=kind) for (it,) in database(stored)] == [
        made(*users),
        made(users[1]),
    ]


@sqlite
def test_a_tuple_is_the_key_for_several_columns(database):
    """The loader gets the tuple."""
    database("CREATE TABLE t (id int, path text, value text, PRIMARY KEY (id, path))")
    program, key = Program(database), (7, "a/b%2F")
    cache = program.cache(str, {key: "loaded"}.get)
    assert program.save(cache, key, "v") == ""
    assert database("SELECT * FROM t") == [(*key, "v")]
    database.run(cache.invalidate(key))
    assert database.run(cache.get(key)) == "loaded"
    with pytest.raises(InvalidError, match="a part of the key"):
        database.run(cache.remove((7, None)))


class Visit(TypedDict):
    at: datetime


@sqlite
def test_the_advice_for_a_row_as_a_dict_works(database):
    """Its loader has a return type already."""
    database(KEY_AND_VALUE)
    program, row = Program(database, ["value=at"]), {"at": datetime.fromisoformat(ORDER["at"])}
    with pytest.raises(BadValueError, match="TypedDict"):
        program.save(program.cache(dict), "k", row)
    assert program.save(program.cache(Visit), "k", row) == ""
