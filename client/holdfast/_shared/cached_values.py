"""The keys, markers and TTLs that `holdfast.patterns`, `holdfast warm`, workers and nodes must agree on.

Values that begin with RESERVED are markers. A serialized value that happens to begin that way is prefixed
with ESCAPED.

The time to live of the marker LOADING says what it means:
- Up to CLAIM_MS, it is a *claim*: a process is loading the key and renews the marker, and others wait.
- Up to OPEN_MS, it is *open*: the load has taken longer than HOLD_MS. Others load too, and the first
  value wins.
- Above that, it is a *placeholder* of `holdfast.patterns`, and nobody is loading the key.
"""

from __future__ import annotations

import hashlib
import re
import zlib
from typing import Final

from holdfast.keys import KEY_BYTES_MAX

RESERVED: Final = b"\0holdfast:"
LOADING: Final = RESERVED + b"loading"
UNCLAIMED: Final = RESERVED + b"unclaimed"
"""A placeholder that may have any time to live, so readers cannot compute its age."""
ABSENT: Final = RESERVED + b"absent"
ESCAPED: Final = RESERVED + b"value:"
ROW: Final = RESERVED + b"row:"
NO_VALUE_YET: Final = (LOADING, UNCLAIMED)

CLAIM_MS: Final = 3000
"""The lifetime of a claim on a load. If the loading process dies, another one then takes over."""
HOLD_MS: Final = 30_000 - CLAIM_MS
"""How long a claim is renewed. With its last renewal, one load holds up others for at most 30 s."""
OPEN_MS: Final = 2 * CLAIM_MS
PLACEHOLDER_MS: Final = 3_600_000
LOADS_AWAITED_MAX: Final = 2
"""If loads kept ending without a value, each caller would otherwise wait for all callers before it."""

_HASH_BYTES: Final = 65
PREFIX_BYTES_MAX: Final = KEY_BYTES_MAX - _HASH_BYTES
"""The start of a long key that is stored unchanged."""
_HASH: Final = re.compile(rb"\xff[0-9a-f]{64}")
_CLOCK_SLACK_MS: Final = 1000


def is_claim(value: bytes | None, ttl_ms: int) -> bool:
    """Returns whether a cached value is the marker of a load that others wait for."""
    return value == LOADING and 0 < ttl_ms <= CLAIM_MS + _CLOCK_SLACK_MS


def is_loading(value: bytes | None, ttl_ms: int) -> bool:
    """Returns whether a cached value is the marker of a load in progress: a claim, or an open one."""
    return value == LOADING and 0 < ttl_ms <= OPEN_MS + _CLOCK_SLACK_MS


def jittered(ttl_ms: int, key: bytes, jitter: float) -> int:
    """Shortens a TTL by a share that depends only on the key, so that readers can compute a value's age."""
    return max(10, round(ttl_ms * (1 - jitter * zlib.crc32(key) / 2**32)))


def shortened(key: bytes, most: int = KEY_BYTES_MAX) -> bytes:
    """Replaces the end of a long key with a hash, after a byte that never occurs in UTF-8."""
    return key if len(key) <= most else _hashed(key, most)


def stored_key(key: bytes) -> bytes:
    """Returns the key under which a cache stores a value. No two keys have the same one."""
    looks_shortened = _HASH.fullmatch(key, PREFIX_BYTES_MAX)
    return _hashed(key, KEY_BYTES_MAX) if looks_shortened else shortened(key)


def _hashed(key: bytes, size: int) -> bytes:
    return b"%b\xff%b" % (key[: size - _HASH_BYTES], hashlib.sha256(key).hexdigest().encode())
