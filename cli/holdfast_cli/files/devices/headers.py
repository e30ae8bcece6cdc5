"""Decides what each column of a table of devices holds, by its name and the user's options.

Invariant: a column that is skipped or ambiguous is reported, along with the option that overrides the choice.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Final, NamedTuple

from holdfast._shared.documents import patches
from holdfast._shared.documents.columns import SECTIONS, field_of, path_of, split_kind
from holdfast._shared.documents.exporting import INHERITANCE
from holdfast._shared.text import printable

from holdfast_cli.files.columns import plain
from holdfast_cli.files.devices import cells, names
from holdfast_cli.files.devices.entries import AZURE_NAMES, MORE, PARTIAL, WarningCallback, shown
from holdfast_cli.files.errors import FileError

TARGET: Final = re.compile(r"skip|version|row_version|(desired|reported|labels)(/.+)?", re.DOTALL)
"""Matches the second argument of --column."""
_SECRET: Final = re.compile(
    "authentication|(primary|secondary|symmetric|private|sharedaccess)key|connectionstring"
    "|(passw(or)?d|passwort|passphrase|passcode|secret|token|credential|psk|pwd|(auth|claim|pin)code"
    "|(app|application|nwk|network|api|access|auth|session|root|master|device|wifi)s?(enc|int)?key)"
    r"s?\d*(hex|b64|base64|pem|hash|value)?$"
)
"""Matches a normalized name that suggests a secret.

Most words count only at the end: token_ttl is not a token.
"""
_SECRET_WORD: Final = re.compile(
    r"(?i:(?<![a-z])(keys?|pass|pin|puk))[\W\d_]*(?i:hex|b64|base64|pem)?\W*$|[a-z](Keys?|Pass|PIN)\d*$"
)
"""Matches words for secrets that are too short to count inside others, such as turkey or bypass."""


class TableOptions(NamedTuple):
    """The user's options for reading a table of devices.

    Attributes:
        others: The section for columns that name none, or "skip".
        columns: Pairs of a column name and what the column holds.
        is_list: Whether only the device names are wanted, by a command that has none of these options.
    """

    separator: str | None = None
    decimal: str | None = None
    others: str | None = None
    device_column: str | None = None
    columns: tuple[tuple[str, str], ...] = ()
    is_list: bool = False


class Column(NamedTuple):
    """The meaning of one column.

    `role` is a section name, "device", "version", "row_version", "more", "partial", "inheritance" or "skip".
    `path` locates the field in the section.
    """

    title: str
    role: str
    path: patches.Path = ()
    kind: str = "auto"

    def as_kind(self, kind: str) -> str:
        """Returns the --column option that reads this column into the same field as text or numbers."""
        return option(self.title, f"{self.role}{patches.pointer(self.path)}:{kind}")


def option(title: str, target: str = "") -> str:
    """Returns a shell-quoted --column option, whose default target is a label named `title`.

    It has no equals sign, because messages mask what follows password=.
    """
    target = target or "labels" + patches.pointer([title])
    return printable(shlex.join(["--column", title, target]))


def is_header(row: Sequence[str], options: TableOptions) -> bool:
    """Returns whether the row contains the title of the device column."""
    if options.device_column is not None:
        return len(row) > 1 and bool(matching(options.device_column, row))
    return len(row) > 1 and any(plain(cell) in names.TITLES and not cell.endswith(":") for cell in row)


def matching(name: str, titles: Sequence[str]) -> list[str]:
    """Returns the titles that match `name`: the exact one, or else ignoring case and punctuation."""
    if name in titles:
        return [name]
    return [title for title in titles if plain(name) and plain(title) == plain(name)]


class Header:
    """Interprets the header row of a device table, to decide what each column holds."""

    def __init__(self, titles: Sequence[str], options: TableOptions, warn: WarningCallback) -> None:
        self._titles, self._options, self._warn = titles, options, warn
        self._targets = {title: to for name, to in options.columns for title in matching(name, titles)}
        self._free = [title for title in titles if title not in self._targets]
        self._has_sections = any(map(field_of, self._free))
        self._is_export = {"device", "version", MORE} <= {*titles}

    def columns(self) -> list[Column]:
        """Returns the meaning of each column. Raises FileError if the header is ambiguous."""
        name_at = self._device_at()
        parsed = [
            Column(title, "device") if at == name_at else self._column(title)
            for at, title in enumerate(self._titles)
        ]
        seen: dict[object, str] = {}
        for title, role, path, _ in parsed:
            if role != "skip" and (role, path) in seen:
                raise FileError(
                    f"the columns {shown([seen[role, path], title])} mean the same: "
                    + ("rename one" if seen[role, path] == title else f"use {option(title, 'skip')}")
                )
            seen[role, path] = title
        return parsed

    def _device_at(self) -> int:
        if (requested := self._options.device_column) is not None:
            matches = [title for title in self._free if title in matching(requested, self._titles)]
            if len(matches) > 1:
                raise FileError(f"--device-column fits the columns {shown(matches)}: rename one")
            title = next(iter(matches), None)
        else:
            advice = names.RENAME if self._options.is_list else "--device-column chooses another"
            title = names.best_title(self._free, "column", advice, self._warn)
        if title is None:
            raise FileError("--column has taken the column that names the devices: use --device-column NAME")
        return self._titles.index(title)

    def _column(self, title: str) -> Column:
        if not title or self._options.is_list:
            return Column(title, MORE if title == MORE else "skip")
        target = self._targets.get(title)
        if target in ("skip", "version", "row_version"):
            return Column(title, target)
        name, kind = split_kind(target or title) or (target or cells.text_of(title), "auto")
        if field := field_of(name):
            role, path, sign = field
            if sign == "." and path[0] in AZURE_NAMES:
                return self._left_out(title)
            if not target and _is_secret(name):  # a title with a section is taken as deliberate
                self._warn(f"imported, though it looks like a secret: the column {shown(title)}")
            return Column(title, role, path, kind)
        if plain(title) == "version" or title == MORE:
            if not self._is_export:
                meaning = "marks the last row" if title == MORE else "is the version of the document"
                self._warn(f"the column {shown(title)} {meaning}; {option(title)} makes it a field")
            return Column(title, plain(title))
        return self._other(title, name, kind)

    def _other(self, title: str, name: str, kind: str) -> Column:
        """Decides the role of a column whose title names no section."""
        others = self._options.others
        if title in (PARTIAL, INHERITANCE) and (self._is_export or (self._has_sections and others is None)):
            return Column(title, title)
        if _is_secret(name):
            to = others if others in SECTIONS else "desired"
            advice = option(title, f"{to}{patches.pointer([name])}:text")
            self._warn(f"left out: the column {shown(title)}, which looks like a secret; {advice} imports it")
            return Column(title, "skip")
        if others == "skip" or (others is None and self._has_sections and not re.search("[./]", name)):
            return self._left_out(title)
        if others is None:
            raise FileError(
                f"the column {shown(title)} names no section: use {option(title)}, or for all such columns"
                " --other-columns desired, reported, labels or skip"
            )
        path = path_of(name, "/" if "/" in name else ".")
        if len(path) > 1 and (others != "labels" or "/" not in name):
            advice = option(title, others + patches.pointer([name]))
            self._warn(
                f"the column {shown(title)} is the path {patches.where((others, *path))}; {advice} makes it"
                " one name"
            )
        return Column(title, others, path, kind)

    def _left_out(self, title: str) -> Column:
        advice = option(title, title if title == "row_version" else "")
        self._warn(f"left out: the column {shown(title)}; {advice} imports it")
        return Column(title, "skip")


def _is_secret(name: str) -> bool:
    return bool(_SECRET.search(plain(name)) or _SECRET_WORD.search(name))
