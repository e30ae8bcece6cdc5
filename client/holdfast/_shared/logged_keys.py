"""Names a key in a log without showing it, because a key may be a session's cookie or a person's address.

The packages for Go, Java and Node.js write the same text, so one search finds a key in all logs.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

from holdfast._shared.text import one_line

HASH_DIGITS: Final = 8
_FIRST_PART: Final = re.compile(rb"[A-Za-z_-]{1,24}[/:]")


def logged_key(key: bytes, prefix: bytes | None = None) -> str:
    """Returns the key's prefix, `#`, and the start of the whole key's SHA-256, such as `user/#27a51f82`.

    Args:
        key: The key as the cluster stores it. The open end of a range is empty, and stays so.
        prefix: The prefix that the cache or job was given. Without one, the key's first word counts as its
            prefix if `/` or `:` follows it.
    """
    if not key:
        return ""
    if prefix is None:
        first_part = _FIRST_PART.match(key)
        prefix = first_part[0] if first_part else b""
    digest = hashlib.sha256(key).hexdigest()
    return f"{one_line(prefix.decode(errors='backslashreplace'))}#{digest[:HASH_DIGITS]}"


def logged_device(name: str) -> str:
    """Returns `#` and the start of the SHA-256 of a device's name, which is also its key."""
    return logged_key(name.encode(errors="backslashreplace"), b"")
