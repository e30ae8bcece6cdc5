"""Reads a list of devices: one name a line, a table with a column of names, or JSON as commands print it.

Tables, JSON and names go through the readers of `device import`. Only the plain list is read here.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import BinaryIO, Final, cast

import click
from holdfast._shared.row_errors import RowError
from holdfast._shared.text_files import TextFileError, TextLines, undecoded

from holdfast_cli.commands import CommandError, note
from holdfast_cli.files import json_rows, layout, tables
from holdfast_cli.files.columns import plain
from holdfast_cli.files.devices.entries import PART_OF_EXPORT, WarningCallback
from holdfast_cli.files.devices.formats import LACKS_LAST_PAGE, PAGE, Formats
from holdfast_cli.files.devices.headers import TableOptions, is_header
from holdfast_cli.files.devices.names import TITLES, USUAL_TITLE, name_in
from holdfast_cli.files.devices.sources import blocks
from holdfast_cli.files.devices.spreadsheets import Spreadsheet
from holdfast_cli.files.errors import FileError
from holdfast_cli.files.rows import BLANKS, BadRow

NAMES_MAX: Final = 10_000_000
_OPTIONS: Final = TableOptions(is_list=True)
# Matches JSON, a quoted cell, or the heading of a human-readable table.
_NO_NAME: Final = re.compile(r"""[{\["].*|DEVICE  .*""")
_SEPARATOR: Final = re.compile(r"[,;\t|]|  ")
_ADD_HEADING: Final = "If each line is a name, put a line `device` above them"

Numbered = Iterator[tuple[int, str]]
"""Pairs of a line number and a device name."""


def names_in(file: Path, error_of: Callable[[str], str] = lambda _: "") -> list[str]:
    """Returns the distinct device names in a file, or raises CommandError.

    Args:
        file: The path, or - for stdin.
        error_of: Returns the reason why a name cannot be used, or an empty string.
    """
    warn_once = cache(lambda text: note(f"warning: {file}: {text}"))
    try:
        with click.open_file(str(file), "rb") as source:
            return _checked(_read(TextLines(cast("BinaryIO", source)), warn_once), error_of)
    except (TextFileError, FileError) as error:
        raise CommandError(f"{file}: {error}") from None


def _checked(numbered_names: Numbered, error_of: Callable[[str], str]) -> list[str]:
    names: dict[str, None] = {}
    for line, name in numbered_names:
        if error := undecoded(name) or error_of(name):
            raise FileError(f"line {line}: {error}")
        names[name] = None
        if len(names) > NAMES_MAX:
            raise FileError(f"it has more than {NAMES_MAX} names: split it")
    if not names:
        raise FileError("it has no names of devices")
    return list(names)


def _read(lines: TextLines, warn: WarningCallback) -> Numbered:
    block = lines.first_block(pause_s=1)
    at, first = next(((at, line.strip()) for at, line in enumerate(block, 1) if line.strip()), (0, ""))
    if re.match(r"\s*\[\s*\[", "".join(block)):
        raise FileError(f"line {at}: an array of arrays does not say which values are names: give one array")
    if first.startswith(("{", "[")):
        return _read_json(lines, warn)
    if header := layout.find_header(block, None, lambda row: is_header(row, _OPTIONS)):
        return _read_table(lines, header, warn)
    if plain(first) in TITLES:
        note(f"line {at} is taken as a heading: {first[:40]!r}")
        return _read_table(lines, (tables.Dialect("\t"), at), warn)  # a name may have a comma, but no tab
    return _read_list(lines, warn)


def _read_list(lines: TextLines, warn: WarningCallback) -> Numbered:
    above: set[str] | None = None  # the separators in the previous name
    for line in lines:
        written = line.rstrip("\r\n")
        name = written.strip(BLANKS)
        if not name.strip():
            continue
        if name != written:
            warn("spaces around names are removed. If they belong to a name, give it with --device")
        if _NO_NAME.fullmatch(name):
            raise FileError(
                f"line {lines.line}: {name[:80]!r} does not look like a name. Give names without quotes,"
                " CSV with a column `device`, or the output of a command with -o json."
                " If it is a name, give it with --device"
            )
        try:
            name = name_in(name, warn)
        except RowError as error:
            raise FileError(f"line {lines.line}: {error}") from None
        # A name may contain a separator. A table has one in its first line, or in successive lines.
        separators = set(_SEPARATOR.findall(name))
        if separators and (above is None or separators & above):
            raise FileError(
                f"line {lines.line}: {name[:80]!r} looks like a row of a table, but no column is called"
                f" `device`: give the column of names that title. {_ADD_HEADING}"
            )
        if USUAL_TITLE.fullmatch(plain(name)):
            raise FileError(
                f"line {lines.line}: {name[:80]!r} looks like a heading: remove it and what is above it."
                f" {_ADD_HEADING}"
            )
        above = separators
        yield lines.line, name


def _read_table(lines: TextLines, header: tuple[tables.Dialect, int], warn: WarningCallback) -> Numbered:
    for row in Spreadsheet(header, _OPTIONS, warn).entries(lines):
        if isinstance(row, BadRow):
            raise FileError(f"line {row.line}: {row.message}")
        yield row[0], row[1].name


def _read_json(lines: TextLines, warn: WarningCallback) -> Numbered:
    formats = Formats(warn)
    for item in json_rows.across_lines(blocks(lines), decoder=formats.decoder, page=PAGE):
        if isinstance(item, BadRow):
            raise FileError(f"line {item.line}: {item.message}")
        line, value = item
        try:
            yield from ((line, name) for name in formats.names(value))
        except RowError as error:
            raise FileError(f"line {line}: {error}") from None
    if formats.lacks_last_page:
        raise FileError(LACKS_LAST_PAGE)
    if formats.is_more_announced:
        warn(PART_OF_EXPORT)
