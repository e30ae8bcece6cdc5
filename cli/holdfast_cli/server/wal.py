"""`holdfast wal dump|verify`: reads a node's write-ahead log, whether or not the node is running.

The commands never change the log, and work on Linux and macOS. The parts of `holdfast_raft` that they import
do not need the `server` extra.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from holdfast_cli.commands import (
    EXIT_ERROR,
    CommandError,
    Options,
    command_group,
    note,
    output_option,
    subcommand,
)
from holdfast_cli.output import count_text, print_json, print_json_line
from holdfast_cli.server import requirements

EXAMPLES = """
# Check whether a node would start with this WAL
$ holdfast wal verify ./.holdfast/node-1/data
"""

_DUMP = """
# Print all records of the WAL, one per line
$ holdfast wal dump ./.holdfast/node-1/data

# Print the records of group 2 as JSON
$ holdfast wal dump ./.holdfast/node-1/data --group 2 -o json
"""

_VERIFY = """
# Exit code 0 if a node would start with this WAL, 1 if it is damaged
$ holdfast wal verify ./.holdfast/node-1/data
"""

FOLDER = "wal"


def register(root: click.Group) -> None:
    group = command_group(root, "wal", "Reads the write-ahead log (WAL) of a node.", EXAMPLES)
    subcommand(group, "dump", _DUMP)(dump)
    subcommand(group, "verify", _VERIFY)(verify)


def data_argument(function: Callable[..., Any]) -> Callable[..., Any]:
    """Adds the DATA argument, a node's data directory, to a command."""
    return click.argument("data", type=click.Path(path_type=Path, exists=True, file_okay=False))(function)


def _open(data: Path) -> tuple[Any, Any]:
    """Returns the WAL inspection module and a read-only disk for `data`, or raises CommandError."""
    requirements.check_system()
    from holdfast_raft.platform.file_disk import ReadOnlyDisk
    from holdfast_raft.wal import inspect as wal_inspect

    if not (data / FOLDER).is_dir():
        raise CommandError(f"{data} is not a node's data directory: it has no directory {FOLDER!r}")
    return wal_inspect, ReadOnlyDisk(data)


@data_argument
@click.option("--group", type=int, help="Only records of this group.")
@output_option
def dump(options: Options, data: Path, group: int | None) -> None:
    """Prints the records in a node's WAL.

    DATA is the node's data directory. Segments are printed oldest first, including records that later ones
    have superseded. The columns are segment, offset, sequence number, kind, group and fields.
    """
    inspect, disk = _open(data)
    for line in inspect.dump(disk):
        if group is not None and line.group != group:
            continue
        if options.is_json:
            print_json_line({**line._asdict(), "fields": dict(line.fields)})
            continue
        fields = " ".join(f"{name}={value}" for name, value in line.fields.items())
        click.echo(f"{line.segment}\t{line.offset}\t{line.lsn}\t{line.kind}\t{line.group}\t{fields}")


@data_argument
@output_option
@click.pass_context
def verify(ctx: click.Context, options: Options, data: Path) -> None:
    """Checks a node's WAL for damage.

    The command runs the same check as a starting node: it reads the whole WAL in the data directory DATA, and
    compares it with the files that record how long the WAL was. The exit code is 1 if the node would refuse
    to start.
    """
    _, disk = _open(data)
    from holdfast_raft.node.intact_log import verify_log

    result = verify_log(disk)
    if options.is_json:
        names = ("damage", "segments", "records", "groups", "last_lsn", "synced_to", "torn")
        print_json({"ok": result.ok, **{name: getattr(result, name) for name in names}})
    elif result.ok:
        click.echo(
            f"ok: {count_text(result.records, 'record')} of {count_text(result.groups, 'group')} in"
            f" {count_text(result.segments, 'segment')}, synced up to record {result.synced_to} of"
            f" {result.last_lsn}"
        )
        if result.torn:
            note(f"the next start removes an incomplete record at the end: {result.torn}")
    else:
        click.echo(f"damaged: {result.damage}")
    if not result.ok:
        ctx.exit(EXIT_ERROR)
