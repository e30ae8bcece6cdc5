"""Tells which keys of a backup have expired, by the clock of the cluster that restores them."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import compress

from holdfast.v1 import backup_pb2 as pb
from holdfast_node.cache.keyspace.record import HEADER
from holdfast_node.limits import KEY_MEMORY_BYTES

from holdfast_cli.backup.manifest import Image

RESTORE_S_MAX = 86_400
"""Keys that live longer than this are not expected to expire during a restore."""


class Clock:
    """Continues the clocks of a backup's images until now.

    Attributes:
        restarts_ttls: Whether they stand still instead, so that each key gets the TTL that it had left.
    """

    def __init__(self, now_ms: int, ahead_ms: Mapping[int, int], *, restarts_ttls: bool) -> None:
        """`now_ms` is the cluster's time, or 0 to use this machine's. `ahead_ms` is the manifest's."""
        self.restarts_ttls = restarts_ttls
        self._ahead_ms = ahead_ms
        self._offset_ms = (now_ms or time.time_ns() // 1_000_000) - _elapsed_ms()

    def stamp_ms(self, image: Image) -> int:
        """Returns the time from which the TTLs of an image's keys count."""
        if self.restarts_ttls:
            return image.stamp_ms
        return max(image.stamp_ms, self._offset_ms + _elapsed_ms() + self._ahead_ms.get(image.group, 0))


class KeyCount:
    """Counts the keys that a restore sends to one namespace, and those of them that have expired."""

    def __init__(self) -> None:
        self.total = 0
        self._dead = 0
        self._due: Counter[int] = Counter()  # by the second in which they expire
        self._bytes = self._permanent_bytes = 0

    @property
    def permanent_share(self) -> float:
        """Estimates which share of the keys' memory goes to those without a TTL."""
        return self._permanent_bytes / max(1, self._bytes)

    def add(self, records: pb.Records, stamp_ms: int) -> None:
        self.total += len(records.places)
        self._bytes += _memory_bytes(records)
        self._permanent_bytes += _memory_bytes(by_ttl(records, has_ttl=False))
        now_ms = _elapsed_ms()
        for deadline_ms in filter(None, _deadlines(records)):
            if (ttl_ms := deadline_ms - stamp_ms) <= 0:
                self._dead += 1
            elif ttl_ms < 1000 * RESTORE_S_MAX:
                self._due[(now_ms + ttl_ms) // 1000] += 1

    def absent(self, held: int | None) -> tuple[int, int]:
        """Returns how many keys have expired, and how many others are missing.

        `held` is the number of keys in the namespace, or None if none was written.
        """
        if held is None:
            return self._dead, 0
        now_s = _elapsed_ms() // 1000
        due = self._dead + sum(count for second, count in self._due.items() if second <= now_s)
        absent = max(0, self.total - held)
        expired = min(due, absent)
        return expired, absent - expired


def unexpired(records: pb.Records, stamp_ms: int) -> pb.Records:
    """Returns the records that have not expired at `stamp_ms`."""
    return _selected(records, [not 0 < deadline_ms <= stamp_ms for deadline_ms in _deadlines(records)])


def by_ttl(records: pb.Records, *, has_ttl: bool) -> pb.Records:
    """Returns the records that have a TTL, or those that have none."""
    return _selected(records, [bool(deadline_ms) == has_ttl for deadline_ms in _deadlines(records)])


def _selected(records: pb.Records, selectors: list[bool]) -> pb.Records:
    if all(selectors):
        return records
    return pb.Records(
        places=compress(records.places, selectors), records=compress(records.records, selectors)
    )


def _memory_bytes(records: pb.Records) -> int:
    return records.ByteSize() + KEY_MEMORY_BYTES * len(records.places)


def _deadlines(records: pb.Records) -> Iterator[int]:
    return (HEADER.unpack_from(record)[2] for record in records.records)


def _elapsed_ms() -> int:
    return time.monotonic_ns() // 1_000_000
