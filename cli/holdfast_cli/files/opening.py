"""Detects a file's format from its first block, not from its name, before anything is written.

An ambiguous file is refused, with a message that shows both interpretations and names the option that chooses
between them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import BinaryIO, Final, NamedTuple, Protocol

from holdfast._shared.row_errors import RowError
from holdfast._shared.text_files import TextFileError, TextLines

from holdfast_cli.files import exports, json_rows, layout, tables
from holdfast_cli.files.errors import FileError
from holdfast_cli.files.redis import commands, json_dumps, keys, snapshots
from holdfast_cli.files.rows import BLANKS, BadRow, Row, WarningCallback

FIRST_BLOCK_PAUSE_S: Final = 0.25
FORMATS: Final = ("csv", "json", "jsonl", "tsv")
# Matches an array, an etcd export, or an object that holds Redis keys.
_MANY_ROWS_IN_A_LINE: Final = re.compile(r'\s*(\[\s*\{|\{\s*"header"|\{\s*"[^"]*("\s*:\s*\{|["\s:]*\Z))')


class FileOptions(NamedTuple):
    """The user's options for reading a file. An option that is None is detected from the content."""

    form: str | None = None
    separator: str | None = None
    header: bool | None = None
    columns: tuple[str, ...] | None = None
    encoding: str | None = None
    redis_db: int | None = None
    ttls_from: str | None = None


class Input(Protocol):
    """A source of rows: the lines of a file, or a server."""

    def call_before_read(self, function: Callable[[], None], /) -> None:
        """Registers a function to call before each read that might block."""

    def has_more(self, timeout_s: float, /) -> bool:
        """Waits up to `timeout_s` for input, and returns whether a read would proceed."""

    @property
    def bytes_read(self) -> int:
        """The progress so far, in bytes for a file and in keys for a server."""


class OpenFile(NamedTuple):
    """A file whose format is known.

    `rows` can be iterated once, and `description` names the format for the user.
    """

    rows: Iterator[Row | BadRow]
    description: str
    lines: Input


def open_file(file: BinaryIO, options: FileOptions, warn: WarningCallback) -> OpenFile:
    """Detects the format of a binary file from its first block, or raises FileError.

    `warn` receives the warnings that do not prevent loading.
    """
    lines = TextLines(file, encoding=options.encoding)
    try:
        if dump := _open_redis(lines, options):
            redis_keys, description = dump
            return OpenFile(keys.rows(redis_keys, options.redis_db, warn), description, lines)
        block = lines.first_block(FIRST_BLOCK_PAUSE_S, _MANY_ROWS_IN_A_LINE)
    except TextFileError as error:
        raise FileError(str(error)) from None
    if options.redis_db is not None:
        raise FileError("--redis-db is for a Redis dump, and this file is not one")
    unreadable = tables.undecoded_line(block, lines.encoding)
    if unreadable is not None:
        raise FileError(
            unreadable if options.encoding else f"{unreadable}, or name its code page with --encoding"
        )
    first = next((line.strip(BLANKS) for line in block if line.strip(BLANKS)), "")
    form = options.form or ("jsonl" if layout.is_json(first) else "csv")
    encoding = lines.encoding.upper().removesuffix("-SIG")
    if form in ("json", "jsonl"):
        return _open_json(lines, block, first, options, warn, encoding)
    if options.ttls_from is not None:
        raise FileError("--ttls-from is for JSON and for Redis dumps; a table's TTLs count from the load")
    if form == "tsv":
        options = options._replace(separator=options.separator or "\t")
    if not first:
        return OpenFile(iter(()), f"an empty file, {encoding}", lines)
    table = layout.find_table(block, options.separator, options.header, options.columns)
    for name in table.columns.unknown:
        warn(table.first_line - 1, f"the column {name} is not used", f"the column {name!r} is not used")
    name = tables.SEPARATOR_NAMES.get(table.dialect.separator, table.dialect.separator)
    description = f"CSV separated by {name}, rows from line {table.first_line}, {encoding}"
    return OpenFile(tables.table_rows(lines, table, warn), description, lines)


def _open_redis(
    lines: TextLines, options: FileOptions
) -> tuple[Iterator[keys.RedisKey | BadRow], str] | None:
    """Returns the keys and a description of a Redis dump, or None if the file is not one."""
    if options.form in ("csv", "tsv") or options.separator or options.columns or options.header is not None:
        return None
    head = lines.first_bytes(FIRST_BLOCK_PAUSE_S)
    if snapshots.BEGINS.match(head):
        with lines.as_bytes() as content:
            return snapshots.read(content), "a snapshot of Redis"
    if commands.RESP_BEGINS.match(head) or commands.TEXT_BEGINS.match(head):
        with lines.as_bytes() as content:
            return commands.read(content, options.ttls_from), "commands of Redis"
    block = "".join(lines.first_block(FIRST_BLOCK_PAUSE_S, _MANY_ROWS_IN_A_LINE)).lstrip(BLANKS)
    redis_keys = json_dumps.read(lines, block, options.ttls_from) if block.startswith(("{", "[")) else None
    return None if redis_keys is None else (redis_keys, "a dump of Redis in JSON")


def _open_json(
    lines: TextLines,
    block: Sequence[str],
    first: str,
    options: FileOptions,
    warn: WarningCallback,
    encoding: str,
) -> OpenFile:
    """Opens the file as another product's export, as JSON Lines, or as multi-line JSON."""
    export = exports.recognise("".join(block).lstrip(BLANKS))
    if export is not None:
        lines.read_in_chunks()
        values = export.rows(json_rows.across_lines(export.chunks(lines)))
        return OpenFile(json_rows.json_rows(values, warn), f"{export.name}, {encoding}", lines)
    first_value = next(json_rows.by_line([first]), None)
    is_by_line = not first.startswith("[") and (not isinstance(first_value, BadRow) or _is_broken(block))
    if options.form is None:
        sample = next(json_rows.by_line(block) if is_by_line else _across(block), None)
        _check_first(sample)
    if is_by_line:
        rows = json_rows.json_rows(json_rows.by_line(lines), warn, options.ttls_from)
        return OpenFile(rows, f"JSON Lines, {encoding}", lines)
    lines.read_in_chunks()
    rows = json_rows.json_rows(json_rows.across_lines(lines), warn, options.ttls_from)
    return OpenFile(rows, f"JSON, {encoding}", lines)


def _is_broken(block: Sequence[str]) -> bool:
    """Returns whether the first value has a syntax error, rather than just spanning several lines."""
    return isinstance(next(_across(block), None), BadRow)


def _across(block: Sequence[str]) -> Iterator[json_rows.Parsed]:
    return json_rows.across_lines(block, is_all=False)


def _check_first(sample: json_rows.Parsed | None) -> None:
    if isinstance(sample, BadRow):
        raise FileError(f"line {sample.line}: {sample.message}")
    if sample is not None:
        try:
            json_rows.columns_of(sample[1])
        except RowError as error:
            raise FileError(f"line {sample[0]}: {error}") from None
