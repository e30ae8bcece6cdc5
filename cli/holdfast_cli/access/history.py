"""`holdfast history KEY`: who changed a key, when, and from what to what."""

from __future__ import annotations

import click

from holdfast_cli.access.calls import bytes_cell
from holdfast_cli.calls import call_admin, sendable
from holdfast_cli.commands import Options, cluster_options, namespace_option, subcommand
from holdfast_cli.lazy import cache_pb2
from holdfast_cli.output import Columns, Fields, json_fields, parse_bytes, print_notes, print_rows, time_text

VALUE_CHARS_MAX = 60

EXAMPLES = """
# Run this once, so that the namespace records who makes each change
$ holdfast auth namespace default --authors

# Show the latest changes to a key, newest first
$ holdfast history device/17/mode
"""


def register(root: click.Group) -> None:
    subcommand(root, "history", EXAMPLES)(history)


@click.argument("key")
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=20, help="Maximum number of changes. Default: 20."
)
@namespace_option
@cluster_options
def history(options: Options, key: str, limit: int, namespace: str) -> None:
    """Shows who changed a key, when, and its old and new values.

    Each shard keeps its latest 32 MiB of changes. Long values are truncated in the table, but not in JSON.
    """
    with sendable():
        request = cache_pb2.HistoryRequest(
            key=cache_pb2.Key(namespace=namespace, key=parse_bytes(key)), limit=limit
        )
    response = json_fields(call_admin(options, lambda admin: admin.history(request)))
    changes = response["changes"] = [{**each.pop("event"), **each} for each in response["changes"]]
    columns: Columns[Fields] = {
        "REVISION": "revision",
        "TIME": ("stamp_ms", time_text),
        "USER": "author",
        "CHANGE": "kind",
        "FROM": lambda change: _truncated_cell(change, "previous"),
        "TO": lambda change: _truncated_cell(change, "value"),
    }
    print_rows(options, changes, columns, document=response)
    if response["more"]:
        print_notes(options, "there are older changes: raise --limit")
    elif response["oldest_revision"]:
        print_notes(options, f"changes up to revision {response['oldest_revision']} are no longer kept")
    if changes and changes[0]["kind"] in ("put", "deleted", "touched") and not changes[0]["author"]:
        print_notes(
            options,
            f"to record the user and time of future changes: holdfast auth namespace {namespace} --authors",
        )


def _truncated_cell(change: Fields, name: str) -> str | None:
    text = bytes_cell(change, name)
    if text == "":
        return '""'
    if text and len(text) > VALUE_CHARS_MAX:
        return text[:VALUE_CHARS_MAX] + "..."
    return text
