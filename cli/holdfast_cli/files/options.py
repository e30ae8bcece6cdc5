"""The options for reading a file, which `holdfast load` and `holdfast warm` share."""

from __future__ import annotations

import codecs

import click

from holdfast_cli.commands import Function
from holdfast_cli.files.expiry import parse_start
from holdfast_cli.files.opening import FORMATS
from holdfast_cli.files.tables import SEPARATOR_NAMES


def _separator(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> str | None:
    """Converts the value of --separator to a character."""
    if text is None or len(text) == 1:
        return text
    named = {name: sign for sign, name in SEPARATOR_NAMES.items()} | {"\\t": "\t"}
    if text.lower() not in named:
        raise click.BadParameter(f"{text!r} is neither one character nor one of {', '.join(named)}")
    return named[text.lower()]


def _encoding(_ctx: click.Context, _parameter: click.Parameter, name: str | None) -> str | None:
    """Validates --encoding, and returns Python's name for the encoding."""
    try:
        return name if name is None else codecs.lookup(name).name
    except LookupError:
        raise click.BadParameter(
            f"{name!r} is not known; use a name such as cp1252, latin-1, utf-16-le"
        ) from None


def _ttls_from(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> str | None:
    """Validates --ttls-from. It stays text, so that a resumed command has the same options."""
    try:
        if text is not None:
            parse_start(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    return text


def _columns(_ctx: click.Context, _parameter: click.Parameter, names: str | None) -> tuple[str, ...] | None:
    return None if names is None else tuple(names.split(","))


separator_option = click.option(
    "--separator", metavar="CHARACTER", callback=_separator,
    help="Column separator: a character, or comma, semicolon, tab or pipe. Default: detected.",
)  # fmt: skip
encoding_option = click.option(
    "--encoding", metavar="NAME", callback=_encoding,
    help="File encoding, such as cp1252. Only needed if the file is not UTF-8 and has no byte-order mark.",
)  # fmt: skip
_OPTIONS = (
    click.option("--format", "form", type=click.Choice(FORMATS), help="File format. Default: detected."),
    separator_option,
    click.option(
        "--header/--no-header", default=None, help="Whether the table has a header row. Default: detected."
    ),
    click.option(
        "--columns", metavar="NAME,...", callback=_columns,
        help="The table's columns, in order: key, value, ttl, ttl_ms, key_b64, value_b64, or - to ignore a"
        " column.",
    ),
    encoding_option,
    click.option(
        "--redis-db", type=click.IntRange(min=0), metavar="N",
        help="Read only this database from a Redis dump. Default: the first one; keys in other databases are"
        " reported.",
    ),
    click.option(
        "--ttls-from", metavar="TIME", callback=_ttls_from,
        help="When the remaining TTLs in a dump or export were measured, such as 2026-03-01T14:30Z, or `now`"
        " to start them again. Default: the time that the file records.",
    ),
)  # fmt: skip


def file_options(function: Function) -> Function:
    """Adds the file options to a command, under the names of the fields of `FileOptions`."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function
