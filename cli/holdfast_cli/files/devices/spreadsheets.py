"""Reads a table that has a row for each device, and a column for each field.

`headers.py` decides what the columns hold.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from holdfast._shared.documents import patches
from holdfast._shared.documents.columns import labels_of, put
from holdfast._shared.documents.document import SECTIONS
from holdfast._shared.documents.exporting import INHERITANCE
from holdfast._shared.row_errors import RowError
from holdfast._shared.text import printable

from holdfast_cli.files import layout, tables
from holdfast_cli.files.devices import cells, headers, names
from holdfast_cli.files.devices.entries import MORE, PART_OF_EXPORT, PARTIAL, Entry, WarningCallback, shown
from holdfast_cli.files.devices.headers import Column, TableOptions, option
from holdfast_cli.files.errors import FileError
from holdfast_cli.files.rows import BLANKS, BadRow, bad_row


def find_header(block: Sequence[str], options: TableOptions) -> tuple[tables.Dialect, int]:
    """Finds the dialect and the line of the column names in the first lines. Raises FileError."""
    remedy = ": remove it, or add --device-column NAME if it has the column names"
    header = layout.find_header(block, options.separator, lambda row: headers.is_header(row, options), remedy)
    if header is None:
        first = next(line.strip(BLANKS) for line in block if line.strip(BLANKS))
        raise FileError(
            f"it begins with {shown(first[:40])}, and is neither JSON nor a table with a column called"
            f" {printable(options.device_column or 'device')} and others. Use --device-column"
            " NAME for the column that names the devices, or add a line of column names"
        )
    return header


class Spreadsheet:
    """Reads the devices in one table.

    Attributes:
        titles: The column names of all headers so far.
        guessed: The columns in which a number or boolean may be meant as text, by the path of their field.
    """

    def __init__(
        self, header: tuple[tables.Dialect, int], options: TableOptions, warn: WarningCallback
    ) -> None:
        """Creates a reader for the table whose `header` was located by `find_header`."""
        self._dialect, self._header_line = header
        self._options, self._warn = options, warn
        self._decimal = {"point": ".", "comma": ",", None: ""}[options.decimal]
        self.titles: set[str] = set()
        self.guessed: dict[str, Column] = {}
        self._columns: list[Column] = []
        self._sections: set[str] = set()  # the sections that have a column
        self._types: dict[Column, set[type]] = {}
        self._has_line_end, self._is_export = True, False
        self._lacks_last_row = False

    def entries(self, lines: Iterable[str]) -> Iterator[tuple[int, Entry] | BadRow]:
        """Yields the line number and entry of each row, or a BadRow.

        Raises FileError if the table as a whole is invalid.
        """
        for item in tables.cells(self._watched(lines), self._dialect):
            if item[0] < self._header_line:
                continue
            if isinstance(item, BadRow):
                yield item
                continue
            line, row = item[0], [cell.strip(BLANKS) for cell in item[1]]
            try:
                if line == self._header_line or self._is_header_again(row):
                    self._read_header(line, row)
                elif any(row) and not tables.is_rule(row):
                    yield line, self._entry(row)
            except RowError as error:
                yield bad_row(line, error)
        self._check_end()
        for column, types in self._types.items():
            if str in types and types & {int, float}:
                raise FileError(
                    f"the column {shown(column.title)} has numbers and text: use {column.as_kind('text')} to"
                    ' make all text. If it is to have both, write each text as ="TEXT"'
                )

    def _check_end(self) -> None:
        if self._lacks_last_row and self._options.is_list:
            self._warn(PART_OF_EXPORT)
        elif self._lacks_last_row:
            raise FileError(
                f"the table is cut off: no row has false in the column {MORE}. If you have removed rows,"
                f" use {option(MORE, 'skip')}"
            )
        if not self._has_line_end:
            self._warn("the last line of a table has no line end: check that it is whole")

    def _watched(self, lines: Iterable[str]) -> Iterator[str]:
        for line in lines:
            self._has_line_end = line.endswith(("\n", "\r"))
            yield line

    # ---- column names ----

    def _is_header_again(self, row: Sequence[str]) -> bool:
        """Returns whether the row is the header of another file that was appended to the first."""
        titles = [column.title for column in self._columns if column.title]
        name = next((column.title for column in self._columns if column.role == "device"), None)
        if name not in row or any(map(str.isdigit, row)):
            return False
        return sum(title in row for title in titles) >= min(2, len(titles))

    def _read_header(self, line: int, titles: Sequence[str]) -> None:
        if not self._has_line_end:
            raise FileError(f"line {line}: the file ends inside the column names: it is cut off")
        self._check_end()
        try:
            self._columns = headers.Header(titles, self._options, self._warn).columns()
        except FileError as error:
            raise FileError(f"line {line}: {error}") from None
        self.titles.update(titles)
        self._is_export = MORE in titles  # our exports quote all text that looks like a number
        roles = {column.role for column in self._columns}
        self._sections, self._lacks_last_row = roles & {*SECTIONS}, MORE in roles

    # ---- rows ----

    def _check_width(self, row: Sequence[str]) -> None:
        columns = self._columns
        if len(row) < len(columns) and not self._has_line_end:
            raise RowError("the file ends inside this row: it is cut off")
        if self._options.is_list and len(row) < len(columns):  # no other cell would reveal a shift
            raise RowError(f"fewer cells than the {len(columns)} columns")
        if any(row[len(columns) :]):
            raise RowError(
                f"more cells than the {len(columns)} columns",
                "quote a cell that has the separator" + self._or("name another with --separator"),
            )

    def _entry(self, row: Sequence[str]) -> Entry:
        self._check_width(row)
        columns, entry = self._columns, Entry("row", "")
        for section in self._sections:
            setattr(entry, section, {})
        for column, cell in zip(columns, row, strict=False):
            try:
                if cell:
                    self._read_cell(entry, column, cell)
            except RowError as error:
                raise RowError(f"column {shown(column.title)}", f"{error}{_advice(column, error)}") from None
        if len(row) == 1 < len(columns):
            raise RowError(f"{shown(row[0])} is not a row", "it has no separator")
        if not entry.name:
            raise RowError(
                "the row names no device",
                "remove it if it has units or remarks"
                + self._or("choose another column with --device-column"),
            )
        if self._options.is_list and entry.name.isdecimal():  # it may be the count in a row of totals
            names.refuse_comment(row[0])
        entry.labels = entry.labels and labels_of(entry.labels)
        return entry

    def _or(self, advice: str) -> str:
        """Returns ", or ADVICE" to append to an error message, or "" when reading a device list.

        Commands that read a list lack the option that the advice names.
        """
        return "" if self._options.is_list else f", or {advice}"

    def _read_cell(self, entry: Entry, column: Column, cell: str) -> None:
        if column.role == "device":
            entry.name = names.name_in(cell, self._warn)
        elif column.role == "version":
            if not re.fullmatch("[0-9]{1,20}", cell):
                raise RowError(
                    f"{shown(cell)} is not a document version",
                    f"for firmware, use {option(column.title, 'reported/version:text')}",
                )
            entry.version = int(cell)
        elif column.role == "row_version":
            entry.row_version = cell
        elif column.role == MORE:
            self._lacks_last_row &= cells.WORDS.get(cell) is not False
        elif column.role == PARTIAL:
            entry.is_partial = cells.WORDS.get(cell) is not False
        elif column.role == INHERITANCE:
            entry.inheritance = _inheritance_in(cell)
        elif column.role != "skip":
            self._read_field(entry, column, cell)
        elif not column.title:
            self._warn("left out: cells in a column without a name")

    def _read_field(self, entry: Entry, column: Column, cell: str) -> None:
        kind = "text" if column.role == "labels" and column.path else column.kind
        value = cells.value_of(cell, kind, self._decimal, has_commas=self._dialect.separator == ",")
        if kind == "auto" and not self._is_export and not cell.startswith(('"', '="')):
            self._types.setdefault(column, set()).add(type(value))
            if type(value) in (int, float, bool):
                self.guessed[patches.where((column.role, *column.path))] = column
        if not column.path and type(value) is not dict:
            raise RowError(f"a whole section must be a JSON object, not {shown(value)}")
        if cell == "null" and column.role == "labels":
            self._warn(f"null in the column {shown(column.title)} is text, as all labels are")
        put(getattr(entry, column.role), column.path, value)


def _inheritance_in(cell: str) -> Any:
    try:
        return patches.loads(cell)
    except ValueError, RecursionError:
        raise RowError(f"{shown(cell)} is not JSON", "remove the column to import own values") from None


def _advice(column: Column, error: RowError) -> str:
    """Suggests a --column option that avoids a cell's error, so that the file need not be edited."""
    if isinstance(error, cells.DecimalSignError) or column.role not in SECTIONS:
        return ""
    if not column.path:
        return f". For one field, use {option(column.title)}"
    if isinstance(error, cells.TextOrNumberError):
        return f". Or use {column.as_kind('text')} or {column.as_kind('number')}"
    if isinstance(error, cells.TextError) or column.kind == "number":
        return f". For text, use {column.as_kind('text')}"
    return f". To leave the column out, use {option(column.title, 'skip')}"
