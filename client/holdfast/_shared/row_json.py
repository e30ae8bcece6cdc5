"""What `Cached` and a write-behind job must agree on: keys, and marks that give the meaning of a JSON value.

A mark is white space next to the value, so every other reader sees plain JSON.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final

AS_BASE64: Final = b"\r\t\r"
"""Before bytes, in either alphabet of base64."""
AS_TEXT: Final = b"\r \r"
"""Before a field: bytes that are this text in UTF-8. Before a whole value: this text, without quotes."""
AS_TIME: Final = b"\t "
"""After a datetime."""
UNLOADED: Final = b"\r\t\t\rnull"
"""A field that may be None only because a loader left it out. It counts as missing."""
FieldPath = tuple[str, ...]
DEFAULT: Final = UNLOADED.removesuffix(b"null")
"""Before a field that may have its value only because a loader left it out."""
_ZONE: Final = re.compile(rb"\r\n\t\r\t((?:[ \t]{8})*)\r\n")


def joined_key(parts: list[bytes]) -> bytes:
    """The key for several columns."""
    return b"/".join(part.replace(b"%", b"%25").replace(b"/", b"%2F") for part in parts)


def defaults_in(data: bytes) -> list[FieldPath]:
    """The fields that have the mark DEFAULT. Raises ValueError."""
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
    """Adds the zone in which Django keeps times in SQLite, bit by bit. Empty: none, or several."""
    bits = "".join(f"{byte:08b}" for byte in zone.encode())
    return b"%b\r\n\t\r\t%b\r\n" % (data, bits.replace("0", " ").replace("1", "\t").encode())


def split_zone(value: bytes) -> tuple[bytes, str | None]:
    """The reverse of `with_zone`. None: the value has no such mark."""
    if value.endswith(b"\r\n"):
        data = value[: value.rfind(b"\r\n", 0, -2)]
        if found := _ZONE.fullmatch(value, len(data)):
            bits = found[1].replace(b" ", b"0").replace(b"\t", b"1")
            return data, "".join(chr(int(bits[at : at + 8], 2)) for at in range(0, len(bits), 8))
    return value, None
