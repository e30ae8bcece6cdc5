"""`holdfast load`: writes the rows of a file, or the keys of Redis, with many writes in flight.

`holdfast_cli.files` detects the file's format and columns before the first write. A row that fails does not
stop the others. Loading the same file again is safe, because each row is a plain put.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import click
from holdfast._shared.text_files import TextFileError

from holdfast_cli.bulk import file_pages
from holdfast_cli.bulk import pipeline as bulk
from holdfast_cli.commands import (
    EXIT_ERROR,
    EXIT_UNKNOWN,
    CommandError,
    InterruptedCommandError,
    Options,
    dry_run_option,
    note,
    run,
    subcommand,
)
from holdfast_cli.data import dry_runs, evictions, loader
from holdfast_cli.data.client import client_options, open_client
from holdfast_cli.files.errors import FileError, RowReporter
from holdfast_cli.files.expiry import EXPIRED
from holdfast_cli.files.load_progress import LoadProgress, size_of
from holdfast_cli.files.opening import FileOptions, OpenFile, open_file
from holdfast_cli.files.options import file_options
from holdfast_cli.files.redis import keys, urls
from holdfast_cli.files.redis.servers import Server
from holdfast_cli.files.repeats import Repeats
from holdfast_cli.files.rows import BadRow, Row
from holdfast_cli.output import bytes_field, bytes_text, count_text, print_json, print_table
from holdfast_cli.state_files import StateFile

if TYPE_CHECKING:
    from holdfast_cli.data.loader import Loader

EXAMPLES = """
# Load a CSV file with the columns key, value and, optionally, ttl
$ holdfast load fleet.csv

# Show what would be stored, without a cluster
$ holdfast load fleet.csv --dry-run

# Copy a namespace exactly
$ holdfast scan -n default -o json | holdfast load -n copy -

# Load the sessions in database 1 of a running Redis or Valkey; the password is in REDISCLI_AUTH
$ holdfast load redis://cache.internal:6379/1 --match 'session:*'

# Load a table with other columns: the second is the key, and the fourth is the value
$ holdfast load export.csv --columns -,key,-,value --header
"""

ROWS_SHOWN: Final = 10


class _FileOrUrl(click.File):
    """A parameter type that accepts a file or a Redis URL."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Returns a URL unchanged, and opens anything else as a file."""
        is_url = isinstance(value, str) and urls.BEGINS.match(value)
        return value if is_url else super().convert(value, param, ctx)


def register(root: click.Group) -> None:
    subcommand(root, "load", EXAMPLES)(load)


@click.argument("source", metavar="FILE", type=_FileOrUrl("rb"))
@click.option(
    "--match",
    metavar="PATTERN",
    help="With a running Redis, read only the keys that match this pattern, such as `user:*`.",
)
@click.option("--state", type=StateFile(), help="Save the progress in this file, and resume from it.")
@file_options
@dry_run_option
@client_options
def load(
    options: Options, source: BinaryIO | str, match: str | None, dry_run: bool, namespace: str,
    session_file: Path | None, state: Path | None, **asked: Any,
) -> None:  # fmt: skip
    """Loads keys from a file or from a running Redis.

    \b
    FILE (- reads stdin) has one key per row, and may be compressed with gzip.
    It can be:
      - A table with the columns key, value and ttl, in any order. Without a
        header, they must be in that order. The separator may be a comma,
        semicolon, tab or pipe.
      - JSON objects with key, value and ttl, one per line or in an array.
        A value that is not a string is stored as JSON. The output of
        `holdfast scan -o json` is copied exactly.
      - A Redis dump: dump.rdb, commands, or the JSON of a dump tool.
        Collections are stored as JSON.

    To read from a running Redis, Valkey or Redis Cluster, give redis://[USER@]HOST[:PORT][/DB] instead of
    FILE. rediss:// (TLS), valkey:// and unix:///PATH work too. Put the password in the environment variable
    REDISCLI_AUTH.

    A ttl is a number of seconds or a duration such as 10m, and a key without one never expires. Binary data
    goes in key_b64 and value_b64.

    If the input is ambiguous, it is refused before anything is written. Rows that fail later are reported
    with their line numbers, and the other rows are loaded. The exit code is 4 if the outcome of any row is
    unknown, otherwise 3 if any row was refused or has been evicted again, and otherwise 1 if any row could
    not be read.
    """  # noqa: D301 click keeps the line breaks after \b
    pipeline = _pipeline(source, state, (namespace, *asked.items()))
    warnings = RowReporter(note, shown=1, unit="key" if isinstance(source, str) else "line")
    try:
        if isinstance(source, str):
            file, total = _open_server(source, FileOptions(**asked), match, warnings)
        elif match is not None:
            raise click.UsageError("--match is for a running Redis: give redis://HOST:PORT in place of FILE")
        else:
            # Read unbuffered, because a thread that waits for stdin must not hold a buffer's lock at exit.
            raw: BinaryIO = getattr(source, "raw", source)
            file, total = open_file(raw, FileOptions(**asked), warnings.add), size_of(raw)
        if dry_run:
            _preview(options, file, warnings, namespace)
            return
    except KeyboardInterrupt:
        raise InterruptedCommandError("interrupted: nothing was written") from None
    except (FileError, TextFileError) as error:
        name = "" if isinstance(source, str) else f"{getattr(source, 'name', '-')}: "
        raise CommandError(f"{name}{error}. Nothing was written") from None
    progress = LoadProgress(total, lambda: file.lines.bytes_read)
    _load(options, file, pipeline, progress, warnings, namespace, session_file)


def _pipeline(source: BinaryIO | str, state: Path | None, job: tuple[object, ...]) -> bulk.Pipeline:
    if state is None:
        return bulk.Pipeline()
    if isinstance(source, str) or not (file := Path(str(getattr(source, "name", "")))).is_file():
        raise click.UsageError("--state needs a file that can be read again")
    return bulk.Pipeline(state, repr(("load", bulk.digest_of(file), *job)))


def _open_server(
    url: str, file_settings: FileOptions, match: str | None, warnings: RowReporter
) -> tuple[OpenFile, int | None]:
    """Connects to a running Redis, and returns its rows and its number of keys."""
    if file_settings != FileOptions(redis_db=file_settings.redis_db):
        raise click.UsageError("--format and the other options for files do not apply to a running Redis")
    address = urls.parse(url, file_settings.redis_db)
    if address.is_unverified:
        note(f"the identity of {address} is not verified, as the URL asks: another server could pose as it")
    server = Server(address, None if match is None else os.fsencode(match))
    note(f"{server} has {count_text(server.total, 'key')}")
    for db, count in sorted(server.elsewhere.items()):
        note(f"database {db} has {count_text(count, 'key')} and is not read: load it with --redis-db {db}")
    rows = keys.rows(server.keys(warnings.add), None, warnings.add)
    return OpenFile(rows, str(server), server), server.total or None


def _load(
    options: Options, file: OpenFile, pipeline: bulk.Pipeline, progress: LoadProgress, warnings: RowReporter,
    namespace: str, session_file: Path | None,
) -> None:  # fmt: skip
    """Writes the file's rows to the cluster, and prints the result."""
    problems = RowReporter(progress.report, unit=warnings.unit)
    rows = loader.Loader(pipeline, progress, problems)
    pages = file_pages.pages_of(file, warnings, pipeline.position, skipped=rows.add_earlier)
    if pipeline.has_resumed:
        note(f"continuing after {count_text(pipeline.position, 'row')}")
    stopped: Exception | None = None
    again = f"Loading {'the keys' if isinstance(file.lines, Server) else 'the file'} again is safe"
    began = time.monotonic()

    async def work() -> None:
        nonlocal stopped
        with progress:
            async with open_client(options, namespace, session_file) as client, aclosing(pages):
                try:
                    await rows.load(client, pages, options)
                except (loader.LoadStoppedError, FileError, TextFileError) as error:
                    stopped = error

    try:
        run(work(), writes=True)
    except InterruptedCommandError:
        loaded = count_text(rows.counts["loaded"], "row")
        raise InterruptedCommandError(f"interrupted: {loaded} loaded. {again}", EXIT_UNKNOWN) from None
    took = time.monotonic() - began
    warnings.finish()
    problems.finish()
    _note_repeats(rows.repeats, file)
    left_out = warnings.counts + problems.counts if isinstance(file.lines, Server) else Counter[str]()
    left_out[EXPIRED] = warnings.counts[EXPIRED] + rows.counts["expired"]
    left_out = +left_out
    _summarize(options, rows, took, left_out)
    if stopped is not None:
        raise CommandError(f"stopped: {stopped}. {again}", rows.exit_code() or EXIT_ERROR)
    if missing := rows.counts["missing"]:
        note(
            f"the cluster no longer has {count_text(missing, 'key')} of this load: give the namespace more"
            f" room with `holdfast namespace set {namespace}`, and load again"
        )
    if rows.exit_code():
        click.get_current_context().exit(rows.exit_code())


def _summarize(options: Options, rows: Loader, took: float, left_out: Counter[str]) -> None:
    counts = rows.counts
    if options.is_json:
        totals = {outcome: counts[outcome] for outcome in ("loaded", "refused", "unknown", "bad", "missing")}
        causes = {"left_out": dict(left_out)} if left_out else {}
        print_json({**totals, "seconds": round(took, 3), "evicted": rows.evicted, **causes})
        return
    rate = counts["loaded"] / took if took > 0 else 0
    note(f"loaded {count_text(counts['loaded'], 'row')} in {took:.1f} s ({rate:,.0f}/s)")
    for outcome, text in (("refused", "refused"), ("unknown", "with unknown outcome"), ("bad", "unreadable")):
        if counts[outcome]:
            note(f"  {counts[outcome]} {text}")
    if left_out:
        note(f"left out {count_text(left_out.total(), 'key')}:")
    for cause, count in left_out.most_common():
        note(f"  {count}: {cause}")
    if rows.evicted:
        note(evictions.text_of(rows.evicted, rows.namespace))


def _note_repeats(repeats: Repeats, file: OpenFile) -> None:
    count, first, second = repeats.find()
    if count and isinstance(file.lines, Server):
        note(f"Redis listed {count_text(count, 'key')} again, as SCAN may; each is counted again")
    elif count:
        rows = count_text(count, "row")
        note(f"{rows} replaced by a later one with the same key, such as line {first} by line {second}")


def _preview(options: Options, file: OpenFile, warnings: RowReporter, namespace: str) -> None:
    """Checks the whole file, shows the first rows as they would be stored, and asks the cluster."""
    problems, repeats = RowReporter(note, unit=warnings.unit), Repeats()
    first: list[Row] = []
    bad = good = 0
    extent = dry_runs.Extent()
    for row in file.rows:
        if isinstance(row, BadRow):
            bad += 1
            problems.add(row.line, row.cause, row.message)
            continue
        good += 1
        extent.add(row)
        repeats.add(row.key, row.line)
        if good <= ROWS_SHOWN:
            first.append(row)
    warnings.finish()
    problems.finish()
    _note_repeats(repeats, file)
    if options.is_json:
        rows = [
            {**bytes_field("key", row.key), **bytes_field("value", row.value), "ttl_ms": row.ttl_ms}
            for row in first
        ]
        print_json({"format": file.description, "readable": good, "bad": bad, "first": rows})
    else:
        print_table(("KEY", "VALUE", "TTL"), (_shown(row) for row in first))
        note(f"{file.description}: {count_text(good, 'row')} readable, {bad} unreadable. Nothing was written")
    check = partial(extent.check, options, has_repeats=bool(repeats.find()[0]))
    dry_runs.check_if_reachable(options, namespace, check)
    if bad:
        click.get_current_context().exit(EXIT_ERROR)


def _shown(row: Row) -> tuple[str, str, str]:
    value = bytes_text(row.value)
    ttl = "never" if row.ttl_ms is None else f"{row.ttl_ms / 1000:g} s"
    return bytes_text(row.key), value if len(value) <= 80 else value[:79] + "…", ttl
