"""Reads field timestamps from other systems' metadata, in ms since 1970, or 0 if absent."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from holdfast._shared.documents.patches import Json
from holdfast._shared.row_errors import RowError

from holdfast_cli.files.devices.entries import shown


def of_fields(values: Json, metadata: Any, time_of: Callable[[Any], int], above: str = "") -> dict[str, int]:
    """Returns each field's time by JSON Pointer, from metadata that mirrors the shape of the values."""
    _refuse_text(metadata)
    field_times: dict[str, int] = {}
    for name, value in values.items() if type(metadata) is dict else ():
        path = f"{above}/{name.replace('~', '~0').replace('/', '~1')}"
        if type(value) is dict and value:
            field_times |= of_fields(value, metadata.get(name), time_of, path)
        elif time_ms := time_of(metadata.get(name)):
            field_times[path] = time_ms
        else:
            _refuse_text(metadata.get(name))
    return field_times


def _refuse_text(metadata: Any) -> None:
    """Raises RowError if PowerShell has flattened nested objects into text.

    The flattened values look valid, but their metadata is nested just as deeply and reveals the damage.
    """
    if type(metadata) is str and metadata.startswith(("@{", "System.")):
        raise RowError(
            f"PowerShell has turned inner objects into text such as {shown(metadata)}",
            "use ConvertTo-Json -Depth 100",
        )


def of_aws(metadata: Any) -> int:
    """Returns the latest timestamp in a field's AWS metadata, which has one per array element."""
    if type(metadata) is dict:
        if type(seconds := metadata.get("timestamp")) is int:
            return 1000 * seconds
        metadata = list(metadata.values())
    return max(map(of_aws, metadata), default=0) if type(metadata) is list else 0


def of_azure(metadata: Any) -> int:
    return of_text(metadata.get("$lastUpdated")) if type(metadata) is dict else 0


def of_text(text: Any) -> int:
    """Parses an ISO 8601 time.

    Returns 0 if it is invalid or before 1970, because Azure writes "never" as the year 1.
    """
    try:
        moment = datetime.fromisoformat(text)
    except TypeError, ValueError:
        return 0
    return max(0, round(1000 * moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()))
