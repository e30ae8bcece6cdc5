"""Decides when a copied key expires.

A dump that gives only the time that a key had left is right only together with the time at which it was made.
That time is never guessed: a file's own date changes when it is copied, and a script has none.
"""

from __future__ import annotations

import time
from datetime import datetime
from typing import Final

from holdfast._shared.protocol.arguments import TTL_MS_MIN
from holdfast._shared.row_errors import RowError

from holdfast_cli.files.rows import Row

EXPIRED: Final = "the key has expired and is left out"
NOW: Final = "now"
UNDATED: Final = "the file does not say when this time to live began"
DATE_IT: Final = (
    "add --ttls-from with the time at which it was made, such as 2026-03-01T14:30Z,"
    f" or --ttls-from {NOW} to let the times start again"
)


def now_ms() -> int:
    """Returns the current time in ms since 1970."""
    return time.time_ns() // 1_000_000


def parse_start(text: str) -> int:
    """Parses the value of --ttls-from into ms since 1970, or raises ValueError."""
    if text == NOW:
        return now_ms()
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(f"{text!r} is neither {NOW} nor a time such as 2026-03-01T14:30Z") from None
    if moment.tzinfo is None:
        raise ValueError(f"{text!r} has no time zone: add Z for UTC, or an offset such as +01:00")
    start_ms = round(moment.timestamp() * 1000)
    if start_ms > now_ms():
        raise ValueError(f"{text!r} is in the future: give the time at which the file was made")
    return start_ms


def deadline_ms(left_ms: int, ttls_from: str | None, recorded_ms: int | None = None) -> int:
    """Returns when a key expires that had `left_ms` to live. Raises RowError if that is unknown.

    The user's --ttls-from overrides the time that the file has recorded.
    """
    if left_ms <= 0:
        return 0
    if ttls_from is not None:
        return parse_start(ttls_from) + left_ms
    if recorded_ms is None:
        raise RowError(UNDATED, DATE_IT)
    return recorded_ms + left_ms


def ttl_now_ms(row: Row) -> int:
    """Returns the time to live for a write that begins now, or 0 if the key never expires.

    It is recomputed because the row may have waited for a slow cluster.
    """
    if row.expires_ms is None:
        return row.ttl_ms or 0
    return max(row.expires_ms - now_ms(), TTL_MS_MIN)
