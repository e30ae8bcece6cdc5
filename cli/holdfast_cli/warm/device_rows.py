"""Turns the rows of a query into the desired settings of devices, for `warm --devices`.

On its way from the query to the cluster, a row is one value: its version, followed by its settings as JSON.
"""

from __future__ import annotations

from collections.abc import Iterable
from decimal import Decimal
from typing import Any, Final

from holdfast._shared.documents import patches
from holdfast.errors import InvalidError
from holdfast.v1.devices_pb2 import DevicesUpdateRequest

from holdfast_cli.files.errors import RowError
from holdfast_cli.files.rows import Row

VERSION_COLUMN: Final = "row_version"
_VERSION_BYTES: Final = 8


def has_whole_section(columns: Iterable[str]) -> bool:
    """Returns whether there is a `desired` column, which holds all settings."""
    return "desired" in map(str.lower, columns)


def encode(columns: dict[str, Any]) -> bytes:
    """Encodes a row's version and settings as one value, or raises RowError.

    `columns` holds all columns except the device's name.
    """
    settings: Any = {name: _without_decimals(cell) for name, cell in columns.items()}
    version = settings.pop(VERSION_COLUMN)
    if type(version) is not int or not 0 <= version < 256**_VERSION_BYTES:
        raise RowError(f"{VERSION_COLUMN} must be an integer from 0 to 2^64 - 1, not {version!r:.80}")
    if has_whole_section(settings):
        (settings,) = settings.values()
    if settings is None:
        raise RowError("desired is NULL: select '{}' for a device that has no settings")
    try:
        read = patches.parsed if isinstance(settings, str) else patches.checked
        return version.to_bytes(_VERSION_BYTES) + patches.dumps(read(settings, "desired")).encode()
    except InvalidError as error:
        raise RowError(error.message) from None


def _without_decimals(cell: Any) -> Any:
    if isinstance(cell, Decimal):
        return int(cell) if cell.is_finite() and cell == int(cell) else float(cell)
    return [*map(_without_decimals, cell)] if isinstance(cell, list) else cell


def version_of(value: bytes) -> int:
    return int.from_bytes(value[:_VERSION_BYTES])


def check_name(key: bytes) -> None:
    """Raises RowError unless the key can name a device."""
    try:
        key.decode()
    except UnicodeError:
        raise RowError("device: the name is not UTF-8") from None


def request_of(row: Row) -> DevicesUpdateRequest:
    """Returns the update that makes an encoded row the desired settings of its device."""
    request = DevicesUpdateRequest(device=row.key.decode(), first_attempt=True)
    given = request.row
    given.version, given.desired = version_of(row.value), row.value[_VERSION_BYTES:].decode()
    return request
