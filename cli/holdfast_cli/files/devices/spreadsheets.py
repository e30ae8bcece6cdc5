"""Reads a table that has a row for each device, and a column for each field."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import patches

from holdfast_cli.files import layout, tables
from holdfast_cli.files.columns import plain
from holdfast_cli.files.devices import cells
from holdfast_cli.files.devices.entries import AZURE_NAMES, MORE, Entry, Remark, labels_of, shown
from holdfast_cli.files.problems import FileError, RowError
from holdfast_cli.files.rows import BLANKS, BadRow, bad_row

_NAMES: Final = ("device", "deviceid", "thingname", "thingid", "devicename", "thing", "id", "name")
"""Of the column that names the device, the best first."""
_SECTIONS: Final = {
    "desired": "desired", "reported": "reported",
    "labels": "labels", "label": "labels", "tags": "labels", "attributes": "labels",
}  # fmt: skip
_FIELD: Final = re.compile(
    rf"/?(?:(?:state|properties)[./])?({'|'.join(_SECTIONS)})(?:([./])(.*))?", re.IGNORECASE | re.DOTALL
)
_KIND: Final = re.compile(r"(.*):(text|number)", re.IGNORECASE | re.DOTALL)
_SECRET: Final = re.compile(
    "authentication|(primary|secondary|symmetric|private|sharedaccess)key|connectionstring"
)


class TableOptions(NamedTuple):
    """What the user has said. others: the section of columns that name none, or skip."""

    separator: str | None = None
    decimal: str | None = None
    others: str | None = None


class _Column(NamedTuple):
    """role: a section, device, version, more, or skip. path: within the section."""

    title: str
    role: str
    path: patches.Path = ()
    kind: str = "auto"


class Spreadsheet:
    """One table."""

    def __init__(self, block: Sequence[str], options: TableOptions, remark: Remark) -> None:
        """Finds the column names in the first lines. Raises FileError."""
        found = layout.find_header(block, options.separator, _is_header)
        if found is None:
            first = next(line.strip(BLANKS) for line in block if line.strip(BLANKS))
            raise FileError(
                f"it begins with {shown(first[:40])}, and is neither JSON nor a table with a column called"
                " device"
            )
        self._dialect, self._header_line = found
        self._options, self._remark = options, remark
        self._decimal = {"point": ".", "comma": ",", None: ""}[options.decimal]
        self._columns: list[_Column] = []
        self._sections: set[str] = set()  # that have a column
        self._types: dict[str, set[type]] = {}
        self._has_line_end = True
        self._lacks_last_row = False

    def entries(self, lines: Iterable[str]) -> Iterator[tuple[int, Entry] | BadRow]:
        """Each row with its line. Raises FileError."""
        for found in tables.cells(self._watched(lines), self._dialect):
            if found[0] < self._header_line:
                continue
            if isinstance(found, BadRow):
                yield found
                continue
            line, row = found[0], [cell.strip(BLANKS) for cell in found[1]]
            try:
                if line == self._header_line or self._is_header_again(row):
                    self._read_header(line, row)
                elif any(row) and not tables.is_rule(row):
                    yield line, self._entry(row)
            except RowError as problem:
                yield bad_row(line, problem)
        self._check_end()
        for title, types in self._types.items():
            if str in types and types & {int, float}:
                self._remark(
                    f"the column {shown(title)} has numbers and text: :text after its name makes all text"
                )

    def _check_end(self) -> None:
        if self._lacks_last_row:
            raise FileError(
                f"the table is cut off: no row has false in the column {MORE}. If you have removed rows,"
                " remove that column too"
            )
        if not self._has_line_end:
            self._remark("the last line of a table has no line end: check that it is whole")

    def _watched(self, lines: Iterable[str]) -> Iterator[str]:
        for line in lines:
            self._has_line_end = line.endswith(("\n", "\r"))
            yield line

    # ---- column names ----

    def _is_header_again(self, row: Sequence[str]) -> bool:
        """Whether another file follows, which was joined to the first."""
        titles = [column.title for column in self._columns if column.title]
        name = next((column.title for column in self._columns if column.role == "device"), None)
        if name not in row or any(map(str.isdigit, row)):
            return False
        return sum(title in row for title in titles) >= min(2, len(titles))

    def _read_header(self, line: int, titles: Sequence[str]) -> None:
        if not self._has_line_end:
            raise FileError(f"line {line}: the file ends inside the column names: it is cut off")
        self._check_end()
        self._lacks_last_row = MORE in titles
        simple = [plain(title) for title in titles]
        name_at = next((simple.index(name) for name in _NAMES if name in simple), None)
        has_sections = any(map(_FIELD.fullmatch, titles))
        self._columns = [
            _Column(title, "device") if at == name_at else self._column(line, title, has_sections)
            for at, title in enumerate(titles)
        ]
        self._sections = {column.role for column in self._columns} & {*_SECTIONS.values()}
        seen: dict[object, str] = {}
        for title, role, path, _ in self._columns:
            if role == "skip" and title:
                self._remark(f"left out: the column {shown(title)}")
            elif title and (role, path) in seen:
                raise FileError(f"line {line}: the columns {shown([seen[role, path], title])} mean the same")
            seen[role, path] = title

    def _column(self, line: int, title: str, has_sections: bool) -> _Column:
        typed = _KIND.fullmatch(title)
        name, kind = (typed[1], typed[2].lower()) if typed else (cells.text_of(title), "auto")
        if field := _FIELD.fullmatch(name):
            role, path = _SECTIONS[field[1].lower()], _path(field[3], field[2]) if field[2] else ()
            is_bookkeeping = field[2] == "." and path[0] in AZURE_NAMES
            return _Column(title, "skip" if is_bookkeeping else role, path, kind)
        if plain(title) == "version" or title == MORE:
            return _Column(title, plain(title))
        is_note = has_sections and self._options.others is None and not re.search("[./]", name)
        if not title or is_note or _SECRET.search(plain(name)) or self._options.others == "skip":
            return _Column(title, "skip")
        if self._options.others is None:
            raise FileError(
                f"line {line}: the column {shown(title)} names no section: begin its name with desired/,"
                " reported/ or labels/, or say --other-columns desired, reported, labels or skip"
            )
        return _Column(title, self._options.others, _path(name, "/" if "/" in name else "."), kind)

    # ---- rows ----

    def _entry(self, row: Sequence[str]) -> Entry:
        columns = self._columns
        if len(row) < len(columns) and not self._has_line_end:
            raise RowError("the file ends inside this row: it is cut off")
        if any(row[len(columns) :]):
            raise RowError(
                f"more cells than the {len(columns)} columns", "quote a cell that has the separator"
            )
        entry = Entry("row", "")
        for section in self._sections:
            setattr(entry, section, {})
        for column, cell in zip(columns, row, strict=False):
            try:
                if cell:
                    self._take(entry, column, cell)
            except RowError as problem:
                raise RowError(f"column {shown(column.title)}", str(problem)) from None
        if len(row) == 1 < len(columns):
            raise RowError(f"{shown(row[0])} is no row", "it has no separator")
        if not entry.name:
            raise RowError("the row names no device", "remove it if it has units or remarks")
        entry.labels = entry.labels and labels_of(entry.labels)
        return entry

    def _take(self, entry: Entry, column: _Column, cell: str) -> None:
        if column.role == "device":
            if cell.startswith(("# ", "```")) or cell.lower().encode() in tables.TOTALS:
                raise RowError(f"{shown(cell)} is a comment or a row of totals, not a device")
            entry.name = cells.text_of(cell)
        elif column.role == "version":
            if not re.fullmatch("[0-9]{1,20}", cell):
                raise RowError(f"{shown(cell)} is no version of a document", "call firmware reported/version")
            entry.version = int(cell)
        elif column.role == MORE:
            self._lacks_last_row &= cells.WORDS.get(cell) is not False
        elif column.role != "skip":
            kind = "text" if column.role == "labels" and column.path else column.kind
            value = cells.value_of(cell, kind, self._decimal, has_commas=self._dialect.separator == ",")
            self._types.setdefault(column.title, set()).add(type(value))
            if not column.path and type(value) is not dict:
                raise RowError(f"a whole section must be a JSON object, not {shown(value)}")
            for name, inner in ({column.path[-1]: value} if column.path else value).items():
                _put(getattr(entry, column.role), column.path[:-1], name, inner)
        elif not column.title:
            self._remark("left out: cells in a column without a name")


def _is_header(row: Sequence[str]) -> bool:
    return len(row) > 1 and any(plain(cell) in _NAMES and not cell.endswith(":") for cell in row)


def _path(text: str, sign: str) -> patches.Path:
    return tuple(name.replace("~1", "/").replace("~0", "~") for name in text.split(sign))


def _put(values: Any, above: patches.Path, name: str, value: Any) -> None:
    for step in above:
        values = values.setdefault(step, {}) if type(values) is dict else None
    if type(values) is not dict or name in values:
        raise RowError("another column of this row sets the same field, or one above it")
    values[name] = value
