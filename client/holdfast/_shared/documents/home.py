"""Tells a document that Devices has written at its key from a copy of its bytes.

A stored document ends with its *seal*: the number of its home, and the revision of its key, which the shard
fills in. Any other way of writing the bytes changes one of the two. See docs/design/devices.md.
"""

from __future__ import annotations

import struct
import zlib
from functools import lru_cache
from typing import Final, NamedTuple

SEAL: Final = struct.Struct("<BII")
SEAL_TAG: Final = 9 << 3 | 1
"""Of DeviceRecord.seal, so that earlier releases skip it."""
LOW_BITS: Final = 2**32 - 1
LEAP: Final = 1_000_000
RESTORED_REVISION_MIN: Final = 1 << 40
"""No shard counts so far. A restore gives keys the time in microseconds as their revision."""


class Home(NamedTuple):
    """A namespace in one incarnation of a cluster.

    Attributes:
        number: differs from that of any other home.
        seals: the cluster has feature level 4.
        is_old: it dates from before that level, so documents without a seal may be its own.
        is_mirror: its documents are copies that keep the versions of their source.
        incarnation: the time at which the cluster was created or recovered, in microseconds.
    """

    number: int
    seals: bool = True
    is_old: bool = False
    is_mirror: bool = False
    incarnation: int = 0

    def leap(self, key_revision: int, changed_ms: int) -> int:
        """What a copy adds to its version, to get above all that its device has seen.

        One for each second from its last change to its arrival, if that time is known, makes a second restore
        of a backup leap beyond the first.
        """
        waited_s = max(self.incarnation, key_revision) // 1_000_000 - changed_ms // 1000
        return 0 if self.is_mirror else LEAP + max(0, waited_s)


@lru_cache(maxsize=4096)
def home_of(namespace: str, drawn: int, incarnation: int, seals: bool, is_mirror: bool) -> Home:
    """drawn: Namespace.home."""
    number = zlib.crc32(f"{incarnation} {drawn} {namespace}".encode())
    return Home(number, seals, not drawn, is_mirror, incarnation)
