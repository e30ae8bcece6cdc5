"""Tests write-behind jobs that fail over between two regions while writing to one database.

At each promotion the table `ahead` has writes that the mirror lacks, and `behind` lacks writes that it has.
Both are judged by a plain record of what the program wrote.
"""
# ruff: noqa: S608 - the names are constants

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Final

import holdfast

from holdfast_chaos.regions.judge import Observed

NAMESPACE: Final = "books"
TABLES: Final = ("ahead", "behind")
WAIT_S: Final = 60.0
Command = Callable[[str, str, bool], Awaitable[object]]
"""A function that runs a command line in a region. The flag says whether the command must fail."""
Connect = Callable[[str], Awaitable[holdfast.Client]]
"""A function that opens a client for `NAMESPACE` in a region."""


class Books:
    """Moves write-behind jobs from the region `eu` to the region `us` and back.

    The workers of both regions must have the SQLite file as their destination `db`.
    """

    def __init__(self, file: Path, command: Command, connect: Connect, seen: Observed) -> None:
        self._file, self._command, self._connect, self._seen = file, command, connect, seen
        self._written: dict[str, str] = {}

    async def set_up(self) -> None:
        self._sql("PRAGMA journal_mode = WAL")
        await self._run("eu", f"namespace create {NAMESPACE} --noevict --cut behind/m")
        for table in TABLES:
            self._sql(f"CREATE TABLE {table} (key TEXT PRIMARY KEY, value TEXT)")
            await self._create("eu", table)
            await self._write("eu", table, changed="v1", removed="v1", kept="v1", later="v1", last="v1")
        await self._run("us", f"mirror create {NAMESPACE} --from eu")

    async def drift_apart(self) -> None:
        await self._pause("eu", "behind")
        await self._write("eu", "behind", is_stored=False, changed="v2", removed=None, added="v2")
        async with asyncio.timeout(WAIT_S), await self._connect("us") as mirror:
            while await _content(mirror) != self._written:  # noqa: ASYNC110 - a mirror announces nothing
                await asyncio.sleep(0.05)
            await self._pause("us", "mirror")
        await self._write("eu", "ahead", changed="v2", removed=None, added="v2")

    async def promote(self) -> None:
        """Promotes the region `us` after `eu` is lost, recreates the jobs there, and checks the tables."""
        await self._run("us", f"mirror promote {NAMESPACE} --force --timeout 2s")
        await self._create("us", "ahead")
        await self._write("us", "ahead", later="v3")
        await self._write("us", "behind", is_stored=False, later="v3")
        # The key that eu had removed may also have been evicted, so that job stops and lists it.
        await self._create("us", "behind", fails=True)
        await self._run("us", f"del behind/removed --remove -n {NAMESPACE}")
        await self._run("us", f"write-behind resolve behind -n {NAMESPACE}")
        await self._judge("us", "after the loss of eu")

    async def go_back(self) -> None:
        """Fails back to the region `eu`, and checks the database tables.

        The region must have returned, with or without its data.
        """
        await self._run("eu", f"mirror reverse {NAMESPACE} --from us --save {self._file.parent}")
        await self._pause("us", "behind")
        await self._write("us", "behind", is_stored=False, changed="v4", last=None)
        await self._pause("eu", "mirror")
        await self._write("us", "ahead", changed="v4", last=None)
        await self._run("eu", f"mirror promote {NAMESPACE} --planned", fails=True)
        await self._run("us", f"job resume {NAMESPACE}/behind")
        await self._run("eu", f"mirror promote {NAMESPACE} --planned")
        for table in TABLES:
            await self._create("eu", table)
            await self._write("eu", table, later="v5")
        await self._judge("eu", "after the way back")

    async def delete_old_jobs(self) -> None:
        """Deletes the stale write-behind jobs in the region `eu`.

        Call this before `go_back` if that region has kept its data.
        """
        for table in TABLES:
            await self._run("eu", f"job delete {NAMESPACE}/{table} --confirm {table}")

    async def _judge(self, region: str, when: str) -> None:
        rows = {
            f"{name}/{key}": value for name in TABLES for key, value in self._sql(f"SELECT * FROM {name}")
        }
        self._seen.compare(f"rows and writes {when}", rows, self._written)
        async with await self._connect(region) as client:
            keys = await _content(client)
        self._seen.compare(f"keys and their rows {when}", keys, {key: rows.get(key) for key in keys})
        self._seen.counts["rows_compared"] += len(rows)

    async def _write(self, region: str, table: str, *, is_stored: bool = True, **values: str | None) -> None:
        async with await self._connect(region) as client:
            for key, value in ((f"{table}/{name}", value) for name, value in values.items()):
                if value is None:
                    await client.remove(key)
                    del self._written[key]
                else:
                    await client.put(key, value)
                    self._written[key] = value
                if is_stored:
                    await client.changes.wait(key, timeout_s=WAIT_S)

    async def _create(self, region: str, table: str, *, fails: bool = False) -> None:
        line = f"write-behind create {table} -n {NAMESPACE} --to db --prefix {table}/ --table {table}"
        await self._run(region, line, fails=fails)

    async def _pause(self, region: str, job: str) -> None:
        await self._run(region, f"job pause {NAMESPACE}/{job} --wait {WAIT_S:g}s")

    async def _run(self, region: str, line: str, *, fails: bool = False) -> None:
        await self._command(region, line, fails)

    def _sql(self, statement: str) -> list[tuple[str, str]]:
        with closing(sqlite3.connect(self._file, timeout=WAIT_S, isolation_level=None)) as database:
            return database.execute(statement).fetchall()


async def _content(client: holdfast.Client) -> dict[str, str]:
    return {item.key.decode(): item.value.decode() async for item in client.scan()}
