"""The verbs and options of `holdfast write-behind`, and what they print."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from holdfast_cli.commands import (
    EXIT_ERROR,
    Options,
    cluster_options,
    namespace_option,
    note,
    noun,
    run,
    verb,
)
from holdfast_cli.jobs.options import destination_option, job_options, job_path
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
# Keys and values in a new table, beginning with the keys that exist
$ holdfast write-behind create notes --prefix note/ --table notes --create-table --copy

# Fields of JSON values in the columns of a table; the key user/7 has the row with the primary key 7
$ holdfast write-behind create users --prefix user/ --table shop.users --column name,city=address.city

# A column of rows that the application creates
$ holdfast write-behind create seen --prefix seen/ --table users --value last_seen --update-only

# A key of two columns: member/7/3 has the row of team 7 and user 3
$ holdfast write-behind create members --prefix member/ --table members --key team_id,user_id --column role

# Device documents
$ holdfast write-behind create fleet -n fleet --devices --table devices --column desired,fw=reported.firmware
"""
RESOLVE_EXAMPLES = """
# The cluster or the database was restored: for each key, the newer side wins
$ holdfast write-behind resolve users

# It has listed keys as unclear, and their rows are right
$ holdfast write-behind resolve users --unclear database

# Store every key over its row
$ holdfast write-behind resolve users --trust cache
"""


_take_over_option = click.option(
    "--take-over",
    is_flag=True,
    help="Also if the table belongs to a job of another cluster, which then stops.",
)


def register(root: click.Group) -> None:
    """Registers the commands."""
    group = noun(root, "write-behind", "Stores keys in a database table, in the background.", EXAMPLES)
    verb(group, "create", CREATE_EXAMPLES)(create)
    verb(group, "refused", "# Keys and reasons\n$ holdfast write-behind refused users")(refused)
    verb(group, "retry", "# After a column was widened\n$ holdfast write-behind retry users")(retry)
    verb(group, "discard", "# Give up one write\n$ holdfast write-behind discard users user/7")(discard)
    verb(group, "resolve", RESOLVE_EXAMPLES)(resolve)


@click.argument("name")
@destination_option
@click.option("--table", metavar="[SCHEMA.]TABLE", required=True, help="A table has at most one job.")
@click.option("--prefix", default="", help="Store the keys that begin with this. Default: all.")
@click.option(
    "--key",
    metavar="COLUMN,...",
    help="Column for the key without the prefix, or one for each part between slashes."
    " Default: the primary key.",
)
@click.option("--keep-prefix", is_flag=True, help="The key's column gets the prefix too.")
@click.option(
    "--value", metavar="COLUMN", help="Column for the whole value. Default without --column: value."
)
@click.option(
    "--column", "columns", metavar="COLUMN[=FIELD],...", multiple=True,
    help="Columns for fields of a JSON value. May be repeated.",
)  # fmt: skip
@click.option("--devices", is_flag=True, help="Store documents. Default columns: desired, reported, labels.")
@click.option("--round", "rounds", is_flag=True, hidden=True)
@click.option("--update-only", is_flag=True, help="Neither add nor delete rows: such writes are refused.")
@click.option(
    "--create-table",
    is_flag=True,
    help="Create the table if it is missing. Columns are text, or COLUMN:TYPE.",
)
@click.option("--copy", is_flag=True, help="Also store the keys that exist.")
@click.option(
    "--accept", "accepts", metavar="RISK", multiple=True,
    help="Accept the risk that a refusal has named. May be repeated.",
)  # fmt: skip
@_take_over_option
@click.option("--replace", is_flag=True, help="If the job exists, give it these options. Its queue stays.")
@click.option(
    "--queue-size",
    type=BYTES,
    help="Size of the queue in each shard. While it is full, writes are refused. Default: 64MiB.",
)
@click.option("--no-wait", is_flag=True, help="Do not wait for the check and the copy.")
@cluster_options
@namespace_option
def create(options: Options, **asked: Any) -> None:
    """Connects a prefix to a table of PostgreSQL or SQLite.

    From now on a worker stores each write in the table. Only `del --remove` deletes a row; expiry, eviction
    and other deletes do not. If the worker finds that it cannot write the table, no job is left behind.

    Put a name with . , : or = in double quotes. TYPE is text, integer, number, boolean, json, timestamp or
    bytes. With --copy, a key that has a time to live replaces no row, as it may be a cached copy of it.

    After a promotion, the job first compares keys and rows, as with `holdfast write-behind resolve`.
    """
    request = managing.Asked(**asked)
    continues = f"if job {request.name} exists, it goes on: see `holdfast job show {request.name}`"
    run(managing.create(options, request), continues=continues)


@click.argument("name")
@click.option(
    "--limit", type=click.IntRange(1), default=1000, show_default=True, help="Maximum number of rows."
)
@job_options
def refused(options: Options, namespace: str | None, name: str, limit: int) -> None:
    """Lists the writes that the database has refused, with the reasons.

    They are kept until they are retried, replaced by a later write, or discarded. -o json has their values.
    """
    found = run(managing.refused(options, job_path(namespace, name), limit + 1))
    print_rows(options, found[:limit], _REFUSED_COLUMNS, _refusal_fields, empty="no write is refused")
    if len(found) > limit:
        note(f"there are more than {limit}: raise --limit")


def _refusal_fields(change: Change) -> Fields:
    return bytes_field("key", change.key) | bytes_field("value", change.value) | {"reason": change.refusal}


@click.argument("name")
@job_options
def retry(options: Options, namespace: str | None, name: str) -> None:
    """Tries the refused writes again, which the job never does by itself.

    They replace what their rows have by now, so discard the outdated ones first.
    Exit code 1: some are refused again.
    """
    counts = run(
        managing.retry(options, job_path(namespace, name)), continues="the job tries them all the same"
    )
    print_line(options, counts, f"{counts['stored']} stored, {counts['refused']} still refused")
    if counts["refused"]:
        click.get_current_context().exit(EXIT_ERROR)


@click.argument("name")
@click.argument("keys", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="All refused writes.")
@job_options
def discard(
    options: Options, namespace: str | None, name: str, keys: tuple[str, ...], everything: bool
) -> None:
    """Gives up refused writes: they never reach the table.

    A key that is still in the cache differs from its row until it is written or deleted. The job is
    paused meanwhile. Exit code 1: a key has no refused write.
    """
    if bool(keys) == everything:
        raise click.UsageError("give keys, or --all")
    wanted = set(map(parse_bytes, keys))
    path = job_path(namespace, name)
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
    help="The side that wins where `newer` cannot decide. A row without a key always stays, and so do the"
    " columns that the job does not fill.",
)
@_take_over_option
@click.option("--confirm", metavar="NAME", help="With --trust database: the job's name.")
@click.option("--no-wait", is_flag=True, help="Do not wait for the check and the copy.")
@job_options
def resolve(options: Options, namespace: str | None, name: str, **asked: Any) -> None:
    """Says which side is right after a restore or a recovery, and lets the job go on.

    \b
    newer     Keys that are newer than their rows are stored, and older ones deleted.
              If that is unclear for a key, it is listed and nothing is changed.
    cache     Every key is stored again, over its row. Rows without a key stay.
    database  The keys of the prefix and their queued writes are deleted.
    both      Nothing is copied or deleted. Queued writes are stored.
    """  # noqa: D301 - click's mark for lines that stay as they are
    if asked["unclear"] and asked["trust"] != "newer":
        raise click.UsageError(
            f"--trust {asked['trust']} leaves no key unclear: give only one of the options"
        )
    run(managing.resolve(options, job_path(namespace, name), **asked), continues="run the command again")
