"""`holdfast history KEY`: who changed a key, when, and from what to what."""

from __future__ import annotations

import click

from holdfast_cli.access.calls import Fields, ask, bytes_cell, print_rows, time_text
from holdfast_cli.commands import Options, cluster_options, namespace_option, note, verb
from holdfast_cli.output import parse_bytes

VALUE_CHARS_MAX = 60

EXAMPLES = """
# Once: keep the authors of changes in this namespace
$ holdfast auth namespace default --authors

# The latest changes of a key, newest first
$ holdfast history device/17/mode
"""


def register(root: click.Group) -> None:
    """Registers the command."""
    verb(root, "history", EXAMPLES)(history)


@click.argument("key")
@click.option("--limit", type=click.IntRange(1, 1000), default=20, help="Number of changes. Default: 20.")
@namespace_option
@cluster_options
def history(options: Options, key: str, limit: int, namespace: str) -> None:
    """Shows who changed a key, when, and from what to what.

    A shard keeps its latest 32 MiB of changes. Long values are cut in the table, but not in JSON.
    """
    found = ask(options, "History", key={"namespace": namespace, "key": parse_bytes(key)}, limit=limit)
    changes = found["changes"] = [{**each.pop("event"), **each} for each in found["changes"]]
    columns = ("REVISION", "TIME", "USER", "CHANGE", "FROM", "TO")
    print_rows(options, found, columns, lambda _: [*map(_row, changes)])
    if options.is_json:
        return
    if found["more"]:
        note("there are older changes: raise --limit")
    elif found["oldest_revision"]:
        note(f"changes up to revision {found['oldest_revision']} are no longer kept")
    if changes and changes[0]["kind"] in ("put", "deleted", "touched") and not changes[0]["author"]:
        note(f"to keep user and time from now on: holdfast auth namespace {namespace} --authors")


def _row(change: Fields) -> tuple[object, ...]:
    values = (bytes_cell(change, name) for name in ("previous", "value"))
    shown = (
        '""' if v == "" else v and v[:VALUE_CHARS_MAX] + "..." * (len(v) > VALUE_CHARS_MAX) for v in values
    )
    return change["revision"], time_text(change["stamp_ms"]), change["author"], change["kind"], *shown
