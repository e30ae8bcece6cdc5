"""What a log shows of a database's error."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest
from holdfast_worker.connections import database_failure


@pytest.mark.parametrize(
    ("statement", "logged"),
    [
        ("INSERT INTO missing VALUES ('anna')", "no such table: missing"),
        ("INSERT INTO users (age) VALUES ('anna')", "table users has no column named age"),
        ("SELECT json_extract('{}', 'anna')", "OperationalError SQLITE_ERROR"),
    ],
)
def test_a_log_has_the_faults_of_a_schema_but_no_row(statement, logged):
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE users (name)")
        with pytest.raises(sqlite3.Error) as raised:
            database.execute(statement)

    failure = database_failure("cannot write", str(raised.value), raised.value)

    assert failure.logged == f"cannot write: {logged}"
