"""`holdfast get`: prints the values of keys, or writes the stored bytes."""

from __future__ import annotations

import os
import stat
import sys
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from holdfast_cli.commands import EXIT_ERROR, Options, note, print_staleness, subcommand
from holdfast_cli.data.client import call_cluster, client_options, freshness_options, parse_freshness
from holdfast_cli.output import (
    bytes_field,
    bytes_text,
    is_unsafe_for_terminal,
    parse_bytes,
    print_json,
    print_json_line,
    served_fields,
    served_text,
)

if TYPE_CHECKING:
    from holdfast.client import Client
    from holdfast.types import Reading

EXAMPLES = """
# Read a key. Reads are linearizable by default, so they see every completed write
$ holdfast get device/17/brightness

# Print exactly the stored bytes, for example to compute their checksum
$ holdfast get device/17/firmware --raw | sha256sum

# Read several keys; each line has the key, a TAB and the value
$ holdfast get device/17/mode device/18/mode

# Read from any replica whose data is at most half a second old
$ holdfast get device/17/brightness --bound 500ms --or-linearizable

# Read your own write from any replica
$ holdfast put device/17/brightness 80 --session ./session
$ holdfast get device/17/brightness --session ./session
"""


def register(root: click.Group) -> None:
    subcommand(root, "get", EXAMPLES)(get)


@click.argument("keys", metavar="KEY...", nargs=-1, required=True)
@click.option("--raw", is_flag=True, help="Print exactly the stored bytes, without a trailing newline.")
@freshness_options
@client_options
def get(
    options: Options, keys: tuple[str, ...], raw: bool, level: str | None, bound_ms: int | None,
    or_linearizable: bool, namespace: str, session_file: Path | None,
) -> None:  # fmt: skip
    """Reads a key.

    The value goes to stdout. Its revision, the node that answered and the age of that node's data go to
    stderr. The exit code is 1 if a key does not exist.

    The value is followed by a newline, except with --raw or in `get KEY > FILE`, so that FILE contains
    exactly the value. On a terminal, a value with control characters is shown as base64:...
    """
    if raw and options.is_json:
        raise click.UsageError("--raw writes bytes: leave out -o json")
    if raw and len(keys) > 1:
        raise click.UsageError("--raw writes one value: give one KEY")
    fresh = parse_freshness(level, bound_ms, or_linearizable)
    names = [parse_bytes(key) for key in keys]

    async def read(client: Client) -> list[Reading]:
        if len(names) == 1:
            return [await client.get(names[0], **fresh.arguments())]
        return await client.get_many(names, **fresh.arguments())

    readings = call_cluster(options, namespace, session_file, read)
    for name, reading in zip(names, readings, strict=True):
        if options.is_json:
            (print_json if len(names) == 1 else print_json_line)(_fields(name, reading))
        elif reading.value is None:
            note(f"key {bytes_text(name)} does not exist; {served_text(reading.served)}")
        elif len(names) > 1:
            click.echo(f"{bytes_text(name)}\t{bytes_text(reading.value)}")
        else:
            _write_value(reading.value, raw=raw, is_alone=not options.is_shell)
            lifetime = f", expires in {reading.ttl_ms} ms" if reading.ttl_ms else ""
            note(f"revision {reading.revision}{lifetime}; {served_text(reading.served)}")
    print_staleness(
        reading.served.age_ms for reading in readings if len(names) > 1 and not (level or bound_ms)
    )
    if not all(reading.found for reading in readings):
        click.get_current_context().exit(EXIT_ERROR)


def _fields(key: bytes, reading: Reading) -> dict[str, Any]:
    fields = {**bytes_field("key", key), **bytes_field("value", reading.value)}
    fields |= {"revision": reading.revision, "ttl_ms": reading.ttl_ms}
    return {**fields, **served_fields(reading.served)}


def _write_value(value: bytes, *, raw: bool, is_alone: bool) -> None:
    """Writes a value to stdout, as base64 if its bytes could disturb a terminal.

    `is_alone` says that no other command writes to the same stdout.
    """
    if sys.stdout.isatty() and not raw and is_unsafe_for_terminal(value):
        click.echo(bytes_text(value))
        note("the value has control characters or is not text; --raw writes its bytes")
    else:
        click.echo(value, nl=not raw and not (is_alone and _is_new_file(sys.stdout)))


def _is_new_file(output: IO[str]) -> bool:
    """Returns whether the output is redirected with `> FILE`.

    `>> FILE` does not count, so that appended values stay on separate lines.
    """
    if sys.platform == "win32":
        return False
    from fcntl import F_GETFL, fcntl

    try:
        is_file = stat.S_ISREG(os.fstat(output.fileno()).st_mode)
        return is_file and not fcntl(output.fileno(), F_GETFL) & os.O_APPEND
    except OSError, ValueError:  # closed, or replaced by an object without a file
        return False
