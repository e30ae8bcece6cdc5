"""The options of `holdfast warm`, and its report."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import click

from holdfast_cli.bulk import pipeline as bulk
from holdfast_cli.commands import (
    EXIT_ERROR,
    EXIT_REFUSED,
    Options,
    cluster_options,
    namespace_option,
    note,
    run,
    subcommand,
)
from holdfast_cli.data import evictions
from holdfast_cli.data.client import open_client
from holdfast_cli.files.opening import FileOptions
from holdfast_cli.files.options import file_options
from holdfast_cli.output import count_text, parse_bytes, print_json
from holdfast_cli.parameters import MILLISECONDS, TTL_MS
from holdfast_cli.state_files import StateFile
from holdfast_cli.warm import database, device_warming, row_warming, sources, warming

EXAMPLES = """
# Store database rows as JSON, for Cached(prefix="device/", ttl=600)
$ holdfast warm --database postgresql://db/fleet --query "SELECT * FROM devices" --prefix device/ --ttl 10m

# Fill the desired settings of devices from their table
$ holdfast warm --devices --database postgresql://db/fleet --query "SELECT id, row_version, mode FROM lamps"

# Load a file; after an interruption, the same command resumes
$ holdfast warm --file settings.csv --ttl 1h --state warm.state

# Copy the keys under device/ from another cluster, with their remaining TTLs
$ holdfast warm --cluster 10.0.0.1:7400 --prefix device/ --rate 5000
"""


def register(root: click.Group) -> None:
    subcommand(root, "warm", EXAMPLES)(warm)


@click.option("--database", "url", metavar="URL", help="Read from the database at this SQLAlchemy URL.")
@click.option(
    "--query",
    metavar="SELECT",
    help="The query for --database. Its first column is the key.",
)
@click.option("--devices", is_flag=True, help="Store each row of --query as a device's own settings.")
@click.option(
    "--rewind", is_flag=True,
    help="With --devices: also store rows whose version has gone back, as after a restore of the database.",
)  # fmt: skip
@click.option(
    "--serializer",
    type=click.Choice(["json", "text"]),
    help="Whether to store a text column named `value` as a JSON string or unchanged.",
)
@click.option(
    "--file", type=click.Path(path_type=Path, exists=True, dir_okay=False, allow_dash=True),
    help="Read from a file (- reads stdin), in the formats that `load` accepts.",
)  # fmt: skip
@file_options
@click.option("--cluster", metavar="NAME", help="Read from the cluster of this context, or at HOST:PORT.")
@click.option(
    "--from-namespace",
    metavar="NAME",
    help="With --cluster: the namespace to read. Default: the same as the target namespace.",
)
@click.option(
    "--prefix",
    default="",
    help="Prefix to add to each key. With --cluster: read only the keys with this prefix.",
)
@click.option(
    "--ttl", "ttl_ms", type=TTL_MS, help="TTL for keys that do not have one, shortened by up to 10 %."
)
@click.option(
    "--stale-for", "stale_ms", type=MILLISECONDS, help="Extra time to add to --ttl, as `Cached` does."
)
@click.option(
    "--rate", type=click.IntRange(1, 10**7), default=1000, show_default=True, help="Maximum rows per second."
)
@click.option("--state", type=StateFile(), help="Save the progress in this file, and resume from it.")
@cluster_options
@namespace_option
def warm(
    options: Options, url: str | None, query: str | None, serializer: str | None, file: Path | None,
    cluster: str | None, from_namespace: str | None, prefix: str, ttl_ms: int | None, stale_ms: int | None,
    rate: int, state: Path | None, devices: bool, rewind: bool, namespace: str, **how: Any,
) -> None:  # fmt: skip
    """Warms the cache from a database, a file or a cluster.

    Only missing keys are added, and an existing key is never changed.

    A row from --query is stored in the same way as `Cached` stores a dict of its columns. If the only column
    besides the key is called value, only that value is stored. Rows that differ and have the same key are
    bad. The query runs twice: first to mark the missing keys, and then to fill those that have not been
    invalidated since. Both passes keep to --rate.

    With --devices, the first column names a device, and one must be called row_version. The others are its
    settings, or one JSON column called desired, and the query must name each of them. A column desired/PATH
    is a nested setting, and labels/NAME a label. A row replaces the device's own values, unless its document
    has a newer version. If the row is still older when the query runs again, it counts as bad.

    Bad rows are reported, and the others are stored. The exit code is 1 if there were bad rows, or no rows at
    all, and 3 if the namespace was full and has evicted some of the keys again.
    """
    _check_source([url, file, cluster], query, needs_ttl=not devices, has_ttl=bool(ttl_ms))
    file_settings, is_pipe = FileOptions(**how), str(file) == "-"
    for given, needed, message in (
        (file_settings != FileOptions(), file, "--format and the other options for files need --file"),
        (is_pipe, not state, "--state needs a file that can be read again, not stdin"),
        (from_namespace, cluster, "--from-namespace needs --cluster"),
        (stale_ms, ttl_ms, "--stale-for needs --ttl"),
        (serializer, url, "--serializer needs --database"),
        (devices, url, "--devices needs --database"),
        (rewind, devices, "--rewind needs --devices"),
        (devices, not (ttl_ms or serializer), "--devices cannot be combined with --ttl or --serializer"),
    ):
        if given and not needed:
            raise click.UsageError(message)
    version = _version(file, file_settings) if file and state else None
    job = (url and url.rpartition("@")[2], query, version, cluster, from_namespace, prefix, namespace)
    job_text = f"{job!r} devices" if devices else repr(job)
    pipeline = bulk.Pipeline(state, job_text, rate=rate)
    work: warming.Warming
    if devices:
        work = device_warming.DeviceWarming(pipeline, rewinds=rewind)
    elif url:
        work = row_warming.RowWarming(pipeline, ttl_ms or 0, stale_ms or 0, rate)
    else:
        work = warming.Warming(pipeline, ttl_ms or 0, stale_ms or 0)
    start, size = parse_bytes(prefix), max(1, min(work.page_rows_max, rate // 20))

    def read(at: Any) -> sources.Pages:
        if file is not None:
            return sources.of_file(file, file_settings, start, size, at)
        if cluster is not None:
            return sources.of_cluster(options, cluster, from_namespace or namespace, start, size, at)
        source = database.Query(url or "", query or "", start, serializer, devices)
        return database.pages(
            source, size, at, work.mark if isinstance(work, row_warming.RowWarming) else None
        )

    try:
        with closing(work):
            filling = _fill(options, namespace, work, read)
            missing = run(filling, writes=True, next_step="once that is fixed, run the same command again")
    finally:
        note(work.summary())
    _report(options, work, missing)


async def _fill(
    options: Options, namespace: str, work: warming.Warming, read: Callable[[Any], sources.Pages]
) -> int:
    """Returns how many of the keys are gone again, if the cluster has evicted some meanwhile."""
    async with open_client(options, namespace) as client:
        before = await evictions.eviction_counters(options, client)
        with bulk.patient(client, options):
            await work.run(client, read)
            evicted = evictions.evicted_between(before, await evictions.eviction_counters(options, client))
            if not evicted:  # a key that is gone was invalidated
                return 0
            note(evictions.text_of(evicted, client.namespace))
            return await work.count_missing(client)


def _check_source(given: list[Any], query: str | None, *, needs_ttl: bool, has_ttl: bool) -> None:
    """`given` has the values of --database, --file and --cluster."""
    if given.count(None) != 2:
        raise click.UsageError("give one of --database, --file and --cluster")
    if (given[0] is None) != (query is None) or (given[0] and needs_ttl and not has_ttl):
        if needs_ttl:
            raise click.UsageError("--database goes with --query and --ttl")
        raise click.UsageError("--database goes with --query")


def _report(options: Options, work: warming.Warming, missing: int) -> None:
    if options.is_json:
        print_json(work.counts)
    if missing:
        note(f"the cache lacks {count_text(missing, 'key')} of this run")
        click.get_current_context().exit(EXIT_REFUSED)
    if work.has_stored_nothing():
        why = "all rows are bad or have changed" if any(work.counts.values()) else "the source has no rows"
        note(f"nothing was stored: {why}")
    if work.counts["bad"] or work.has_stored_nothing():
        click.get_current_context().exit(EXIT_ERROR)


def _version(file: Path, file_settings: FileOptions) -> tuple[object, ...]:
    """Returns the file's version, and any options for reading it, as the state files of 0.6.0 have them."""
    version = str(file.resolve()), file.stat().st_size, file.stat().st_mtime_ns
    return version if file_settings == FileOptions() else (*version, *file_settings)
