"""The key format and the JSON value marks that `Cached` and write-behind jobs must agree on.

A mark is white space next to the value, so every other reader sees plain JSON.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final

AS_BASE64: Final = b"\r\t\r"
"""The mark before a string that holds bytes, in either base64 alphabet."""
AS_TEXT: Final = b"\r \r"
"""The mark for plain text.

Before a field, it means bytes that are this text in UTF-8. Before a whole value, it means this text without
its quotes.
"""
AS_TIME: Final = b"\t "
"""The mark after a datetime."""
UNLOADED: Final = b"\r\t\t\rnull"
"""A marked null, for a field that may be None only because a loader left it out.

The field counts as missing.
"""
FieldPath = tuple[str, ...]
DEFAULT: Final = UNLOADED.removesuffix(b"null")
"""The mark before a field that may have its value only because a loader left it out."""
_ZONE: Final = re.compile(rb"\r\n\t\r\t((?:[ \t]{8})*)\r\n")


def joined_key(parts: list[bytes]) -> bytes:
    """Joins the values of several key columns into one key, escaping the separator."""
    return b"/".join(part.replace(b"%", b"%25").replace(b"/", b"%2F") for part in parts)


def defaults_in(data: bytes) -> list[FieldPath]:
    """Returns the paths of the JSON fields that are marked as possibly holding only a default value.

    Raises ValueError for bad JSON.
    """
    return list(_flagged(json.loads(data.replace(b'":' + DEFAULT, rb'\u0000":')))) if DEFAULT in data else []


def _flagged(value: Any, path: FieldPath = ()) -> Iterator[FieldPath]:
    for at, item in enumerate(value) if isinstance(value, list) else ():
        yield from _flagged(item, (*path, str(at)))
    for name, item in value.items() if isinstance(value, dict) else ():
        own = (*path, name.removesuffix("\0"))
        if name.endswith("\0"):
            yield own
        yield from _flagged(item, own)


def with_zone(data: bytes, zone: str) -> bytes:
    """Appends the time zone in which Django keeps times in SQLite, encoded as white space.

    `zone` is empty if there is no such zone, or more than one.
    """
    bits = "".join(f"{byte:08b}" for byte in zone.encode())
    return b"%b\r\n\t\r\t%b\r\n" % (data, bits.replace("0", " ").replace("1", "\t").encode())


def split_zone(value: bytes) -> tuple[bytes, str | None]:
    """Splits a value into its data and the time zone that `with_zone` appended (None if it has none)."""
    if value.endswith(b"\r\n"):
        data = value[: value.rfind(b"\r\n", 0, -2)]
        if match := _ZONE.fullmatch(value, len(data)):
            bits = match[1].replace(b" ", b"0").replace(b"\t", b"1")
            return data, "".join(chr(int(bits[at : at + 8], 2)) for at in range(0, len(bits), 8))
    return value, None
