"""The content of a key: a serialized value, with a header if readers must know more about it.

    ENTRY, a JSON object, a newline, the value

Entries that need no header are the plain value, which any client can read.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, Generic, Literal, NamedTuple, TypeVar

from holdfast._shared.cached_values import ABSENT, LOADING, RESERVED, jittered
from holdfast.patterns._loading.settings import NEGATIVE_MS, Settings
from holdfast.types import Reading

V = TypeVar("V")

ENTRY: Final = RESERVED + b"entry:"
NO_TAGS: Final[Mapping[str, str]] = {}


class Fetched(NamedTuple, Generic[V]):
    """A value and where it came from.

    Attributes:
        value: None if the loader has found nothing.
        source: "memory" (the near cache), "cluster" or "loader".
        age_s: seconds since it was stored.
        stale: it is older than its `ttl`, or was stored without one and so has no known age.
    """

    value: V | None
    source: Literal["memory", "cluster", "loader"]
    age_s: float
    stale: bool


class Wanted(NamedTuple):
    """A value that a caller asks for.

    Attributes:
        key: in the cluster.
        name: the caller's key.
        tags: those that its entry must have.
        shape: separates calls that have the same key; see `arguments.shape_of`.
    """

    key: bytes
    name: Any = None
    tags: tuple[str, ...] = ()
    shape: str = ""


class Entry(NamedTuple):
    """A serialized value and its header.

    Attributes:
        ttl_ms: its own `ttl`; 0: that of the cache.
        tags: with the version that each had before the value was loaded.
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

    def fits(self, wanted: Wanted) -> bool:
        has_tags = not wanted.tags or all(tag in self.tags for tag in wanted.tags)
        return has_tags and self.shape in ("", wanted.shape)

    def fresh_ms(self, key: bytes, settings: Settings) -> int:
        """For how long after it was stored it is fresh."""
        if self.data != ABSENT:
            return self.ttl_ms or jittered(settings.ttl_ms, key, settings.jitter)
        if settings.negative_ms is not None:
            return settings.negative_ms
        return min(self.ttl_ms or settings.ttl_ms, NEGATIVE_MS)

    def lifetime_ms(self, key: bytes, settings: Settings) -> int:
        """Its time to live in the cluster. 0: it is not stored."""
        return self.fresh_ms(key, settings) + (0 if self.data == ABSENT else settings.stale_ms)


def entry_of(reading: Reading | None) -> Entry | None:
    """None: the key is not available, missing or loading."""
    if reading is None or reading.value is None or reading.value == LOADING:
        return None
    if not reading.value.startswith(ENTRY):
        return Entry(reading.value)
    header, _, data = reading.value.removeprefix(ENTRY).partition(b"\n")
    try:
        return Entry(data, **json.loads(header))
    except (ValueError, TypeError):  # also the header of a later version
        return None
