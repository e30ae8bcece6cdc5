"""Keys, ranges of keys, and positions.

A *position* orders the keys of all namespaces of a cluster: namespace, NUL, place. The place is the key
itself, unless the namespace is hashed (units.py). Namespace names do not contain NUL, so the positions of a
namespace are adjacent and ordered like its places. Shards and token entries are ranges [start, end) of
positions.
"""

from __future__ import annotations

import re
from typing import NamedTuple

__all__ = [
    "DEFAULT_NAMESPACE",
    "KEY_BYTES_MAX",
    "NAMESPACE",
    "VALUE_BYTES_MAX",
    "KeyRange",
    "namespace_span",
    "position",
    "prefix_end",
]

NAMESPACE = re.compile(r"[a-z0-9](?:[a-z0-9._-]{0,62}[a-z0-9])?\Z")
DEFAULT_NAMESPACE = "default"
KEY_BYTES_MAX = 1024
VALUE_BYTES_MAX = 1024 * 1024
LOWEST_KEY = b"\0"


def position(namespace: str, place: bytes) -> bytes:
    """Returns the cluster-wide position of a place in `namespace`."""
    return namespace.encode() + b"\0" + place


def namespace_span(namespace: str) -> tuple[bytes, bytes]:
    """Returns the half-open range of positions that a namespace occupies."""
    name = namespace.encode()
    return name + b"\0", name + b"\1"


def prefix_end(prefix: bytes) -> bytes:
    """Returns the first key after all keys that start with `prefix`, or empty bytes if there is none."""
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return b""
    return stripped[:-1] + bytes((stripped[-1] + 1,))


class KeyRange(NamedTuple):
    """A half-open range of keys or places. An empty `end` means that the range has no upper bound."""

    start: bytes
    end: bytes

    @classmethod
    def of_prefix(cls, prefix: bytes) -> KeyRange:
        """Returns the range of all keys that start with `prefix`."""
        return cls(prefix, prefix_end(prefix))

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes) and key >= self.start and (not self.end or key < self.end)

    def is_empty(self) -> bool:
        """Returns whether the range cannot contain any key."""
        return bool(self.end) and self.start >= self.end

    def intersect(self, other: KeyRange) -> KeyRange:
        """Returns the overlap of the two ranges, which may be empty."""
        ends = [end for end in (self.end, other.end) if end]
        return KeyRange(max(self.start, other.start), min(ends) if ends else b"")

    def covers(self, other: KeyRange) -> bool:
        """Returns whether this range contains every key of `other`."""
        return self.start <= other.start and (not self.end or (bool(other.end) and other.end <= self.end))
