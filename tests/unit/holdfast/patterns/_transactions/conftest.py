"""A database, and a context without transactions."""

from __future__ import annotations

import contextlib
import sqlite3

import pytest
import sqlalchemy as sql
from holdfast.patterns import _transactions as transactions

from tests.unit.holdfast.django_database import connections, run  # noqa: F401 - fixtures


@pytest.fixture(autouse=True)
def observed():
    transactions.observe()
    transactions.leave()


@pytest.fixture
def path(tmp_path):
    """A database with one product, whose price is 10."""
    with contextlib.closing(sqlite3.connect(tmp_path / "db")) as db:
        db.executescript(
            "PRAGMA synchronous=OFF; PRAGMA journal_mode=WAL;"
            "CREATE TABLE product (id INTEGER PRIMARY KEY, price); INSERT INTO product VALUES (1, 10)"
        )
    return tmp_path / "db"


@pytest.fixture
def engine(path):
    yield (made := sql.create_engine(f"sqlite:///{path}"))
    made.dispose()


@pytest.fixture
def committed(path):
    """Reads the price as others do."""
    with contextlib.closing(sqlite3.connect(path, check_same_thread=False)) as db:
        yield lambda: db.execute("SELECT price FROM product").fetchall()[0][0]
