"""The two databases through their plain drivers, and the run of a program as SQL. Every call blocks."""

from __future__ import annotations

import sqlite3
from contextlib import closing, contextmanager

import psycopg

from examples.settings_service.postgres import Postgres
from tests.differential.columns import OWN_TYPES, SQLITE
from tests.differential.programs import Row
from tests.differential.schemas import ROWS


class Database:
    """For one seed at a time. url: for its jobs."""

    def close(self):
        self.connection.close()

    def rows(self, tables) -> dict[Row, tuple]:
        """Each cell as the database prints it. A row with a key that no program has gets the number -1."""
        found = {}
        for table in tables:
            if table not in self._queries:
                numbers = " ".join(f"WHEN {table.where(at)} THEN {at}" for at in range(ROWS))
                cells = ", ".join(map(self.PRINTED.format, table.compared))
                self._queries[table] = f"SELECT CASE {numbers} ELSE -1 END, {cells} FROM {table}"
            found |= {
                Row(table, row[0]): row[1:]
                for row in self.connection.execute(self._queries[table]).fetchall()
            }
        return found

    def load(self, row):
        query = f"SELECT {', '.join(row.table.filled)} FROM {row.table} WHERE {row.table.where(row.number)}"
        return self.connection.execute(query).fetchone()

    def try_inserts(self, table):
        """Raises if one gets an id that is taken. There are more of them than the small keys reach."""
        self.connection.execute("BEGIN")
        try:
            for _ in range(12):
                self.connection.execute(f"INSERT INTO {table} (sold) VALUES (0)")
        finally:
            self.connection.execute("ROLLBACK")

    def rehearse(self, program) -> list[dict[Row, tuple]]:
        """Runs the program as SQL, and takes it back. Returns the rows before each step."""
        self.connection.execute(self.BEGIN)
        try:
            states = [rows := self.rows(program.tables)]
            for step in program.steps:
                if step.sql and step.flaw:
                    assert self._rejects(step.sql), f"SQL takes {step}"
                elif step.sql:
                    self.connection.execute(step.sql)
                    is_removal = step.action in ("remove", "direct")
                    rows = self.rows(program.tables) if is_removal else rows | self.rows([step.row.table])
                states.append(rows)
            return states
        finally:
            self.connection.execute("ROLLBACK")

    def _rejects(self, statement):
        self.connection.execute("SAVEPOINT attempt")
        try:
            return not self.connection.execute(statement).rowcount or self._fails_at_commit()
        except sqlite3.IntegrityError, psycopg.DatabaseError:
            return True
        finally:
            self.connection.execute("ROLLBACK TO attempt")

    def _fails_at_commit(self):
        return False


class Sqlite(Database):
    PRINTED, BEGIN = "quote({})", "BEGIN"

    def __init__(self, path):
        self.path, self.url = path, f"sqlite:///{path}"
        self.connection = sqlite3.connect(":memory:", check_same_thread=False)

    def reset(self, statements):
        self.close()
        for file in self.path.parent.glob(f"{self.path.name}*"):
            file.unlink(missing_ok=True)
        self._queries = {}
        self.connection = sqlite3.connect(
            self.path, timeout=60, isolation_level=None, check_same_thread=False
        )
        settings = ("PRAGMA synchronous = OFF", "PRAGMA journal_mode = WAL", "PRAGMA foreign_keys = ON")
        self.connection.executescript(";".join((*settings, *statements)))

    def _fails_at_commit(self):
        return bool(self.connection.execute("PRAGMA foreign_key_check").fetchall())


class Postgresql(Database):
    PRINTED, BEGIN = "CAST({} AS text)", "BEGIN; SET CONSTRAINTS ALL IMMEDIATE"

    def __init__(self, server_url, name):
        """Its user is no superuser, so policies apply."""
        with closing(psycopg.connect(server_url, autocommit=True)) as admin:
            admin.execute(f"CREATE USER {name}")
            admin.execute(f"CREATE DATABASE {name} OWNER {name}")
        self.url = server_url.replace("example@/postgres", f"{name}@/{name}")
        self.connection = psycopg.connect(self.url, autocommit=True)
        self.connection.execute(OWN_TYPES)
        self._name = name

    def reset(self, statements):
        """The schema that has the user's name is the first in the search path."""
        self._queries = {}
        self.connection.execute(f"DROP SCHEMA IF EXISTS {self._name} CASCADE")
        self.connection.execute(";".join((f"CREATE SCHEMA {self._name}", *statements)))


@contextmanager
def server_of(dialect, folder):
    """Gives a function that makes a database of a name."""
    if dialect == SQLITE:
        yield lambda name: Sqlite(folder / f"{name}.db")
        return
    with Postgres() as server:
        server.stop()
        server.start("-c fsync=off -c full_page_writes=off -c max_connections=300 -c max_wal_size=128MB")
        yield lambda name: Postgresql(server.url.replace("+psycopg", ""), name)
