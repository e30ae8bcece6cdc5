"""Reads a list of devices: one name a line, a table with a column of names, or JSON as commands print it."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

import click
from holdfast._shared.text_files import TEXT_BYTES_MAX, TextFileError, TextLines, undecoded

from holdfast_cli.commands import CommandError, note
from holdfast_cli.files import layout, tables
from holdfast_cli.files.columns import plain
from holdfast_cli.files.problems import FileError, cause_of
from holdfast_cli.files.rows import BadRow

NAMES_MAX: Final = 10_000_000
TITLES: Final = ("device", "deviceid", "thingname", "thingid", "devicename", "thing", "id", "name")
"""Of the column or field that names the device, the best first."""
_LISTS: Final = ("devices", "things", "items")
"""Where `rollout status`, AWS and Ditto put the devices in their JSON."""
# JSON, a quoted cell, a stray space, or the heading of a table for people.
_NO_NAME: Final = re.compile(r"""[{\[" ].*|.* |DEVICE  .*""")
_SEPARATOR: Final = re.compile(r"[,;\t|]|  ")
_OTHER_TITLE: Final = re.compile(
    "devices?|things?"
    "|(dev|device|thing|client|host)?(ids?|names?|serial(number|no)?s?|eui|macaddress|imei|uuid)"
)
"""Matches the `plain` form of usual titles. They are a reason to refuse a list, never to choose a column."""
_REMARK: Final = re.compile(r"# |```|\(\d+ rows?\)\Z")
_ADD_HEADING: Final = "If each line is a name, put a line `device` above them"

Numbered = Iterator[tuple[int, str]]
"""Names, each with its line."""


def names_in(file: Path, problem_of: Callable[[str], str] = lambda _: "") -> list[str]:
    """Each name once. Raises CommandError.

    file: - is stdin. problem_of: explains why a name cannot be used.
    """
    try:
        with click.open_file(str(file), "rb") as source:
            return _checked(_read(TextLines(cast("BinaryIO", source))), problem_of)
    except (TextFileError, FileError) as problem:
        raise CommandError(f"{file}: {problem}") from None


def _checked(found: Numbered, problem_of: Callable[[str], str]) -> list[str]:
    names: dict[str, None] = {}
    for line, name in found:
        if problem := undecoded(name) or problem_of(name):
            raise FileError(f"line {line}: {problem}")
        names[name] = None
        if len(names) > NAMES_MAX:
            raise FileError(f"it has more than {NAMES_MAX} names: split it")
    if not names:
        raise FileError("it has no names of devices")
    return list(names)


def _read(lines: TextLines) -> Numbered:
    block = lines.first_block(pause_s=1)
    at, first = next(((at, line.strip()) for at, line in enumerate(block, 1) if line.strip()), (0, ""))
    if first.startswith(("{", "[")):
        return _of_json(lines)
    if table := layout.find_header(block, None, _is_header):
        return _of_table(lines, *table)
    if plain(first) in TITLES:
        note(f"line {at} is taken as a heading: {first[:40]!r}")
        return _of_table(lines, tables.Dialect("\t"), at)  # no name has a tab, but it may have a comma
    return _of_lines(lines)


def _is_header(row: Sequence[str]) -> bool:
    """A title above a table may have a cell such as `Name:`."""
    return len(row) > 1 and _column([cell for cell in row if not cell.endswith(":")]) is not None


def _column(titles: Sequence[str]) -> int | None:
    simple = [plain(title) for title in titles]
    return next((simple.index(title) for title in TITLES if title in simple), None)


def _of_lines(lines: TextLines) -> Numbered:
    above: set[str] | None = None  # the separators in the previous name
    for line in lines:
        if not line.strip():
            continue
        if _NO_NAME.fullmatch(name := line.rstrip("\r\n")):
            raise FileError(
                f"line {lines.line}: {name[:80]!r} does not look like a name. Give names without quotes or"
                " spaces around them, CSV with a column `device`, or the output of a command with -o json."
                " If it is a name, give it with --device"
            )
        _refuse_remark(lines.line, name)
        # A name may contain a separator. A table has one in its first line, or in successive lines.
        separators = set(_SEPARATOR.findall(name))
        if separators and (above is None or separators & above):
            raise FileError(
                f"line {lines.line}: {name[:80]!r} looks like a row of a table, but no column is called"
                f" `device`: give the column of names that title. {_ADD_HEADING}"
            )
        if _OTHER_TITLE.fullmatch(plain(name)):
            raise FileError(
                f"line {lines.line}: {name[:80]!r} looks like a heading: remove it and what is above it."
                f" {_ADD_HEADING}"
            )
        above = separators
        yield lines.line, name


def _refuse_remark(line: int, cell: str) -> None:
    if _REMARK.match(cell) or tables.TOTAL.match(cell):
        raise FileError(
            f"line {line}: {cell[:80]!r} is a comment or a row of totals, not a device: remove the line."
            " If it is a name, give the list as a JSON array"
        )


def _of_table(lines: TextLines, dialect: tables.Dialect, header_line: int) -> Numbered:
    titles: list[str] = []
    for found in tables.cells(lines, dialect):
        if found[0] < header_line:
            continue
        if isinstance(found, BadRow):
            raise FileError(f"line {found.line}: {found.problem}")
        line, row = found[0], [cell.strip() for cell in found[1]]
        if not titles:
            titles, column = row, _column(row) or 0
        elif any(row) and row != titles and not tables.is_rule(row):
            if len(row) != len(titles):
                raise FileError(f"line {line} has {len(row)} cells, but the heading has {len(titles)}")
            if not row[column]:
                raise FileError(f"line {line} has nothing in the column {titles[column]!r}")
            _refuse_remark(line, row[column])
            if row[column].isdecimal():  # it may be the count in a row of totals
                _refuse_remark(line, row[0])
            yield line, _unquoted(row[column])


def _unquoted(cell: str) -> str:
    """`device export` writes a name as JSON if a spreadsheet could take it for a number or a formula."""
    with suppress(ValueError):
        return str(json.loads(cell)) if cell.startswith('"') else cell
    return cell


def _of_json(lines: TextLines) -> Numbered:
    """One value on each line, or one that takes up all further lines."""
    for line in filter(str.strip, lines):
        number = lines.line
        try:
            value = json.loads(line)
        except (ValueError, RecursionError):
            value = _document(line, lines)
        for name in _named(value):
            if not isinstance(name, str):
                shown = json.dumps(name)[:80]
                raise FileError(
                    f"line {number}: {shown} is neither a name nor an object with the field `device`"
                )
            yield number, name


def _document(first: str, lines: TextLines) -> Any:
    parts, size = ["\n" * (lines.line - 1), first], 0
    for line in lines:
        parts.append(line)
        if (size := size + len(line)) > TEXT_BYTES_MAX:
            raise FileError(f"its JSON has more than {TEXT_BYTES_MAX >> 20} MiB: give one name per line")
    try:
        return json.loads("".join(parts))
    except json.JSONDecodeError as problem:
        raise FileError(f"line {problem.lineno}: it is not JSON: {cause_of(problem)}") from None
    except (ValueError, RecursionError) as problem:
        raise FileError(f"it is not JSON: {problem}") from None


def _named(value: Any) -> Iterator[Any]:
    if isinstance(value, dict):
        value = next((value[key] for key in _LISTS if isinstance(value.get(key), list)), value)
    for each in value if isinstance(value, list) else [value]:
        column = _column(list(each)) if isinstance(each, dict) else None
        yield each if column is None else list(each.values())[column]
