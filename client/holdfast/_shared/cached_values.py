"""The value markers and TTLs that `holdfast.patterns`, `holdfast warm` and nodes must agree on.

Values that begin with RESERVED are markers. A serialized value that happens to begin that way is prefixed
with ESCAPED.
"""

from __future__ import annotations

import zlib
from typing import Final

RESERVED: Final = b"\0holdfast:"
LOADING: Final = RESERVED + b"loading"
ABSENT: Final = RESERVED + b"absent"
ESCAPED: Final = RESERVED + b"value:"
ROW: Final = RESERVED + b"row:"

CLAIM_MS: Final = 3000
"""The lifetime of a claim on a load. If the loading process dies, another one then takes over."""
PLACEHOLDER_MS: Final = 3_600_000


def is_claim(value: bytes | None, ttl_ms: int) -> bool:
    """Returns whether a cached value is the marker for a load in progress.

    The same marker with a longer TTL is only a placeholder.
    """
    return value == LOADING and 0 < ttl_ms <= 2 * CLAIM_MS


def jittered(ttl_ms: int, key: bytes, jitter: float) -> int:
    """Returns the TTL with jitter that depends only on the key, so that readers can compute a value's age."""
    return max(10, round(ttl_ms * (1 + jitter * (zlib.crc32(key) / 2**31 - 1))))
