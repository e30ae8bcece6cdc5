"""Remembers which absent keys were deleted on purpose, and their last versions. Only devices ask for that.

A tombstone is not a key: scans, watches, queues, backups and the limits of a namespace do not see it. Its
record has the version in place of a revision, and its time in place of a deadline, which orders them by age.

Invariants:
- No key has both a record and a tombstone.
- Beyond TOMBSTONES_BYTES_MAX, the oldest tombstones make way for new ones. They never expire otherwise.
- A version that the namespace still needs makes way only beyond the shard's budget.
- From SAFE_DEFAULTS_LEVEL on, a version that makes way raises the shard's `forgotten_version`.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from holdfast._shared.device_rules import DELETED_MS

from holdfast_node import limits
from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.keyspace.record import HEADER
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL

DROPPED_MAX: Final = 16
"""The most tombstones that one new tombstone displaces.

The excess after a merge is therefore dropped in several steps.
"""
FORGOTTEN_VERSION_MAX: Final = 2**30
"""Higher versions are forgotten without a trace, so that one device cannot use up the versions of all."""


class Tombstone(NamedTuple):
    """What a shard remembers of an absent key.

    Attributes:
        is_deleted: Whether it was deleted on purpose. A version from a backup or a mirror does not say so.
        version: The last version of its device, or 0 if that is unknown or has expired.
    """

    is_deleted: bool = False
    version: int = 0
    stamp_ms: int = 0


_NOTHING: Final = Tombstone()


def of(space: Keyspace, key: bytes, now_ms: int) -> Tombstone:
    if (record := space.tombstones.get(key)) is None:
        return _NOTHING
    has_only_version, version, stamp_ms = HEADER.unpack(record)
    return Tombstone(not has_only_version, version * (now_ms < stamp_ms + DELETED_MS), stamp_ms)


def last_version(space: Keyspace, key: bytes) -> int:
    """Returns the version above which an absent key's next document must begin."""
    return of(space, key, 0).version or space.forgotten_version


def forget_version(space: Keyspace, version: int) -> None:
    """Lets the documents of all unknown names begin above a version that no tombstone holds."""
    if space.level >= SAFE_DEFAULTS_LEVEL and version <= FORGOTTEN_VERSION_MAX:
        space.forgotten_version = max(space.forgotten_version, version)


def add(space: Keyspace, key: bytes, version: int, *, is_deleted: bool) -> bool:
    """Records a deletion, a version or both. Returns whether the deletion is news."""
    tombstones, now_ms = space.tombstones, space.stamp_ms or 1
    old = of(space, key, now_ms)
    if not old.version:  # it may have had its time
        forget_version(space, of(space, key, 0).version)
    version, stamp_ms = (old.version, old.stamp_ms) if old.version > version else (version, now_ms)
    tombstones.set(key, HEADER.pack(not (is_deleted or old.is_deleted), version, stamp_ms))
    may_spare = (
        space.policy.device_rules.keeps_versions and tombstones.byte_count <= space.policy.budget_bytes
    )
    for _ in range(DROPPED_MAX):
        if tombstones.byte_count <= limits.TOMBSTONES_BYTES_MAX:
            break
        (oldest,) = tombstones.deadlines.due_keys(now_ms, 1)
        if may_spare and of(space, oldest, now_ms).version:
            break
        forget_version(space, of(space, oldest, 0).version)
        tombstones.remove(oldest)
    return is_deleted and not old.is_deleted
