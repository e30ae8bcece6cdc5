"""Declares the `holdfast write-behind` subcommands and prints their results."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from holdfast_cli.commands import (
    EXIT_ERROR,
    Options,
    cluster_options,
    command_group,
    namespace_option,
    note,
    run,
    subcommand,
)
from holdfast_cli.jobs.options import (
    changing_job_options,
    destination_option,
    job_options,
    job_path,
    path_to_change,
)
from holdfast_cli.output import (
    Columns,
    Fields,
    bytes_field,
    bytes_text,
    count_text,
    one_line,
    parse_bytes,
    print_line,
    print_rows,
)
from holdfast_cli.parameters import BYTES
from holdfast_cli.write_behind import managing

if TYPE_CHECKING:
    from holdfast.changes import Change

_REFUSED_COLUMNS: Columns[Change] = {
    "KEY": lambda each: bytes_text(each.key),
    "CHANGE": lambda each: "remove" if each.value is None else "write",
    "REASON": ("reason", one_line),
}

EXAMPLES = """
# Store the keys at user/ in the table users, and see what the database has refused
$ holdfast write-behind create users --prefix user/ --table users --column name,email
$ holdfast write-behind refused users
"""
CREATE_EXAMPLES = """
# Store keys and values in a new table, including the keys that already exist
$ holdfast write-behind create notes --prefix note/ --table notes --create-table --copy

# Store JSON fields in columns; the key user/7 goes to the row with the primary key 7
$ holdfast write-behind create users --prefix user/ --table shop.users --column name,city=address.city

# Update one column in rows that the application creates
$ holdfast write-behind create seen --prefix seen/ --table users --value last_seen --update-only

# Use a composite key; member/7/3 goes to the row of team 7 and user 3
$ holdfast write-behind create members --prefix member/ --table members --key team_id,user_id --column role

# Store device documents
$ holdfast write-behind create fleet -n fleet --devices --table devices --column desired,fw=reported.firmware
"""
RESOLVE_EXAMPLES = """
# After a restore of the cluster or the database, let the newer side win for each key
$ holdfast write-behind resolve users

# If the command listed keys as unclear, and you know that their rows are right
$ holdfast write-behind resolve users --unclear database

# Overwrite the rows with all keys in the cache
$ holdfast write-behind resolve users --trust cache
"""


_take_over_option = click.option(
    "--take-over",
    is_flag=True,
    help="Take the table even if a job of another cluster owns it. That job then stops.",
)


def register(root: click.Group) -> None:
    group = command_group(
        root, "write-behind", "Stores keys in a database table, in the background.", EXAMPLES
    )
    subcommand(group, "create", CREATE_EXAMPLES)(create)
    subcommand(group, "refused", "# List keys and reasons\n$ holdfast write-behind refused users")(refused)
    subcommand(group, "retry", "# Retry after widening a column\n$ holdfast write-behind retry users")(retry)
    subcommand(group, "discard", "# Give up one write\n$ holdfast write-behind discard users user/7")(discard)
    subcommand(group, "resolve", RESOLVE_EXAMPLES)(resolve)


@click.argument("name")
@destination_option
@click.option(
    "--table", metavar="[SCHEMA.]TABLE", required=True, help="The table to write. It can have only one job."
)
@click.option("--prefix", default="", help="Store only the keys with this prefix. Default: all keys.")
@click.option(
    "--key",
    metavar="COLUMN,...",
    help="Column for the key without its prefix, or one column for each part between slashes."
    " Default: the primary key.",
)
@click.option("--keep-prefix", is_flag=True, help="Include the prefix in the key column.")
@click.option(
    "--value", metavar="COLUMN", help="Column for the whole value. Default without --column: value."
)
@click.option(
    "--column", "columns", metavar="COLUMN[=FIELD],...", multiple=True,
    help="Columns for fields of a JSON value. May be repeated.",
)  # fmt: skip
@click.option(
    "--devices", is_flag=True, help="Store device documents. Default columns: desired, reported, labels."
)
@click.option("--update-only", is_flag=True, help="Only update existing rows; refuse inserts and removals.")
@click.option(
    "--create-table",
    is_flag=True,
    help="Create the table if it is missing. Columns are text unless written as COLUMN:TYPE.",
)
@click.option(
    "--copy/--no-copy", default=None,
    help="Also store the keys that already exist, or only later writes. Required if there are such keys.",
)  # fmt: skip
@click.option(
    "--accept", "accepts", metavar="RISK", multiple=True,
    help="Accept a risk that a refusal names. May be repeated.",
)  # fmt: skip
@_take_over_option
@click.option("--replace", is_flag=True, help="Replace the options of an existing job, keeping its queue.")
@click.option(
    "--queue-size",
    type=BYTES,
    help="Size of the queue in each shard. While it is full, writes are refused. Default: 64MiB.",
)
@click.option("--no-wait", is_flag=True, help="Do not wait for the table check and the copy.")
@cluster_options
@namespace_option
def create(options: Options, **asked: Any) -> None:
    """Connects a prefix to a table in PostgreSQL or SQLite.

    From now on, a worker stores each write under the prefix in the table. Only a removal, such as
    `del --remove`, deletes a row; expiry, eviction and other deletes do not. If the worker cannot write the
    table, the command fails and leaves no job behind.

    If a name contains . , : or =, put it in double quotes. TYPE is text, integer, number, boolean, json,
    timestamp or bytes. --copy does not overwrite a row with a key that has a TTL, because that key may be
    only a cached copy of the row.

    In a promoted mirror, the job first compares keys and rows, as `holdfast write-behind resolve` does.
    """
    request = managing.CreateOptions(**asked)
    path = f"{request.namespace}/{request.name}"
    continues = f"if job {path} exists, it continues: see `holdfast job show {path}`"
    run(managing.create(options, request), continues=continues)


@click.argument("name")
@click.option(
    "--limit", type=click.IntRange(1), default=1000, show_default=True, help="Maximum number of rows."
)
@job_options
def refused(options: Options, namespace: str | None, name: str, limit: int) -> None:
    """Lists the writes that the database has refused, with the reasons.

    A refused write is kept until you retry it, discard it or write its key again. A reason that begins with
    "not yet:" means that the write is only delayed. -o json also prints the values.
    """
    changes = run(managing.refused(options, job_path(namespace, name), limit + 1))
    print_rows(options, changes[:limit], _REFUSED_COLUMNS, _refusal_fields, empty="no write is refused")
    if len(changes) > limit:
        note(f"there are more than {limit}: raise --limit")


def _refusal_fields(change: Change) -> Fields:
    return bytes_field("key", change.key) | bytes_field("value", change.value) | {"reason": change.refusal}


@click.argument("name")
@changing_job_options
def retry(options: Options, namespace: str | None, name: str) -> None:
    """Retries the refused writes, which the job never does by itself.

    The writes overwrite whatever their rows hold now, so discard outdated ones first. The exit code is 1 if
    any write is refused again.
    """
    path = path_to_change(options, namespace, name)
    counts = run(managing.retry(options, path), continues="the job still retries the writes")
    print_line(options, counts, f"{counts['stored']} stored, {counts['refused']} still refused")
    if counts["refused"]:
        click.get_current_context().exit(EXIT_ERROR)


@click.argument("name")
@click.argument("keys", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Discard all refused writes.")
@changing_job_options
def discard(
    options: Options, namespace: str | None, name: str, keys: tuple[str, ...], everything: bool
) -> None:
    """Discards refused writes, so that they never reach the table.

    The job is paused while the command runs. A key that is still in the cache differs from its row until
    you write or delete it. The exit code is 1 if one of the keys has no refused write.
    """
    if bool(keys) == everything:
        raise click.UsageError("give keys, or --all")
    wanted = set(map(parse_bytes, keys))
    path = path_to_change(options, namespace, name)
    continues = f"some writes may be discarded. If the job is still paused, run `holdfast job resume {path}`"
    count = run(managing.discard(options, path, None if everything else wanted), continues=continues)
    print_line(options, {"discarded": count}, f"discarded {count_text(count, 'write')}")
    if wanted:
        note(f"no write is refused for: {', '.join(map(bytes_text, sorted(wanted)))}")
        click.get_current_context().exit(EXIT_ERROR)


@click.argument("name")
@click.option(
    "--trust",
    type=click.Choice(["newer", "cache", "database", "both"]),
    default="newer",
    show_default=True,
    help="Which side is right, as described above.",
)
@click.option(
    "--unclear",
    type=click.Choice(["cache", "database"]),
    help="The side that wins where `newer` cannot decide. Rows without a key, and columns that the job does"
    " not fill, are always kept.",
)
@_take_over_option
@click.option(
    "--confirm", metavar="NAME", help="The job's name, to confirm --trust database without a prompt."
)
@click.option("--no-wait", is_flag=True, help="Do not wait for the comparison and the copy.")
@changing_job_options
def resolve(options: Options, namespace: str | None, name: str, **asked: Any) -> None:
    """Reconciles keys and rows after a restore or a recovery, and resumes the job.

    \b
    newer     Keys that are newer than their rows are stored, and older ones deleted.
              If that is unclear for any key, those keys are listed and nothing changes.
    cache     Every key is stored again and overwrites its row. Rows without a key stay.
    database  The keys under the prefix and their queued writes are deleted.
    both      Nothing is copied or deleted. Queued writes are stored.
    """  # noqa: D301 - click's mark for lines that stay as they are
    if asked["unclear"] and asked["trust"] != "newer":
        raise click.UsageError(
            f"--trust {asked['trust']} leaves no key unclear: give only one of the options"
        )
    path = path_to_change(options, namespace, name)
    run(managing.resolve(options, path, **asked), continues="run the command again")
