"""Empty databases of each kind, and the tables of write-behind in them."""

from __future__ import annotations

import json

import pytest
import sqlalchemy as sql
from holdfast import EventKind
from holdfast.changes import Change
from holdfast_worker.sql_names import table_of
from holdfast_worker.write_behind.mapping import Mapping, fields_of
from holdfast_worker.write_behind.storing import Storing
from holdfast_worker.write_behind.table import Table

both = pytest.mark.parametrize("database", ["postgresql", "sqlite"], indirect=True)
postgresql = pytest.mark.parametrize("database", ["postgresql"], indirect=True)
sqlite = pytest.mark.parametrize("database", ["sqlite"], indirect=True)
AS_IT_IS = {"no_parameters": True}
KEY_AND_VALUE = "CREATE TABLE t (key text PRIMARY KEY, value text)"


class Database:
    """An empty database, and the workers that write it."""

    def __init__(self, url, runner):
        self.url, self.run, self.workers = url, runner.run, []
        self.is_sqlite = url.startswith("sqlite")
        self.engine = sql.create_engine(url, isolation_level="AUTOCOMMIT", poolclass=sql.NullPool)

    def __call__(self, *statements):
        with self.engine.connect() as connection:
            results = [connection.exec_driver_sql(each, execution_options=AS_IT_IS) for each in statements]
            return [tuple(row) for row in results[-1]] if results[-1].returns_rows else None

    def worker(self, table="t", columns=(), *, creates=False, copy="careful", url=None, **more):
        schema, name = table_of(table)
        mapping = Mapping(name, schema, sources=fields_of(columns), **more)
        found = Table(url or self.url, mapping, b"p/", creates=creates)
        self.workers.append(worker := Storing(found, copy))
        found.claim(self.run(worker.call(found.open)), "default/job", "term")
        return worker

    def store(self, worker, values, **fields):
        """values: by key; None removes. Returns the reasons."""
        changes = [
            Change(EventKind.PUT, b"p/" + key.encode(errors="surrogateescape"), encoded(value), 1, **fields)
            for key, value in values.items()
        ]
        refusals = self.run(worker.store(changes))
        return {key[2:].decode(errors="surrogateescape"): each.reason for key, each in refusals.items()}


def encoded(value):
    if isinstance(value, dict):
        return json.dumps(value).encode()
    return value.encode() if isinstance(value, str) else value
