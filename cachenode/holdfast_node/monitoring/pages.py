"""What the HTTP port answers with."""

from __future__ import annotations

from typing import NamedTuple


class Page(NamedTuple):
    """The response for a path."""

    status: int
    content_type: str
    body: bytes


def text(status: int, body: str) -> Page:
    """A plain text page."""
    return Page(status, "text/plain; charset=utf-8", body.encode() + b"\n")
