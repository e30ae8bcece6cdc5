"""The stored format of a cache entry: a serialized value, preceded by a header if it has metadata.

    ENTRY, a JSON object, a newline, the value

Entries that need no header are the plain value, which any client can read.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Mapping
from typing import Any, Final, Literal, NamedTuple

from holdfast._shared.cached_values import ABSENT, NO_VALUE_YET, RESERVED, jittered
from holdfast.patterns._loading.settings import NEGATIVE_MS, Settings
from holdfast.types import Reading

ENTRY: Final = RESERVED + b"entry:"
NO_TAGS: Final[Mapping[str, str]] = {}


class Fetched[V](NamedTuple):
    """A value and where it came from, returned by `Cached.fetch`.

    Attributes:
        value: The value, or None if the loader found nothing.
        source: One of "memory" (the near cache), "cluster" and "loader".
        age_s: The seconds since the value was stored.
        stale: Whether the value is older than its `ttl`, or was stored without one and so has an unknown age.
    """

    value: V | None
    source: Literal["memory", "cluster", "loader"]
    age_s: float
    stale: bool


class Lookup(NamedTuple):
    """A request for one cached value.

    Attributes:
        key: The full key in the cluster.
        name: The key as the caller gave it.
        tags: The tags that the entry must have.
        shape: Distinguishes the functions and arguments that have the same key; see `identity.py` and
            `shapes.py`.
        fresh_max_ms: A limit on the `ttl` of a value that is loaded for it, or 0.
    """

    key: bytes
    name: Any = None
    tags: tuple[str, ...] = ()
    shape: str = ""
    fresh_max_ms: int = 0


class Entry(NamedTuple):
    """A serialized value and its header.

    Attributes:
        ttl_ms: The entry's own `ttl`, or 0 to use the cache's.
        tags: The version that each tag had before the value was loaded.
    """

    data: bytes
    ttl_ms: int = 0
    tags: Mapping[str, str] = NO_TAGS
    shape: str = ""

    def packed(self) -> bytes:
        header = {field: value for field, value in zip(self._fields[1:], self[1:], strict=True) if value}
        if not header:
            return self.data
        return b"%b%b\n%b" % (ENTRY, json.dumps(header, separators=(",", ":")).encode(), self.data)

    def fits(self, wanted: Lookup) -> bool:
        has_tags = not wanted.tags or all(tag in self.tags for tag in wanted.tags)
        return has_tags and self.shape == wanted.shape

    def fresh_ms(self, key: bytes, settings: Settings) -> int:
        """Returns how long the entry stays fresh after it is stored."""
        if self.data != ABSENT:
            return self.ttl_ms or jittered(settings.ttl_ms, key, settings.jitter)
        if settings.negative_ms is not None:
            return settings.negative_ms
        return min(self.ttl_ms or settings.ttl_ms, NEGATIVE_MS)

    def lifetime_ms(self, key: bytes, settings: Settings) -> int:
        """Returns the entry's time to live in the cluster, or 0 if it must not be stored."""
        return self.fresh_ms(key, settings) + (0 if self.data == ABSENT else settings.stale_ms)


def entry_of(reading: Reading | None) -> Entry | None:
    """Parses the result of a read into a cache entry.

    Returns None if the key is unavailable, missing, being loaded or unreadable.
    """
    if reading is None or reading.value is None or reading.value in NO_VALUE_YET:
        return None
    if not reading.value.startswith(ENTRY):
        return Entry(reading.value)
    header, _, data = reading.value.removeprefix(ENTRY).partition(b"\n")
    try:
        return Entry(data, *_header_fields(header))
    except ValueError, TypeError:  # also the header of a later version
        return None


@functools.lru_cache(maxsize=1024)
def _header_fields(header: bytes) -> tuple[Any, ...]:
    """Parses a header. Most values of a function have the same one, and parsing it would slow every hit."""
    return Entry(b"", **json.loads(header))[1:]
