"""Finds the files of an import, and reads each as JSON or as a table, by its content and not by its name."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from holdfast._shared.documents import patches
from holdfast._shared.row_errors import RowError
from holdfast._shared.text import printable
from holdfast._shared.text_files import TextFileError, TextLines, undecoded

from holdfast_cli.files import json_rows, layout
from holdfast_cli.files.devices.entries import MORE, Entry, WarningCallback, shown
from holdfast_cli.files.devices.formats import LACKS_LAST_PAGE, PAGE, Formats, no_name
from holdfast_cli.files.devices.headers import Column, TableOptions, matching
from holdfast_cli.files.devices.spreadsheets import Spreadsheet, find_header
from holdfast_cli.files.errors import FileError
from holdfast_cli.files.rows import BLANKS, BadRow

STDIN: Final = "-"
_PACKING_MAX: Final = 2000  # more than deflate can reach: a fleet's documents are nearly identical
_BLOCK_CHARACTERS: Final = 64 << 10
_FIRST_BLOCK_PAUSE_S: Final = 3600.0  # nothing is written before the end, so there is no hurry
_JSON_BEGINS: Final = re.compile(r"\s*[\[{]")
_ENDINGS: Final = re.compile(r"(\.shadow)?(\.(json|jsonl|ndjson|txt|csv|tsv))?(\.gz)?\Z", re.IGNORECASE)
_ENDINGS_TEXT: Final = ".json, .jsonl, .ndjson, .txt, .csv, .tsv or .gz"
# TextLines returns undecodable bytes as surrogates.
_HALF_CHARACTER_AT_END: Final = re.compile(r"[^\ud800-\udfff]*[\ud800-\udfff]{1,3}\Z")
_COPY_OR_ESCAPED: Final = re.compile(r"[ ()]|%[0-9A-Fa-f]{2}")  # AWS allows none of these in a name


class Mistake(NamedTuple):
    """An error in a file, or in one of its devices."""

    text: str


class Sources:
    """The files, folders and standard input of one import.

    Attributes:
        place: The location of the last item read, for messages.
        bytes_read: The total for all files.
        guessed: The union of `Spreadsheet.guessed` for all tables.
        groups: As in `Formats`.
    """

    def __init__(
        self, paths: Sequence[str], encoding: str | None, table: TableOptions, warn: WarningCallback
    ) -> None:
        self._paths, self._encoding, self._table, self._warn = paths, encoding, table, warn
        self._formats = Formats(warn)
        self._titles: set[str] = set()
        self._has_read_all = True
        self.place = ""
        self.bytes_read = 0
        self.guessed: dict[str, Column] = {}
        self.groups = self._formats.groups

    def size(self) -> int | None:
        """Returns the total size in bytes, or None if a source is a pipe or a folder."""
        paths = [Path(path) for path in self._paths]
        return sum(path.stat().st_size for path in paths) if all(map(Path.is_file, paths)) else None

    def __iter__(self) -> Iterator[Entry | Mistake]:
        for given in self._paths:
            is_folder, file = given != STDIN and Path(given).is_dir(), ""
            for file, is_nested in self._files_in(given) if is_folder else [(given, False)]:
                self.place = shown_file = "standard input" if file == STDIN else printable(file)
                try:
                    with nullcontext(sys.stdin.buffer) if file == STDIN else Path(file).open("rb") as opened:
                        yield from self._read(opened, _ShadowName(file, is_nested, self._warn))
                except (FileError, TextFileError, OSError) as error:
                    self.place, self._has_read_all = shown_file, False
                    yield Mistake(getattr(error, "strerror", None) or str(error))
            if not file:
                self.place = printable(given)
                yield Mistake(f"the folder has no file that ends with {_ENDINGS_TEXT}")
        if self._formats.lacks_last_page:
            yield Mistake(LACKS_LAST_PAGE)
        if self._has_read_all:
            yield from self._unused_options()

    def _unused_options(self) -> Iterator[Mistake]:
        """Yields an error for each option that matches no column.

        Otherwise a typo would send the intended column to the wrong field.
        """
        titles, table = sorted(self._titles), self._table
        named = [("--column", name) for name, _ in table.columns] + [("--device-column", table.device_column)]
        for option, name in named:
            if name is not None and not matching(name, titles):
                self.place = option
                yield Mistake(
                    f"no table has the column {shown(name)}" + f", only {shown(titles)}" * bool(titles)
                )

    def _files_in(self, folder: str, *, is_nested: bool = False) -> Iterator[tuple[str, bool]]:
        for name in sorted(os.listdir(folder)):  # noqa: PTH208 - a Path for each of 100,000 files takes 30 MB
            path = Path(folder, name)
            self.place = printable(str(path))
            if name.startswith("."):
                self._warn("left out: hidden files")
            elif path.is_dir() and not path.is_symlink():
                yield from self._files_in(str(path), is_nested=True)
            elif _stem(name) == name and "." in name:
                self._warn(f"left out: files that do not end with {_ENDINGS_TEXT}")
            elif path.is_file() or not path.exists():  # opening a broken link reports the error
                yield str(path), is_nested
            else:
                self._warn("left out: links to folders, and anything that is not a regular file")

    def _read(self, file: BinaryIO, shadow_name: _ShadowName) -> Iterator[Entry | Mistake]:
        lines = TextLines(file, encoding=self._encoding, packing_max=_PACKING_MAX)
        block = lines.first_block(_FIRST_BLOCK_PAUSE_S, _JSON_BEGINS)
        first = next((line.strip(BLANKS) for line in block if line.strip(BLANKS)), "")
        if not first:
            raise FileError("it is empty: has the export failed?")
        before = self.bytes_read
        is_json = layout.is_json(first) or first.startswith(("//", "/*", "```json"))  # for a better error
        for item in self._read_json(lines, block, shadow_name) if is_json else self._read_table(lines, block):
            self.bytes_read = before + lines.bytes_read
            yield item

    def _read_table(self, lines: TextLines, block: Sequence[str]) -> Iterator[Entry | Mistake]:
        shown_file, table = (
            self.place,
            Spreadsheet(find_header(block, self._table), self._table, self._warn),
        )
        for row in table.entries(_checked(lines)):
            self.place = f"{shown_file}: line {row[0]}"
            yield Mistake(row.message) if isinstance(row, BadRow) else row[1]
        self._titles |= table.titles
        self.guessed |= table.guessed

    def _read_json(
        self, lines: TextLines, block: Sequence[str], shadow_name: _ShadowName
    ) -> Iterator[Entry | Mistake]:
        shown_file, line_before = self.place, 0
        head = "".join(block).lstrip(BLANKS)
        has_many = head.startswith("[") or PAGE.match(head)
        lines.read_in_chunks()
        self._formats.is_more_announced = False
        values = json_rows.across_lines(blocks(_checked(lines)), decoder=self._formats.decoder, page=PAGE)
        for number, item in enumerate(values, 1):
            self.place = f"{shown_file}: line {item[0]}" + f", entry {number}" * (item[0] == line_before)
            line_before = item[0]
            if isinstance(item, BadRow):
                yield Mistake(item.message)
                return  # nothing after a syntax error can be trusted
            if shadow_name.is_taken:
                yield Mistake("the first shadow does not name its thing, and is not alone in its file")
                return
            try:
                yield from self._formats.entries(
                    item[1], no_name if has_many or number > 1 else shadow_name.take
                )
            except RowError as error:
                yield Mistake(str(error))
            except RecursionError:
                yield Mistake(f"it has more than {patches.LEVELS_MAX} levels")
        if self._formats.is_more_announced:
            yield Mistake(
                f'the file is cut off: its last device has "{MORE}": true. If it is whole, remove that'
            )


class _ShadowName:
    """Derives an AWS shadow's device name from its file name, as get-thing-shadow omits the name."""

    def __init__(self, file: str, is_nested: bool, warn: WarningCallback) -> None:
        self._file, self._is_nested, self._warn = file, is_nested, warn
        self.is_taken = False

    def take(self) -> str:
        """Returns the device name derived from the file's path, and marks the name as used.

        Raises RowError if the path gives no clear name.
        """
        path = Path(self._file)
        if self._file in (STDIN, "/dev/stdin") or not path.is_file():
            no_name()
        self.is_taken, name = True, _stem(path.name)
        if self._is_nested:
            thing = path.parent.name
            if not (path.parent.parent / (thing + path.name.removeprefix(name))).is_file():
                raise RowError(
                    f"this may be the thing {shown(name)}, or a named shadow of {shown(thing)}",
                    "import its folder directly for the first, or add thingName and shadowName",
                )
            name = f"{thing}/{name}"
        if _COPY_OR_ESCAPED.search(name):
            raise RowError(
                f"the shadow is named after its file, but no thing can be called {shown(name)}",
                "if the file is a copy, remove it; otherwise rename it, or add thingName",
            )
        self._warn("a shadow without thingName is named after its file")
        return name


def _stem(name: str) -> str:
    return _ENDINGS.sub("", name, count=1)


def _checked(lines: TextLines) -> Iterator[str]:
    for line in lines:
        if not line.isascii() and (error := undecoded(line, lines.encoding)):
            place = f"line {max(1, lines.line)}"
            if _HALF_CHARACTER_AT_END.match(line) and not next(lines, ""):
                raise FileError(f"{place}: the file ends inside a character: it is cut off, or is not UTF-8")
            raise FileError(f"{place}: {error}, or name its code page with --encoding")
        yield line


def blocks(chunks: Iterable[str]) -> Iterator[str]:
    """Joins the short lines of indented JSON, which would be slow to parse one by one."""
    waiting: list[str] = []
    size = 0
    for chunk in chunks:
        waiting.append(chunk)
        if (size := size + len(chunk)) >= _BLOCK_CHARACTERS:
            yield "".join(waiting)
            waiting, size = [], 0
    yield "".join(waiting)
