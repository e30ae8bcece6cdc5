"""How these commands ask the cluster and print its answers."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

import click

from holdfast_cli.commands import Options, note, run
from holdfast_cli.output import bytes_text, print_json, print_table
from holdfast_cli.placement import access

Fields = dict[str, Any]


def ask(options: Options, method: str, *, writes: bool = False, **request: Any) -> Fields:
    """Calls a method, and returns the fields of its answer."""

    async def work() -> Fields:
        async with access.AccessClient(options.endpoints, options.timeout_s, **options.credentials) as client:
            try:
                return await client.ask(method, request, writes=writes)
            except ValueError as problem:  # of protobuf: text that is not UTF-8, a number beyond 64 bits
                raise click.UsageError(f"an argument cannot be sent: {problem}") from None

    return run(work(), writes=writes)


def change(options: Options, method: str, done: str, **request: Any) -> Fields:
    """Calls a method that changes something, and reports it. A new token goes to stdout."""
    options.note_cluster()
    found: Fields = {}
    for name, value in ask(options, method, writes=True, **request).items():
        found |= value if isinstance(value, dict) else {name: value}
    if options.is_json:
        print_json(found)
        return found
    note(done if found["changed"] else "no change: it was so before")
    if "secret" in found:
        if found["device"]:
            note(f"it reaches only the document of device {found['device']!r}, as user {found['user']}")
        note(
            f"token {found['id']} expires {time_text(found['expires_ms']) or 'never'}. It is shown only once:"
        )
        click.echo(found["secret"])
    note_behind(found)
    return found


def note_behind(found: Fields) -> None:
    """Warns of nodes that lack the latest change."""
    if found["nodes_behind"]:
        nodes = ", ".join(map(str, found["nodes_behind"]))
        note(
            f"warning: these nodes keep the rights from before until they hear the placement leader: {nodes}"
        )


def print_rows(
    options: Options,
    found: Fields | list[Fields],
    columns: Sequence[str],
    cells: Callable[[Fields], list[Any]],
) -> None:
    """Prints one object or a list. cells: the rows of the table for an object."""
    if options.is_json:
        print_json(found)
    else:
        print_table(
            columns, [row for each in (found if isinstance(found, list) else [found]) for row in cells(each)]
        )


def bytes_cell(fields: Fields, name: str) -> str | None:
    """A field of bytes, as it is typed."""
    if f"{name}_b64" in fields:
        return f"base64:{fields[f'{name}_b64']}"
    return None if fields.get(name) is None else bytes_text(fields[name].encode())


def right_cells(right: Fields) -> tuple[str, str, str | None]:
    return right["permission"], right["namespace"], bytes_cell(right, "prefix")


def time_text(ms: int) -> str:
    """Empty for 0."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ms / 1000)) if ms else ""
