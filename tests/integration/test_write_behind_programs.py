"""The rows that programs get through `Cached`: with the tables of an ORM, and with their own loaders."""
# ruff: noqa: F811 - the fixture is imported

import copy
import json
import subprocess
import sys
from dataclasses import dataclass
from datetime import datetime
from typing import TypedDict
from uuid import UUID

import msgspec
import pytest
from holdfast.errors import InvalidError
from holdfast.patterns import BadValueError, Cached
from holdfast.patterns._values.codec import Codec
from holdfast.testing import FakeClient

from tests.integration.test_write_behind_tables import KEY_AND_VALUE, database, sqlite  # noqa: F401

pytestmark = sqlite

ID = UUID(int=171)
ORDER = {"ref": str(ID), "at": "2030-01-31T13:00:00.12+01:00", "slot": "12:30", "day": "20300131"}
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


@pytest.mark.slow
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


def test_a_key_that_an_orm_would_not_find_is_refused_with_its_spelling(database):
    """It would get a second row."""
    database("CREATE TABLE t (id CHAR(32) PRIMARY KEY)")
    assert ID.hex in database.store(database.worker(accepts=()), {str(ID): "", ID.hex: ""})[str(ID)]
    assert database("SELECT * FROM t") == [(ID.hex,)]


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

    def __init__(self, database, columns=()):
        self.database, self.client = database, FakeClient()
        self.worker = database.worker(columns=columns, accepts=())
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


def test_the_advice_for_a_row_as_a_dict_works(database):
    """Its loader has a return type already."""
    database(KEY_AND_VALUE)
    program, row = Program(database, ["value=at"]), {"at": datetime.fromisoformat(ORDER["at"])}
    with pytest.raises(BadValueError, match="TypedDict"):
        program.save(program.cache(dict), "k", row)
    assert program.save(program.cache(Visit), "k", row) == ""
