"""Turns the rows of a query into the settings and labels of devices, for `warm --devices`.

On its way from the query to the cluster, a row is one value: its version, its settings as JSON, and, after a
line break, its labels if the query has some.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Sequence
from typing import Any, Final

from holdfast._shared.documents import columns, rows
from holdfast._shared.row_errors import RowError
from holdfast.errors import InvalidError
from holdfast.v1.devices_pb2 import DevicesUpdateRequest

from holdfast_cli.commands import CommandError
from holdfast_cli.files.devices.entries import shown
from holdfast_cli.files.rows import Row

VERSION_COLUMN: Final = "row_version"
_VERSION_BYTES: Final = 8
_SELECT_ALL: Final = re.compile(r"\s*SELECT\s*\*\s*(?=FROM\b)", re.IGNORECASE)
_LIKE_SETTINGS: Final = ("label", "tags", "attributes")
"""Sections of an import that are also ordinary names of settings."""


def check_are_named(titles: Sequence[str], query: str, quoted: Callable[[str], str]) -> None:
    """Raises CommandError if the query has a column that it does not spell out, as with SELECT *."""
    text = query.replace('""', '"').replace("``", "`")
    unnamed = [it for it in titles[1:] if not re.search(rf"(?i)(?<!\w){re.escape(it)}(?!\w)", text)]
    if not unnamed:
        return
    secrets = [each for each in unnamed if columns.looks_secret(each)]
    listed = ", ".join(quoted(each) for each in titles if each not in secrets)
    if star := _SELECT_ALL.match(query):
        named = f"SELECT {listed} {query[star.end() :]}"
    else:
        named = f"SELECT {listed} FROM ({query.strip().rstrip(';')}) AS given"  # noqa: S608 - only printed
    advice = f"Check the list, and use --query {shlex.quote(named)}"
    if secrets:
        advice = (
            f"These look like secrets, so add them only if devices need them: {', '.join(secrets)}. {advice}"
        )
    raise CommandError(
        f"devices would get columns that --query does not name, such as {unnamed[0]}. {advice}"
    )


class Reader:
    """Reads the rows of one query, whose first column names the device."""

    def __init__(self, titles: Sequence[str], is_padded: Sequence[bool]) -> None:
        """Raises CommandError if the columns are unsuitable."""
        others = [(at, title) for at, title in enumerate(titles) if at and title != VERSION_COLUMN]
        every = [columns.column_of(at, title, is_padded=is_padded[at]) for at, title in others]
        for (_, title), column in zip(others, every, strict=True):
            if column.path == (title,) and columns.field_of(title) and title.lower() not in _LIKE_SETTINGS:
                raise CommandError(
                    f"column {shown(title)} would become a setting of that name: call it desired/PATH if it"
                    " is a setting, or labels/NAME if it is a label, or leave it out"
                )
        settings = {each.at: each.path for each in every if each.section == "desired"}
        if VERSION_COLUMN not in titles[1:] or not settings:
            raise CommandError(
                f"with --devices, --query needs the device's name first, a column called {VERSION_COLUMN},"
                f" and the settings, which may be '{{}}' AS desired; it has {titles}"
            )
        self._whole_at = next((at for at, path in settings.items() if not path), None)
        if self._whole_at and len(settings) > 1:
            raise CommandError(
                f"the column desired holds all settings: leave out the other columns of {titles}"
            )
        self._version_at, self._reader = titles.index(VERSION_COLUMN, 1), columns.RowReader(every)

    def encode(self, values: Sequence[Any]) -> bytes:
        """Encodes a row as one value, or raises RowError."""
        try:
            version = rows.version_of(values[self._version_at])
        except InvalidError as error:
            raise RowError(error.message) from None
        if self._whole_at and values[self._whole_at] is None:
            raise RowError("desired is NULL: select '{}' for a device that has no settings")
        desired, labels = self._reader.read(values)
        return version.to_bytes(_VERSION_BYTES) + (f"{desired}\n{labels}" if labels else desired).encode()


def version_of(value: bytes) -> int:
    return int.from_bytes(value[:_VERSION_BYTES])


def check_name(key: bytes) -> None:
    """Raises RowError unless the key can name a device."""
    try:
        key.decode()
    except UnicodeError:
        raise RowError("device: the name is not UTF-8") from None


def request_of(row: Row) -> DevicesUpdateRequest:
    """Returns the update that stores an encoded row."""
    desired, _, labels = row.value[_VERSION_BYTES:].decode().partition("\n")
    request = DevicesUpdateRequest(device=row.key.decode(), labels=labels, first_attempt=True)
    given = request.row
    given.version, given.desired = version_of(row.value), desired
    return request
