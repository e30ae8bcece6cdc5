"""Parses durations and sizes as people write them, in flags, in files and in a node's configuration."""

from __future__ import annotations

import re

_SIZE = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*(?:([kmgt])(?:i?b?)|b|bytes?)?\Z", re.IGNORECASE)
_SCALES = {"k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}

_NUMBER = r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)"
_MINUTES_OR_MONTHS = re.compile(rf"{_NUMBER}\s*M\Z")
_SECONDS = re.compile(rf"{_NUMBER}(e[+-]?[0-9]+)?\Z", re.IGNORECASE)
# Units from the longest to the shortest, each with its length in ms. A part such as `30 min` ends at the next
# part, at a comma or an `and` before it, or at the end.
_UNITS = (
    (r"w|weeks?", 604_800_000),
    (r"d|days?", 86_400_000),
    (r"h|hrs?|hours?", 3_600_000),
    (r"m|mins?|minutes?", 60_000),
    (r"s|secs?|seconds?", 1000),
    (r"ms|msecs?|millis|milliseconds?", 1),
)
_PARTS = "(?=.)" + "".join(
    rf"(?:{_NUMBER}\s*(?:{names})(?![a-z])(?:,?\s*(?:and\s+)?(?=[0-9.]))?)?" for names, _ in _UNITS
)  # compiled at its first use, which takes some milliseconds
# ISO 8601, such as P1DT12H. Years and months have no fixed length.
_ISO = re.compile(
    rf"P(?=.)(?:{_NUMBER}W)?(?:{_NUMBER}D)?(?:T(?=.)(?:{_NUMBER}H)?(?:{_NUMBER}M)?(?:{_NUMBER}S)?)?\Z",
    re.IGNORECASE,
)


def parse_duration(text: str) -> float:
    """Parses a duration such as 500ms, 30s, 5 min, 1h30m, 2 hours, 7d or PT1H into ms.

    A bare number is a number of seconds.

    Raises:
        ValueError: the text is not a duration, or has more than one meaning.
    """
    stripped = text.strip()
    if _SECONDS.match(stripped):
        length = float(stripped) * 1000
    elif _MINUTES_OR_MONTHS.match(stripped):
        raise ValueError(f"{text!r} may mean minutes or months: write min for minutes, d for days")
    elif match := _ISO.match(stripped) or re.fullmatch(_PARTS, stripped, re.IGNORECASE):
        lengths = zip(match.groups(), _UNITS, strict=False)
        length = sum(float(number) * unit for number, (_, unit) in lengths if number)
    else:
        raise ValueError(f"{text!r} is not a duration such as 500ms, 30s, 5min, 1h30m, 2 hours, 7d")
    if length == float("inf"):
        raise ValueError(f"{text!r} is not a duration: it must be finite")
    return length


def parse_size(text: str) -> int:
    """Parses a size such as 64KiB, 256 MB or 1.5GiB into bytes, or raises ValueError.

    A bare number is bytes. K, M, G and T are powers of 1024 however they are spelt.
    """
    match = _SIZE.match(text.strip())
    if match is None:
        raise ValueError(f"{text!r} is not a size such as 64KiB, 256 MB, 1.5GiB")
    number, prefix = match.groups()
    scale = _SCALES[prefix.lower()] if prefix else 1
    if "." not in number:
        return int(number) * scale
    has_unit = number != text.strip()
    if not has_unit or (scale == 1 and not float(number).is_integer()):
        raise ValueError(f"{text!r} is not a whole number of bytes; add a unit, such as {number}GiB")
    return round(float(number) * scale)
