"""Converts one row of a file to a key, a value and a time to live.

Invariant: every row gives a `Row`, or a `BadRow` with the reason. The SDK's limits are checked here, without
a round trip.
"""

from __future__ import annotations

import base64
import binascii
import json
from collections.abc import Callable
from functools import lru_cache
from json.encoder import encode_basestring
from typing import Any, Final, NamedTuple

from holdfast._shared.protocol.arguments import TTL_MS_MAX, TTL_MS_MIN
from holdfast._shared.row_errors import RowError
from holdfast._shared.text_files import undecoded
from holdfast.keys import KEY_BYTES_MAX, VALUE_BYTES_MAX

from holdfast_cli.files.columns import Base64Text
from holdfast_cli.parameters import parse_ttl

BASE64: Final = "base64:"
TOO_LARGE: Final = f"a value must have at most {VALUE_BYTES_MAX} bytes"

# White space of all kinds, and invisible characters: soft hyphens, zero-width ones, byte-order marks,
# and the NULs that fill fields of a fixed width.
BLANKS: Final = (
    "\0 \t\n\r\x0b\x0c\x1c\x1d\x1e\x1f\x85\xa0\xad\u1680\u180e\u2000\u2001\u2002\u2003\u2004\u2005\u2006"
    "\u2007\u2008\u2009\u200a\u200b\u200c\u200d\u200e\u200f\u2028\u2029\u202f\u205f\u2060\u3000\ufeff"
)


class Row(NamedTuple):
    """One key to write.

    Attributes:
        line: The line where the row begins, counted from 1.
        ttl_ms: The time to live, or None if the key does not expire.
        expires_ms: The deadline, in ms since 1970, from which `ttl_ms` was computed, or None if `ttl_ms`
            counts from the write.
    """

    line: int
    key: bytes
    value: bytes
    ttl_ms: int | None
    expires_ms: int | None = None


class BadRow(NamedTuple):
    """A row that cannot be loaded. `cause` is the same for all rows with this kind of error."""

    line: int
    message: str
    cause: str


class Number(str):
    """A JSON number that is kept as text, exactly as the file has it."""

    __slots__ = ()


class RepeatedFields(dict[str, Any]):
    """A JSON object that has a field twice. `json` alone would silently take the last one."""

    def error(self) -> RowError:
        """Returns the RowError that reports the duplicate field, to raise if the object is used."""
        return RowError("an object has a field twice", f"its fields are {', '.join(self)}"[:80])


def fields_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Builds a JSON object, as a `RepeatedFields` if a name occurs twice."""
    fields = dict(pairs)
    return fields if len(fields) == len(pairs) else RepeatedFields(fields)


WarningCallback = Callable[[int, str, str], None]
"""A callback that receives the line, cause and text of a warning."""


def bad_row(line: int, error: Exception) -> BadRow:
    """Converts an exception to a BadRow."""
    return BadRow(line, str(error), error.cause if isinstance(error, RowError) else str(error))


def bytes_of(text: str, field: str, base64_text: Base64Text = "text") -> bytes:
    """Converts a field's text to bytes, or raises RowError.

    `base64_text` determines whether text that starts with `base64:` is decoded, kept as text or refused.
    """
    if text.startswith(BASE64) and base64_text != "text":
        if base64_text == "bytes":
            return decode_base64(text[len(BASE64) :], field)
        raise RowError(
            f"{field}: text that begins with base64: may mean bytes",
            f"put what follows the colon into a column {field}_b64, or copy with `scan -o json`",
        )
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise RowError("not UTF-8", undecoded(text) or "") from None


def decode_base64(text: Any, field: str) -> bytes:
    """Decodes strict base64, or raises a RowError that names `field`."""
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error, TypeError, ValueError:
        raise RowError(f"{field}: not base64", repr(text)[:80]) from None


def check_sizes(key: bytes, value: bytes) -> None:
    """Raises RowError if the key is empty, or if the key or the value is too large."""
    if not 1 <= len(key) <= KEY_BYTES_MAX:
        if not key:
            raise RowError("the key is empty")
        raise RowError(f"a key must have 1..{KEY_BYTES_MAX} bytes", f"this one has {len(key)}")
    if len(value) > VALUE_BYTES_MAX:
        raise RowError(TOO_LARGE, f"this one has {len(value)}")


@lru_cache(4096)
def ttl_of(text: str) -> int | None:
    """Parses a time to live such as 90, 1h30m or never. Returns milliseconds, or None for never."""
    if text.strip(BLANKS) == "-1":  # as Redis spells it
        return None
    try:
        ttl_ms = parse_ttl(text.strip(BLANKS))
    except ValueError as error:
        raise RowError("ttl", str(error)) from None
    if ttl_ms is not None and not TTL_MS_MIN <= ttl_ms <= TTL_MS_MAX:
        raise RowError("ttl", f"a time to live must be {TTL_MS_MIN} ms to 10 years, not {text!r}")
    return ttl_ms


@lru_cache(4096)
def ttl_ms_of(text: str) -> int | None:
    """Parses a time to live in milliseconds. Returns None for 0 and Redis's -1, which mean never."""
    try:
        number = int(text)
    except ValueError:
        raise RowError("ttl_ms: must be whole milliseconds", repr(text)[:80]) from None
    if number in (0, -1):
        return None
    if number < 0:
        raise RowError("ttl_ms: must not be negative", text)
    # A copied key that was about to expire may have less than the minimum time to live.
    return ttl_of(f"{max(number, TTL_MS_MIN)}ms")


def json_text(value: Any) -> str:
    """Serializes a JSON value compactly, keeping numbers exactly as the file has them."""
    if isinstance(value, Number):
        return str(value)
    if isinstance(value, str):
        return encode_basestring(value)
    if isinstance(value, RepeatedFields):
        raise value.error()
    if isinstance(value, dict):
        return "{" + ",".join(f"{encode_basestring(k)}:{json_text(v)}" for k, v in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(json_text, value)) + "]"
    return json.dumps(value)
