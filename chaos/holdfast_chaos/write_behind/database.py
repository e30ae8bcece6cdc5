"""PostgreSQL under test: its faults, the table of the job, and a history of that table.

A trigger writes the history in the transaction of each change, so it has exactly what was committed. The
server records the time of each commit, before any other session can see its rows.

Signals go only to the server that the harness has started, and to its children.
"""

from __future__ import annotations

import os
import signal
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import sqlalchemy as sql

from examples.settings_service.postgres import Postgres
from holdfast_chaos.cluster.node_process import eventually
from holdfast_chaos.write_behind.judge import Commit

TABLE: Final = "stored"
_SCHEMA: Final = f"""
    CREATE TABLE {TABLE} (key text PRIMARY KEY, value text NOT NULL);
    CREATE TABLE history (number bigserial PRIMARY KEY, key text NOT NULL, value text);
    CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO history (key, value) VALUES (coalesce(NEW.key, OLD.key), NEW.value);
        RETURN NULL;
    END $$;
    CREATE TRIGGER remember AFTER INSERT OR UPDATE OR DELETE ON {TABLE}
        FOR EACH ROW EXECUTE FUNCTION remember();
    ALTER TABLE history SET (autovacuum_enabled = off)
"""  # noqa: S608 - a constant
_SETTINGS: Final = "-c track_commit_timestamp=on"


class Database:
    """Injects faults into a PostgreSQL server and reads the job's table and its history.

    Queries block, and raise SQLAlchemyError if they fail.
    """

    def __init__(self, server: Postgres) -> None:
        self.url = server.url
        self._server = server
        self._paused: list[int] = []
        self._engine = sql.create_engine(server.url, pool_pre_ping=True, connect_args={"connect_timeout": 5})

    def create(self) -> None:
        """Creates the job's table, the history table, and the trigger that fills the history."""
        self.restart()
        with self._engine.begin() as connection:
            connection.exec_driver_sql(_SCHEMA)

    # ---- faults ----

    def start(self) -> None:
        """Starts the server and waits until it has recovered."""
        self._server.start(_SETTINGS)

    def restart(self) -> None:
        """Restarts the database server, whether it is running, paused or stopped."""
        self.resume()
        self._server.stop()
        self.start()

    def pause(self) -> None:
        """Pauses the main server process, so that it cannot fork any more, and then its children."""
        server = self._server.pid
        os.kill(server, signal.SIGSTOP)
        self._paused = [server, *(pid for pid, parent in _parents().items() if parent == server)]
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Resumes the database server's processes if they are paused."""
        self._signal(signal.SIGCONT)
        self._paused = []

    async def kill(self) -> None:
        """Kills all processes together, and returns when they have ended."""
        self.pause()
        self._signal(signal.SIGKILL)
        killed, self._paused = self._paused, []
        await eventually(lambda: _parents().keys().isdisjoint(killed), "PostgreSQL has ended")
        self._server.remove_locks()

    def _signal(self, number: signal.Signals) -> None:
        for pid in reversed(self._paused):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    # ---- what it holds ----

    def _query(self, text: str, **values: str) -> list[Any]:
        with self._engine.connect() as connection:
            return list(connection.execute(sql.text(text), values))

    def row(self, key: str) -> str | None:
        """Returns the value in a key's row, or None if there is no such row."""
        rows = self._query(f"SELECT value FROM {TABLE} WHERE key = :key", key=key)  # noqa: S608 - a constant
        return rows[0].value.strip() if rows else None

    def rows(self) -> dict[str, str]:
        """Returns the value of every row in the table, by key."""
        # TABLE is a constant.
        return {key: value.strip() for key, value in self._query(f"SELECT * FROM {TABLE}")}  # noqa: S608

    def progress(self) -> int:
        """Returns a number that grows with each committed change."""
        return int(self._query("SELECT coalesce(max(number), 0) FROM history")[0][0])

    def commits(self) -> dict[str, list[Commit]]:
        """Returns the committed changes of each key in order, which the row's lock guarantees."""
        commits_by_key = defaultdict(list)
        for key, value, at in self._query(
            "SELECT key, value, pg_xact_commit_timestamp(xmin) FROM history ORDER BY number"
        ):
            commits_by_key[key].append(Commit(value and value.strip(), 1000 * at.timestamp()))
        return dict(commits_by_key)

    def close(self) -> None:
        """Resumes the server, so that it can be stopped, and closes the connections."""
        self.resume()
        self._engine.dispose()


def _parents() -> dict[int, int]:
    """Maps the id of each live process to the id of its parent."""
    parents = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):  # it has just ended
            state, parent = stat.read_text().rpartition(")")[2].split()[:2]
            if state != "Z":
                parents[int(stat.parent.name)] = int(parent)
    return parents
