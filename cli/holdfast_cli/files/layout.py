"""Finds the separator and the header of a table in its first lines.

If there is a header, the separator is the one that yields the column names `key` and `value`. Otherwise
exactly one candidate separator must split most lines, except that a tab wins over the others.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from holdfast._shared.row_errors import RowError

from holdfast_cli.files.columns import Columns, are_names, find_columns, may_be_names, plain
from holdfast_cli.files.errors import FileError
from holdfast_cli.files.rows import BLANKS, BadRow, ttl_of
from holdfast_cli.files.tables import SEPARATOR_NAMES, Dialect, Table, cells, is_rule

# A separator is plausible if it splits at least this share of the rows. The others may be bad rows.
_SHARE_MIN: Final = 0.8
_ROWS_ABOVE_HEADER_MAX: Final = 20
_COLUMNS_WITHOUT_HEADER: Final = ("key", "value", "ttl")
_JSON_START: Final = re.compile(r"""\{\s*(["']|(?:key|value)\s*:[\s"']|\}?\s*\Z)|\[\s*([\[{"\]]|\Z)""")
_SEPARATOR_HINT: Final = re.compile(r"""["\ufeff]*sep=(.)["\s]*\Z""", re.IGNORECASE)
_WORDS: Final = re.compile(r"[^\W\d_]+([ _-][^\W\d_]+)*\Z")
_SINGLE_QUOTED: Final = re.compile(r"\s*[(\[]*'.*'\s*\Z")

Numbered = tuple[int, list[str]]


class _Reading(NamedTuple):
    """The first rows of a table, as split at one candidate separator.

    Attributes:
        width: The most common number of cells in a row.
        share: The fraction of rows that have several cells.
        is_quoted: Whether the first cell of the first row is quoted.
    """

    dialect: Dialect
    rows: list[Numbered]
    width: int
    share: float
    is_quoted: bool


def is_json(first: str) -> bool:
    """Returns whether a file with this first line is JSON.

    A bracket is not enough, because a key in a table may begin with one too.
    """
    return bool(_JSON_START.match(first))


def find_table(
    block: Sequence[str], separator: str | None, header: bool | None, names: Sequence[str] | None
) -> Table:
    """Decides how to read a table, or raises FileError.

    Args:
        block: The first lines of the file.
        separator: The separator, if the user has given one.
        header: Whether there is a header, if the user has said so.
        names: The column names, if the user has given them.
    """
    readings, separator = _readings(block, separator)
    if header is not False:
        with_header = [
            (reading, at) for reading in readings if (at := _header(reading.rows, are_names)) is not None
        ]
        if len(with_header) > 1:
            raise _ambiguous([reading for reading, _ in with_header])
        if with_header:
            return _below_header(*with_header[0], names)
    return _without_known_header(_choose(readings, separator), header, names)


def find_header(
    block: Sequence[str], separator: str | None, is_header: Callable[[Sequence[str]], bool], remedy: str = ""
) -> tuple[Dialect, int] | None:
    """Returns the dialect and the line number of the row that `is_header` accepts, or None.

    Raises FileError, with a message that ends in `remedy`, if a data row precedes that line.
    """
    readings, _ = _readings(block, separator)
    candidates = [
        (reading, at) for reading in readings if (at := _header(reading.rows, is_header)) is not None
    ]
    if not candidates:
        return None
    reading, at = max(candidates, key=lambda each: len(each[0].rows[each[1]][1]))
    if above := _row_above(reading, at):
        line = reading.rows[at][0]
        raise FileError(
            f"line {line} has the column names, but line {above} above it looks like a row{remedy}"
        )
    return reading.dialect, reading.rows[at][0]


def _readings(block: Sequence[str], separator: str | None) -> tuple[list[_Reading], str | None]:
    """Splits the first rows at each candidate separator.

    Also returns the separator that the user or the file has named, if any.
    """
    hinted = next((at for at, line in enumerate(block[:3]) if _SEPARATOR_HINT.match(line)), None)
    lines = list(block)
    if hinted is not None:  # Excel writes sep=; above the table
        hint = _SEPARATOR_HINT.match(block[hinted])
        separator = separator or (hint[1] if hint else None)
        lines[: hinted + 1] = ["\n"] * (hinted + 1)
    return [_read(lines, sign) for sign in ([separator] if separator else SEPARATOR_NAMES)], separator


def _read(lines: Sequence[str], separator: str) -> _Reading:
    dialect = Dialect(separator)
    rows = _filled_rows(lines, dialect)
    later = [cell for _, row in rows for cell in row[1:] if cell]
    if later and all(cell.startswith(" ") for cell in later):
        earlier = [cell for _, row in rows for cell in row[:-1] if cell]
        dialect = Dialect(
            separator, skips_spaces=True, is_aligned=all(cell.endswith(" ") for cell in earlier)
        )
        rows = _filled_rows(lines, dialect)
    widths = Counter(len(row) for _, row in rows)
    width = widths.most_common(1)[0][0] if widths else 0
    share = 1 - widths[1] / len(rows) if rows else 0
    is_quoted = bool(rows) and lines[rows[0][0] - 1].lstrip(BLANKS).startswith('"')
    return _Reading(dialect, rows, width, share, is_quoted)


def _filled_rows(lines: Sequence[str], dialect: Dialect) -> list[Numbered]:
    rows = (row for row in cells(lines, dialect) if not isinstance(row, BadRow))
    return [(line, row) for line, row in rows if not is_rule(row)]


def _header(rows: Sequence[Numbered], is_header: Callable[[Sequence[str]], bool]) -> int | None:
    return next((at for at, (_, row) in enumerate(rows[:_ROWS_ABOVE_HEADER_MAX]) if is_header(row)), None)


def _row_above(reading: _Reading, at: int) -> int:
    """Returns the number of the first line above the header that is not a title, or 0."""
    for line, titles in reading.rows[:at]:
        if sum(map(bool, titles)) > 1 and not _is_title(titles, reading.rows[at][1]):
            return line
    return 0


def _below_header(reading: _Reading, at: int, names: Sequence[str] | None) -> Table:
    line, row = reading.rows[at]
    _refuse_single_quotes(reading.rows[at:])
    if above := _row_above(reading, at):
        raise FileError(
            f"line {line} has the column names, but line {above} above it looks like a row: remove it,"
            f" or add --no-header if line {line} is a row too"
        )
    header = frozenset(() if names else map(plain, row))
    return Table(reading.dialect, _columns(line, names or row), len(row), line + 1, header)


def _is_title(row: Sequence[str], below: Sequence[str]) -> bool:
    """Returns whether a row looks like a title or a comment rather than table data."""
    return row[0].startswith("#") or row[0].endswith(":") or (_is_phrase(row) and not _is_phrase(below))


def _is_phrase(row: Sequence[str]) -> bool:
    later = [cell for cell in row[1:] if cell]
    return " " in row[0].strip() and bool(later) and all(cell.startswith(" ") for cell in later)


def _refuse_single_quotes(rows: Sequence[Numbered]) -> None:
    if all(_SINGLE_QUOTED.match(row[0]) for _, row in rows):
        line, row = rows[0]
        raise FileError(
            f"line {line}: the single quotes of {row[0][:60]} may enclose the text or belong to it: write"
            " double quotes or none. If they belong to it, add --no-header and remove any column names"
        )


def _without_known_header(reading: _Reading, header: bool | None, names: Sequence[str] | None) -> Table:
    line, row = reading.rows[0]
    if header and names is None:
        raise FileError(
            f"line {line}: none of the column names {_shown(row)} is key and value: rename them, or say which"
            " column is which, such as --columns key,value,ttl"
        )
    if header is None:
        _refuse_single_quotes(reading.rows)
        _refuse_unknown_header(reading.rows)
    if names is None:
        names = _COLUMNS_WITHOUT_HEADER
        _check_third_column(reading)
        if header is None:
            _refuse_name_of_third_column(line, row)
    dialect, columns = reading.dialect, _columns(line, names)
    if dialect.separator == "\t" and not header and not reading.is_quoted:
        # `holdfast scan` prints this format: text is never quoted, and base64:... stands for bytes.
        dialect, columns = dialect._replace(has_quotes=False), columns._replace(base64_text="bytes")
    return Table(dialect, columns, max(len(names), 2), line + 1 if header else line)


def _columns(line: int, names: Sequence[str]) -> Columns[int]:
    try:
        columns = find_columns(names, range(len(names)))
    except RowError as error:
        raise FileError(f"line {line}: {error}") from None
    if not columns.has_key_and_value():
        raise FileError(f"the columns {_shown(names)} need one called key and one called value")
    return columns


def _choose(readings: Sequence[_Reading], separator: str | None) -> _Reading:
    """Returns the rows as split at the only plausible separator, or raises FileError.

    A tab is never part of a key, so it wins over other separators.
    """
    possible = [reading for reading in readings if reading.width > 1 and reading.share >= _SHARE_MIN]
    tabs = [reading for reading in possible if reading.dialect.separator == "\t"]
    if len(tabs or possible) == 1:
        return (tabs or possible)[0]
    if possible:
        raise _ambiguous(possible)
    line, row = next((reading.rows[0] for reading in readings if reading.rows), (1, [""]))
    separators = SEPARATOR_NAMES.get(separator, separator) if separator else "comma, semicolon, tab or pipe"
    raise FileError(
        f"line {line}: {row[0][:60]!r} is neither JSON nor a row with key and value: there is no separator"
        f" ({separators}) in each line"
    )


def _ambiguous(readings: Sequence[_Reading]) -> FileError:
    line = readings[0].rows[0][0]
    ways = " or ".join(
        f"with a {SEPARATOR_NAMES.get(reading.dialect.separator)} (key {reading.rows[0][1][0]!r})"
        for reading in readings
    )
    return FileError(
        f"line {line} can be read {ways}: name the separator, such as --separator"
        f" {SEPARATOR_NAMES.get(readings[0].dialect.separator)}, or put the column names above: key,value"
    )


def _refuse_unknown_header(rows: Sequence[Numbered]) -> None:
    """Raises FileError if the first row may be a title or a header with unknown names."""
    (line, first), others = rows[0], [row for _, row in rows[1:]]
    if not others:
        return
    remedy = "add --no-header if it is a row; otherwise remove it, or call the columns key, value and ttl"
    if (_is_phrase(first) and not any(" " in row[0] for row in others)) or (
        not any(first[1:])
        and re.search(r"\s", first[0].strip(BLANKS))
        and any(any(row[1:]) for row in others)
    ):
        raise FileError(
            f"line {line}: {first[0]!r} looks like a title, and no column names follow it: {remedy}"
        )
    names = [cell.strip(BLANKS) for cell in first if cell]
    if (may_be_names(first) and not all(map(may_be_names, others))) or _stands_out(first, others):
        raise FileError(
            f"line {line}: {_shown(names)} may be column names or a row: {remedy}, or add --header with"
            " --columns key,value"
        )


def _stands_out(first: Sequence[str], others: Sequence[Sequence[str]]) -> bool:
    """Returns whether the first row differs from the others enough to be a header.

    That is the case if it has only words, while the others have compound keys or numbers.
    """
    names = [cell.strip(BLANKS) for cell in first if cell]
    if not names or not all(map(_WORDS.match, names)):
        return False
    marks = [set(re.findall(r"[\W\d_]", row[0])) for row in others]
    differs = bool(set.intersection(*marks) - set(first[0]))
    numeric = len(others) > 2 and all(len(row) > 1 and re.match(r"-?\d", row[1]) for row in others)
    return differs or (numeric and len(names) > 1)


def _check_third_column(reading: _Reading) -> None:
    """Checks that a headerless table has times to live in its third column, and no fourth column."""
    for line, row in reading.rows:
        filled = len(row) - next((at for at, cell in enumerate(reversed(row)) if cell), len(row))
        if filled > len(_COLUMNS_WITHOUT_HEADER) and reading.width > len(_COLUMNS_WITHOUT_HEADER):
            raise FileError(
                f"line {line} has {filled} cells, and there are no column names: say which column is which,"
                " such as --columns key,value,-"
            )
    third = [(line, row[2]) for line, row in reading.rows if len(row) > 2 and row[2].strip(BLANKS)]
    bad = [(line, cell) for line, cell in third if not _is_ttl(cell)]
    if 2 * len(bad) > len(third):
        line, cell = bad[0]
        raise FileError(
            f"line {line}: the third column has {cell[:60]!r}, which is not a time to live, and there are no"
            " column names: quote a value that contains the separator, or say which column is which, such as"
            " --columns key,value,-"
        )


def _refuse_name_of_third_column(line: int, first: Sequence[str]) -> None:
    """Raises FileError if the third cell of the first row looks like a column name.

    Otherwise the numbers below a header such as `sku,name,price` would become times to live.
    """
    third = first[2].strip(BLANKS) if len(first) > 2 else ""
    if third[:1].isalpha() and not _is_ttl(third):
        raise FileError(
            f"line {line}: {_shown(first)} may be column names, because {third[:40]!r} is not a time to live:"
            " say which column is which, such as --header --columns key,value,-, or add --no-header"
        )


def _is_ttl(cell: str) -> bool:
    try:
        ttl_of(cell)
    except RowError:
        return False
    return True


def _shown(names: Sequence[str]) -> str:
    return ", ".join(repr(name[:40]) for name in names)
