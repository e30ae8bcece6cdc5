"""The default security headers, which keep other sites from embedding or reading a response."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

SAFE_HEADERS: Final = {
    "cache-control": "no-store",
    "content-security-policy": "default-src 'none'; frame-ancestors 'none'; sandbox",
    "cross-origin-resource-policy": "same-origin",
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
}


def with_defaults(status: int, headers: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    """Adds the default headers that the response does not set itself. Names must be in lower case."""
    challenge = {"www-authenticate": "Bearer"} if status == 401 else {}
    return list((SAFE_HEADERS | challenge | dict(headers)).items())
