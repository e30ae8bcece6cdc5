"""Reads a SQL query's rows as cache values in the format of `Cached`, or as device settings.

A query runs at the database's pace into a temporary SQLite file. So a low rate keeps no transaction
open, the rows of each key are compared in bounded memory, and the order of the keys gives a position that
holds when the query returns its rows in another order.
"""

from __future__ import annotations

import asyncio
import sqlite3
import time
import zlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from holdfast._shared.cached_values import PREFIX_BYTES_MAX, ROW, stored_key
from holdfast._shared.row_errors import RowError
from holdfast._shared.threads import in_new_thread
from holdfast.patterns import BYTES, BadValueError
from holdfast.patterns._values.codec import Codec
from holdfast.patterns._values.default import TAGGED

from holdfast_cli.bulk.pipeline import PAGE_BYTES, Page
from holdfast_cli.commands import CommandError, note
from holdfast_cli.files.rows import BadRow, Row, check_sizes
from holdfast_cli.warm import device_rows, drivers
from holdfast_cli.warm.sources import Pages

SILENCE_S: Final = 60.0
_POLL_S: Final = 1.0


Mark = Callable[[Sequence[bytes], int], Awaitable[None]]
"""Marks some keys of a query that has this many."""


class Query(NamedTuple):
    """A query, and the options that say what its rows become."""

    url: str
    text: str
    prefix: bytes
    serializer: str | None
    is_for_devices: bool


async def pages(query: Query, size: int, at: Any, mark: Mark | None) -> Pages:
    """Runs the query and yields its rows in pages, each with a position that holds its last key.

    With `mark`, an earlier run of the query gives that function the keys. Raises CommandError if the query
    fails or the database stops responding.
    """
    if at is not None and not isinstance(at, dict):  # a key in the database's order, not in byte order
        note("the state file is from an earlier version: starting over, which does not change existing keys")
    file = await _spooled(query)
    try:
        after, check = _resumed(file, at)
        # Rows without a key come first.
        rest, values = ("FROM rows", []) if after is None else ("FROM rows WHERE key > ?", [after])
        if mark is not None:
            (total,) = file.execute(f"SELECT count(*) {rest}", values).fetchone()
            listed = file.execute(f"SELECT key, problem {rest} ORDER BY key", values)
            while some := listed.fetchmany(size):
                await mark([key for key, problem in some if not problem], total)
            file.close()
            file = await _spooled(query)
        (left,) = file.execute(f"SELECT count(*) {rest}", values).fetchone()
        rows, size_bytes = list[Row | BadRow](), 0
        for key, value, why in file.execute(f"SELECT * {rest} ORDER BY key", values):
            rows.append(BadRow(0, why, why) if why else Row(0, key, value, None))
            check = _checksum(check, key, value) if key is not None else check
            left, size_bytes = left - 1, size_bytes + len(value or b"")
            if len(rows) == size or size_bytes >= PAGE_BYTES or not left:
                yield Page(rows, {"after": key.hex(), "check": check} if key else None, left=left)
                rows, size_bytes = [], 0
    finally:
        file.close()


async def _spooled(query: Query) -> sqlite3.Connection:
    """Runs the query, and returns the file of a `_Spool` with its rows."""
    engine = drivers.engine_of(query.url, keeps_digits=query.is_for_devices)
    if query.is_for_devices:
        drivers.use_declared_types(engine)
    spool = (_DeviceSpool if query.is_for_devices else _Spool)(query)
    fill = partial(
        drivers.execute, engine, query.text, spool.fill, keeps_json_text=query.serializer == "text"
    )
    filling = asyncio.ensure_future(in_new_thread(fill))
    try:
        while not (await asyncio.wait([filling], timeout=_POLL_S))[0]:
            if time.monotonic() > spool.heard + SILENCE_S:
                raise CommandError(f"the database did not answer within {SILENCE_S:g} s")
    finally:
        spool.is_abandoned = True  # the thread may still use the file, so it is left to the garbage collector
        filling.cancel()
    if failure := filling.exception():
        spool.file.close()
        raise failure
    return spool.file


def _resumed(rows: sqlite3.Connection, at: Any) -> tuple[bytes | None, int]:
    """Returns the key after which to continue, and the checksum of the rows up to it."""
    if not isinstance(at, dict):
        return None, 0
    after = bytes.fromhex(at["after"])
    check = 0
    for key, value in rows.execute("SELECT key, value FROM rows WHERE key <= ? ORDER BY key", [after]):
        check = _checksum(check, key, value)
    if at.get("check", check) != check:
        note("the rows before the saved position have changed: starting over")
        return None, 0
    note(f"continuing after the key {after[:80]!r}")
    return after, check


def _checksum(before: int, key: bytes, value: bytes | None) -> int:
    return zlib.crc32(value or b"", zlib.crc32(key, before))


class _Spool:
    """A temporary SQLite table with the row of each key, or the reason why it is bad.

    One thread fills it, and then another reads it.

    Attributes:
        heard: When the database last sent something.
    """

    def __init__(self, query: Query) -> None:
        self.file = sqlite3.connect("", check_same_thread=False)  # SQLite removes it, also after a kill
        self.file.execute("CREATE TABLE rows (key BLOB UNIQUE, value BLOB, problem TEXT)")
        self.heard = time.monotonic()
        self.is_abandoned = False
        self._query, self._prefix, self._serializer = query.text, query.prefix, query.serializer
        self._typed, self._bytes = Codec(None, None), Codec(BYTES, None)

    def fill(self, result: drivers.Result) -> None:
        """Stores the query's rows. Raises CommandError for unsuitable columns or a failed write."""
        names = result.names
        if len(set(names)) < max(2, len(names)):
            raise CommandError(
                f"--query needs a key and more columns, each with its own name; it has {names}"
            )
        for values in result.rows:
            if self.is_abandoned:
                return
            self.heard = time.monotonic()
            try:
                self._add(*self._row(result, values))
            except sqlite3.Error as error:
                raise CommandError(f"cannot keep the rows in a temporary file (TMPDIR): {error}") from None

    def _add(self, key: bytes | None, value: bytes | None, error: str | None) -> None:
        if self.file.execute("INSERT OR IGNORE INTO rows VALUES (?, ?, ?)", (key, value, error)).rowcount:
            return
        (first,) = self.file.execute("SELECT value FROM rows WHERE key = ?", [key]).fetchone()
        if (precedence := self._precedence(value, first)) > 0:
            self.file.execute("REPLACE INTO rows VALUES (?, ?, ?)", (key, value, error))
        elif not precedence and first != value:
            why = (
                f"row {(key or b'')[:80]!r}: the query has different rows with this key, and must choose one"
            )
            self.file.execute("UPDATE rows SET problem = coalesce(problem, ?) WHERE key = ?", (why, key))

    def _precedence(self, _later: bytes | None, _first: bytes | None, /) -> int:
        """Returns above 0 if a later row of a key replaces the first, and below 0 if it is outdated."""
        return 0

    def _row(
        self, result: drivers.Result, values: list[Any]
    ) -> tuple[bytes | None, bytes | None, str | None]:
        name = values[0]
        if name is None or isinstance(name, drivers.Unreadable):
            return None, None, f"a row whose {result.names[0]} is {'NULL' if name is None else 'unreadable'}"
        key = self._key(self._prefix + (name if isinstance(name, bytes) else str(name).encode()))
        try:
            value = self._value(result, values, key)
            check_sizes(key, value)
        except RowError as error:
            return key, None, f"row {key[:80]!r}: {error}"
        return key, value, None

    def _key(self, whole: bytes, /) -> bytes:
        """Shortens a long key as the caches do, unless that would cut into the prefix."""
        return stored_key(whole) if len(self._prefix) <= PREFIX_BYTES_MAX else whole

    def _value(self, result: drivers.Result, values: list[Any], key: bytes, /) -> bytes:
        row = dict(zip(result.names, values, strict=True))
        value = values[1] if result.names[1:] == ["value"] else row
        if value is None:
            raise RowError("its value is NULL")
        if isinstance(value, str) and self._serializer == "text":
            value = value.encode()
        elif isinstance(value, str) and self._serializer is None and not result.is_json[1]:
            raise CommandError(
                f"row {key!r}: the value is text. Give `--serializer text` to store it as it is (for TEXT, or"
                " if it is JSON already), or `--serializer json` to store it as a JSON string"
            )
        if (data := self._encoded(value, key)) is not None:
            return data
        for name, cell in row.items():
            if isinstance(cell, drivers.Unreadable):
                raise RowError(f"column {name}", cell.why)
            if self._encoded([cell], key) is None:
                raise RowError(f"column {name}: {cell!r:.80} cannot be stored; cast it to text in --query")
        raise RowError("it cannot be stored")

    def _encoded(self, value: Any, key: bytes) -> bytes | None:
        try:
            data = (self._bytes if isinstance(value, bytes) else self._typed).encode(value, key).data
        except BadValueError:
            return None
        return ROW + data.removeprefix(TAGGED) if data and data.startswith(TAGGED) else data


class _DeviceSpool(_Spool):
    """A temporary table with each device's newest row, or the reason why one of its rows is bad."""

    def fill(self, result: drivers.Result) -> None:
        device_rows.check_are_named(result.names, self._query, result.quoted)
        self._reader = device_rows.Reader(result.names, result.is_padded)
        super().fill(result)

    def _row(
        self, result: drivers.Result, values: list[Any]
    ) -> tuple[bytes | None, bytes | None, str | None]:
        if result.is_padded[0] and values[0] is not None:
            values[0] = values[0].rstrip(" ")
        return super()._row(result, values)

    def _key(self, whole: bytes, /) -> bytes:
        return whole

    def _precedence(self, later: bytes | None, first: bytes | None, /) -> int:
        if not first:
            return 0
        return 1 if later is None else device_rows.version_of(later) - device_rows.version_of(first)

    def _value(self, _result: drivers.Result, values: list[Any], key: bytes, /) -> bytes:
        device_rows.check_name(key)
        return self._reader.encode(values)
