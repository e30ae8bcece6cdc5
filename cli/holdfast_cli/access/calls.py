"""Helpers that the access control commands use to make changes and display permissions."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from holdfast_cli.calls import Work, call_admin
from holdfast_cli.commands import Options
from holdfast_cli.output import (
    Columns,
    Fields,
    bytes_text,
    json_fields,
    print_notes,
    print_result,
    time_text,
    warn,
)

if TYPE_CHECKING:
    from google.protobuf.message import Message


def send_change(options: Options, work: Work[Message]) -> Fields:
    """Sends an access control change and returns the response as flattened JSON fields."""
    fields: Fields = {}
    for name, value in json_fields(call_admin(options, work, writes=True)).items():
        fields |= value if isinstance(value, dict) else {name: value}
    return fields


def change(options: Options, work: Work[Message], done: str) -> Fields:
    """Sends an access control change, reports it, and returns the response's JSON fields.

    If the change created a token, its secret is printed to stdout.
    """
    fields = send_change(options, work)
    print_result(options, fields, done if fields["changed"] else "no change: this was already the case")
    if "secret" in fields and not options.is_json:
        if fields["device"]:
            print_notes(
                options,
                f"it gives access only to the document of device {fields['device']!r}, as user"
                f" {fields['user']}",
            )
        until = time_text(fields["expires_ms"]) or "never"
        print_notes(options, f"token {fields['id']} expires {until}. It is shown only once:")
        click.echo(fields["secret"])
    warn_of_nodes_behind(options, fields)
    return fields


def warn_of_nodes_behind(options: Options, fields: Fields) -> None:
    """Warns about nodes that have not yet received the latest access control change."""
    if nodes := ", ".join(map(str, fields["nodes_behind"])):
        warn(
            options,
            f"these nodes keep the old permissions until they hear from the placement leader: {nodes}",
        )


def bytes_cell(fields: Fields, name: str) -> str | None:
    """Formats a bytes field the way a user would type it, or returns None if it is absent."""
    if f"{name}_b64" in fields:
        return f"base64:{fields[f'{name}_b64']}"
    return None if fields.get(name) is None else bytes_text(fields[name].encode())


RIGHT_COLUMNS: Columns[Fields] = {
    "PERMISSION": "permission", "NAMESPACE": "namespace", "PREFIX": lambda right: bytes_cell(right, "prefix"),
}  # fmt: skip
