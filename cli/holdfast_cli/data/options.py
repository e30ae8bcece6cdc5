"""Options and hints that several data commands share, for values, TTLs and conditions."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import BinaryIO

import click
from holdfast.keys import VALUE_BYTES_MAX

from holdfast_cli.commands import CommandError, Function, note
from holdfast_cli.output import bytes_text, parse_bytes
from holdfast_cli.parameters import TTL_MS

TTL = click.option(
    "--ttl",
    "ttl_ms",
    type=TTL_MS,
    help="TTL (time to live), such as 30s, 1h30m or 7d. Default: never expires.",
)
IF_REVISION = click.option(
    "--if-revision", type=click.IntRange(min=0), help="Only if the key has this revision."
)
PREVIOUS = click.option("--previous", is_flag=True, help="Also print the previous value.")


def value_arguments(function: Function) -> Function:
    """Adds the VALUE argument and the --file option to a command."""
    function = click.option(
        "--file", "file", type=click.Path(path_type=Path, exists=True, dir_okay=False, allow_dash=True),
        help="Read the value from a file (- reads stdin), and store it byte for byte.",
    )(function)  # fmt: skip
    return click.argument("value", required=False)(function)


def value_of(value: str | None, file: Path | None) -> bytes:
    """Returns the value from VALUE or --file. Raises click.UsageError unless exactly one is given."""
    if value is None and file is None:
        raise click.UsageError("give a VALUE, or a file with --file FILE (--file -: stdin)")
    if value is not None and file is not None:
        raise click.UsageError("give either VALUE or --file")
    if value is not None:
        if value == "-":
            note("the value is the text -; to read the value from stdin, write --file -")
        return parse_bytes(value)
    if str(file) == "-":
        return _read(sys.stdin.buffer, "stdin")
    assert file is not None
    try:
        with file.open("rb") as opened:
            return _read(opened, str(file))
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}") from None


def _read(source: BinaryIO, name: str) -> bytes:
    value = source.read(VALUE_BYTES_MAX + 1)
    if len(value) > VALUE_BYTES_MAX:
        raise click.UsageError(f"{name} has more than {VALUE_BYTES_MAX} bytes, the limit of a value")
    return value


def print_previous(previous: bytes | None) -> None:
    """Prints the value that a write replaced."""
    note("previous: " + (bytes_text(previous) if previous is not None else "none"))


def warn_if_pattern(prefix: str) -> None:
    """Prints a hint if a prefix such as `device/*` looks as if it was meant as a pattern."""
    if prefix.endswith("*"):
        note(f"{prefix} is a prefix, not a pattern: leave out the * to find the keys that start with it")
