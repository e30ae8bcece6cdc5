"""Distinguishes a document that Devices has written at its key from a copy of its bytes.

A stored document ends with its *seal*: a number for its home and name, and the revision of its key, which the
shard fills in. Any other way of writing the bytes changes one of the two. See docs/design/devices.md.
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


class Home(NamedTuple):
    """A namespace in one incarnation of a cluster.

    Attributes:
        number: differs from that of any other home.
        seals: the cluster has feature level 4.
        is_old: it dates from before that level, so documents without a seal may be its own.
        is_mirror: it is not the primary, so copies keep the versions of their source.
        is_stored: a consumer stores its keys in a database, and the cluster has feature level 7.
        is_plain: the documents that are created now will never be deflated.
    """

    number: int
    seals: bool = True
    is_old: bool = False
    is_mirror: bool = False
    is_stored: bool = False
    is_plain: bool = False

    def seal(self, device: str, key_revision: int) -> bytes:
        """The name counts because a key in another shard can get the same revision."""
        return SEAL.pack(SEAL_TAG, self.number ^ zlib.crc32(device.encode()), key_revision & LOW_BITS)


@lru_cache(maxsize=4096)
def home_of(
    namespace: str, drawn: int, incarnation: int, seals: bool, is_stored: bool = False, is_plain: bool = False
) -> Home:
    """drawn: Namespace.home."""
    number = zlib.crc32(f"{incarnation} {drawn} {namespace}".encode())
    return Home(number, seals, not drawn, is_stored=is_stored, is_plain=is_plain)
