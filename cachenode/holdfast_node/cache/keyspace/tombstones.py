"""Remembers which absent keys were deleted on purpose. Only Devices.Delete asks for that.

A tombstone is not a key: scans, watches, queues, backups and the limits of a namespace do not see it.

Invariants:
- No key has both a record and a tombstone.
- Beyond TOMBSTONES_BYTES_MAX, the oldest tombstones make way for new ones. They never expire otherwise.
"""

from __future__ import annotations

from typing import Final

from holdfast_node import limits
from holdfast_node.cache.keyspace.pages import Pages
from holdfast_node.cache.keyspace.record import HEADER

DROPPED_MAX: Final = 16
"""The most tombstones that one new tombstone displaces.

The excess after a merge is therefore dropped in several steps.
"""


def add(tombstones: Pages, key: bytes, stamp_ms: int) -> None:
    """Records a deletion. Its time takes the place of a deadline, which orders tombstones by age."""
    tombstones.set(key, HEADER.pack(0, 0, stamp_ms or 1))
    for _ in range(DROPPED_MAX):
        if tombstones.byte_count <= limits.TOMBSTONES_BYTES_MAX:
            return
        (oldest,) = tombstones.deadlines.due_keys(stamp_ms or 1, 1)
        tombstones.remove(oldest)
