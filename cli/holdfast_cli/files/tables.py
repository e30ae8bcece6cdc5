"""Reads the rows of a table: CSV with any separator.

A quote that is opened and forgotten would swallow the rows up to the next quote. `cells` therefore reports a
cell that runs over lines which look like rows, names the line where its quote opens, and reads these lines
again as rows.
"""

from __future__ import annotations

import csv
import re
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from holdfast._shared.row_errors import RowError
from holdfast._shared.text_files import TextFileError, undecoded

from holdfast_cli.files.columns import Columns, are_names, find_columns, plain
from holdfast_cli.files.rows import (
    BLANKS,
    BadRow,
    Row,
    WarningCallback,
    bad_row,
    bytes_of,
    check_sizes,
    decode_base64,
    ttl_ms_of,
    ttl_of,
)

# The longest legal cell is 1 MiB in base64, which is a little less than this.
CELL_CHARACTERS_MAX: Final = 3 << 19

SEPARATOR_NAMES: Final = {",": "comma", ";": "semicolon", "\t": "tab", "|": "pipe"}

# Matches the rule below the header of a human-readable table.
_RULE: Final = re.compile(r"([-+:=]{3,})?\Z")

TOTAL: Final = re.compile(r"(totals?|grand total|subtotal|sum|summe|gesamt) ?:?( \(?\d.*)?\Z", re.IGNORECASE)
"""The label of a row of totals, such as `Total` or `Total: 17`."""
SPREADSHEET_ERRORS: Final = {"#DIV/0!", "#N/A", "#NAME?", "#NULL!", "#NUM!", "#REF!", "#VALUE!", "#SPILL!"}
_SUSPICIOUS_STARTS: Final = BLANKS + "#=\\"
ROUNDED: Final = re.compile(r"\d[.,]\d+E\+\d\d\Z")
_VALUE_NAME: Final = re.compile(r"\W*val(ues?)?([\W_]*b(ase)?64)?\W*\Z", re.IGNORECASE)
_THOUSANDS: Final = re.compile(r"\s*[0-9]{1,3}(\.[0-9]{3})+\s*\Z")


class Dialect(NamedTuple):
    """The rules for splitting lines into cells.

    Attributes:
        skips_spaces: Whether a space follows each separator.
        is_aligned: Whether a space also precedes each separator, as in human-readable tables.
        has_quotes: Whether cells may be quoted, and then contain separators and line breaks.
    """

    separator: str
    skips_spaces: bool = False
    is_aligned: bool = False
    has_quotes: bool = True


class Table(NamedTuple):
    """The layout of a table.

    Attributes:
        first_line: The line of the first data row, counted from 1. Earlier lines are skipped.
        header: The normalized column names, if the file has them.
    """

    dialect: Dialect
    columns: Columns[int]
    width: int
    first_line: int
    header: frozenset[str] = frozenset()


def cells(lines: Iterable[str], dialect: Dialect) -> Iterator[tuple[int, list[str]] | BadRow]:
    """Yields each row with the line where it begins. Reading continues after a bad row."""
    csv.field_size_limit(CELL_CHARACTERS_MAX)
    source = iter(lines)
    again: deque[str] = deque()  # lines that an open quote has swallowed
    row_lines: list[str] = []  # the lines of the current row

    def feed() -> Iterator[str]:
        while True:
            line = again.popleft() if again else next(source, None)
            if line is None:
                return
            row_lines.append(line)
            yield line

    def reader() -> Iterator[list[str]]:
        return csv.reader(
            feed(), delimiter=dialect.separator, skipinitialspace=dialect.skips_spaces, strict=True,
            quoting=csv.QUOTE_MINIMAL if dialect.has_quotes else csv.QUOTE_NONE,
        )  # fmt: skip

    rows, number = reader(), 1
    while True:
        try:
            row = next(rows)
        except StopIteration:
            return
        except csv.Error as error:
            yield bad_row(number, _quote_error(str(error), number, row_lines))
            again.extendleft(reversed(row_lines[1:]))
            number += 1
            row_lines.clear()
            rows = reader()
            continue
        if len(row_lines) > 1 and (swallowed := _first_swallowed(row, row_lines, dialect.separator)):
            last = number + len(row_lines) - 1
            cause = "a quote opens here and runs over lines that look like rows"
            yield bad_row(number, RowError(cause, f"line {number + swallowed} is one. Close it in its line"))
            yield bad_row(last, RowError("a lone quote", f"it closes the one that opens in line {number}"))
            again.append("\n")  # in place of the last line
            again.extendleft(reversed(row_lines[1:-1]))
            number += 1
        else:
            yield number, row
            number += len(row_lines)
        row_lines.clear()


def _quote_error(message: str, line: int, row_lines: list[str]) -> RowError:
    if "field limit" in message and len(row_lines) == 1:
        return RowError(f"a cell is longer than {CELL_CHARACTERS_MAX} characters")
    if "unexpected end" in message or "field limit" in message:
        return RowError("a quote opens here and is never closed")
    if len(row_lines) > 1:
        end = line + len(row_lines) - 1
        return RowError(
            "a quote opens here and is not closed in its line", f"the next quote is in line {end}"
        )
    return RowError('text follows a closing quote: inside quotes, write "" for a quote')


def _first_swallowed(row: list[str], row_lines: list[str], separator: str) -> int:
    """Returns the index of the first line in a multi-line row that looks like a row itself, or 0.

    There are three indications: the line begins with a compound key like this row's, all lines between the
    quotes begin with one word and a separator, or every line has a full set of cells. A space after the
    separator suggests prose, unless this row has one too.
    """
    sign = re.escape(separator)
    key = next((cell for cell in row if cell), "")
    joint = re.match(r"/?\w+([^\w\s])", key)
    if joint:
        alike = re.compile(rf'"?/?\w+{re.escape(joint[1])}[^\s{sign}]*{sign}')
        for at, line in enumerate(row_lines[1:], 1):
            if alike.match(line):
                return at
    no_prose = "" if row_lines[0].partition(separator)[2].startswith(" ") else "(?! )"
    word = re.compile(rf'"?\w[^\s{sign}]*{sign}{no_prose}')
    cell = re.compile(rf'[^\s"{sign}][^{sign}]*{sign}{no_prose}')
    filled = [line for line in row_lines if line.strip(BLANKS + separator)]
    between = filled[1:-1]
    are_whole = all(line.count(separator) == len(row) - 1 for line in filled)
    if (between and all(map(word.match, between))) or (are_whole and all(map(cell.match, filled[1:]))):
        return row_lines.index(filled[1], 1) if len(filled) > 1 else 0
    return 0


def table_rows(lines: Iterable[str], table: Table, warn: WarningCallback) -> Iterator[Row | BadRow]:
    """Converts each data row of a table to a `Row` or a `BadRow`, and yields it."""
    dialect = table.dialect
    for item in cells(lines, dialect):
        if isinstance(item, BadRow):
            if item.line >= table.first_line:
                yield item
            continue
        line, row = item
        if line < table.first_line or not any(row):
            continue
        if (dialect.is_aligned or line == table.first_line) and is_rule(row):
            continue
        if table.header and _is_header(row, table):
            table = _next_table(line, row, table, warn)
            continue
        try:
            if not dialect.has_quotes:
                _refuse_quotes(row)
            yield _row(line, row, table, warn)
        except RowError as error:
            if any(cell.strip(BLANKS) for cell in row):
                yield bad_row(line, error)


def _is_header(row: list[str], table: Table) -> bool:
    """Returns whether the row is the header of another file that was appended to the first."""
    if not any(map(_VALUE_NAME.match, row)):  # a cheap check that rules out most rows
        return False
    return are_names([cell for cell in row if plain(cell) in table.header])


def _next_table(line: int, names: list[str], table: Table, warn: WarningCallback) -> Table:
    """Returns the layout for the rows below a repeated header.

    An invalid header raises TextFileError, because no row below it can be read.
    """
    try:
        columns = find_columns(names, range(len(names)))
    except RowError as error:
        raise TextFileError(f"line {line}: {error}") from None
    warn(line, "column names again", "column names again: the rows below are read by them")
    for name in columns.unknown:
        warn(line, f"the column {name} is not used", f"the column {name!r} is not used")
    return table._replace(columns=columns, width=len(names))


def is_rule(row: list[str]) -> bool:
    """Returns whether the row is just the horizontal line that underlines a table's header."""
    return all(_RULE.match(cell.strip(BLANKS)) for cell in row)


def _refuse_quotes(row: list[str]) -> None:
    """Refuses a cell that a spreadsheet has quoted, or whose text begins with a quote."""
    if any(cell.startswith('"') for cell in row):
        raise RowError(
            "a quote may belong to the text here, or enclose it",
            "copy with `scan -o json`, or put column names above the table: key, tab, value",
        )


def _fitted(row: list[str], width: int, table: Table) -> list[str]:
    """Fits a row to the table's width by adding or dropping empty cells at its end."""
    separator = table.dialect.separator
    name = SEPARATOR_NAMES.get(separator, separator)
    if len(row) > width:
        if any(row[width:]):
            raise RowError(
                f"more cells than the {width} columns; quote a cell that contains the separator ({name})",
                f"{len(row)} cells",
            )
        return row[:width]
    needed = [at for at in (table.columns.value, table.columns.value_b64) if at is not None]
    if len(row) <= min(needed):
        if row[0].startswith(("# ", "```")):
            raise RowError("not a row, but a comment or a mark", repr(row[0])[:80])
        raise RowError(f"no value: a row has a key, a separator ({name}) and a value", repr(row[0])[:80])
    return row + [""] * (width - len(row))


def _row(line: int, row: list[str], table: Table, warn: WarningCallback) -> Row:
    if table.dialect.is_aligned:
        row = [cell.strip(BLANKS) for cell in row]
    if len(row) != table.width:
        row = _fitted(row, table.width, table)
    columns = table.columns
    key = _key(line, row, columns, warn)
    value = _value(line, row, columns, warn)
    if not value and TOTAL.match(key.decode(errors="replace")):
        raise RowError("a row of totals, not a key", repr(row[0])[:80])
    check_sizes(key, value)
    ttl_ms = _ttl_of(cell) if columns.ttl is not None and (cell := row[columns.ttl]) else None
    if columns.ttl_ms is not None and (cell := row[columns.ttl_ms]):
        if ttl_ms is not None:
            raise RowError("give either ttl or ttl_ms")
        ttl_ms = ttl_ms_of(cell)
    return Row(line, key, value, ttl_ms)


def _key(line: int, row: list[str], columns: Columns[int], warn: WarningCallback) -> bytes:
    key = b""
    if columns.key is not None:
        cell = row[columns.key]
        name = cell.strip(BLANKS)
        if name.startswith("# "):
            raise RowError("not a row, but a comment or a mark", repr(name)[:80])
        if "E+" in name or name.startswith("="):
            _warn_export(line, name, warn)
        if name != cell:
            warn(line, "blanks around the key were removed", f"{cell!r}: blanks around the key were removed")
        key = bytes_of(name, "key", columns.base64_text)
    if columns.key_b64 is not None and (coded := row[columns.key_b64]):
        return _only(key, decode_base64(coded, "key_b64"), "key")
    return key


def _value(line: int, row: list[str], columns: Columns[int], warn: WarningCallback) -> bytes:
    value = b""
    if columns.value is not None:
        cell = row[columns.value]
        if cell and (cell[0] in _SUSPICIOUS_STARTS or cell[-1] in BLANKS or "E+" in cell):
            _warn_value(line, cell, warn)
        value = bytes_of(cell, "value", columns.base64_text)
    if columns.value_b64 is not None and (coded := row[columns.value_b64]):
        return _only(value, decode_base64(coded, "value_b64"), "value")
    return value


def _warn_value(line: int, value: str, warn: WarningCallback) -> None:
    if value.strip(BLANKS) != value:
        warn(line, "the value begins or ends with blanks, which are kept", f"{value!r:.80}: blanks are kept")
    elif value in SPREADSHEET_ERRORS:
        warn(line, "the value is a spreadsheet error", f"{value} is a spreadsheet error")
    else:
        _warn_export(line, value, warn)


def _warn_export(line: int, cell: str, warn: WarningCallback) -> None:
    """Warns if a cell looks like a rounded number, a formula or a database's NULL."""
    if ROUNDED.match(cell):
        likely = "a long number that a spreadsheet has rounded"
    elif cell.startswith('="'):
        likely = "a formula"
    elif cell == r"\N":
        likely = "a database's NULL"
    else:
        return
    warn(line, f"a cell looks like {likely}", f"{cell:.80} looks like {likely}; it is stored as it stands")


def _ttl_of(cell: str) -> int | None:
    """Parses a time to live, and refuses it if its decimal point may be a thousands separator."""
    if _THOUSANDS.match(cell):
        raise RowError(
            "ttl: the point may separate thousands or decimals", f"{cell!r}: add a unit, such as s"
        )
    return ttl_of(cell)


def _only(text: bytes, coded: bytes, field: str) -> bytes:
    if text:
        raise RowError(f"give either {field} or {field}_b64")
    return coded


def undecoded_line(lines: Iterable[str], encoding: str) -> str | None:
    """Returns an error message for the first line that could not be decoded, or None."""
    for number, line in enumerate(lines, 1):
        error = undecoded(line, encoding)
        if error is not None:
            return f"line {number}: {error}"
    return None
