"""What `Cached` and a write-behind job must agree on: keys, and marks that say what a JSON value stands for.

A mark is white space next to the value, so every other reader sees plain JSON.
"""

from typing import Final

AS_BASE64: Final = b"\r\t\r"
"""Before bytes, in either alphabet of base64."""
AS_TEXT: Final = b"\r \r"
"""Before a field: bytes that are this text in UTF-8. Before a whole value: this text, without quotes."""
AS_TIME: Final = b"\t "
"""After a datetime."""
UNLOADED: Final = b"\r\t\t\rnull"
"""A field that may be None only because a loader left it out. It counts as missing."""


def joined_key(parts: list[bytes]) -> bytes:
    """The key for several columns."""
    return b"/".join(part.replace(b"%", b"%25").replace(b"/", b"%2F") for part in parts)
