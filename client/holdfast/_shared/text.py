"""Formats bytes, ranges, counts and times for people, in both nodes and the command line."""

from __future__ import annotations

import base64
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from holdfast.shardmap import Shard

BASE64: Final = "base64:"


def text_of(data: bytes) -> str | None:
    """Decodes bytes as UTF-8, or returns None if they are not valid UTF-8."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


def bytes_text(data: bytes) -> str:
    """Formats bytes on one line, as text or else as base64. `parse_bytes` converts them back."""
    text = text_of(data)
    if text is None or not text.isprintable() or text.startswith(BASE64):
        return BASE64 + base64.b64encode(data).decode()
    return text


def one_line(text: str) -> str:
    """Escapes everything in stored text that could end the line or control a terminal."""
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)


def range_text(shard: Shard) -> str:
    """Formats a shard's key range, such as `[a, b)` or `[b, +inf)`.

    In a hashed namespace, the bounds are hashes in hex.
    """
    start, end = shard.range
    kind = "keys" if shard.units is None else "hashes"
    if not start and not end:
        return f"all {kind}"
    show = bytes_text if shard.units is None else bytes.hex
    bounds = f"{f'[{show(start)}' if start else '(-inf'}, {show(end) if end else '+inf'})"
    return bounds if shard.units is None else f"hash {bounds}"


def group_text(group: int, namespace: str) -> str:
    """Returns a Raft group's name for an error message. Only the placement group has no namespace."""
    return f"shard {group}" if namespace else "the placement group"


def count_text(count: int, thing: str) -> str:
    """Formats a count with its noun, as in `1 key` or `2 keys`."""
    return f"{count} {thing}" if count == 1 else f"{count} {thing}s"


def time_text(ms: int) -> str:
    """Formats a Unix time in ms as an ISO 8601 UTC timestamp, or returns an empty string for 0."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ms / 1000)) if ms else ""


def age_text(seconds: float) -> str:
    """Formats a time span, rounded to a single unit."""
    for unit, length in (("d", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"


def seconds_text(seconds: float) -> str:
    """Formats a timeout for an error message, rounding away the arbitrary digits of a remaining time."""
    return f"{seconds:.0f} s" if seconds >= 100 else f"{round(max(seconds, 0), 3):.3g} s"


def size_text(count: int) -> str:
    """Formats a number of bytes in a binary unit, such as `1.5 MiB`."""
    size = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024 or unit == "GiB":
            return f"{size:.0f} {unit}" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    raise AssertionError


def span_text(ms: int) -> str:
    """Formats a duration in the largest unit that needs no rounding."""
    for unit, length in (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000)):
        if ms and ms % length == 0:
            return f"{ms // length}{unit}"
    return f"{ms / 1000:.12g}s"


def printable(text: str) -> str:
    """Returns the text with its unprintable characters escaped."""
    return text if text.isprintable() else "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
