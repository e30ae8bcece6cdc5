"""Tells a document that the Devices service wrote at its key from one that was copied there as bytes.

A stored document ends with its *seal*: a number for its home and name, and the revision of its key, which the
shard fills in. Any other way of writing the bytes changes one of the two. See docs/internals/devices.md.
"""

from __future__ import annotations

import zlib
from functools import lru_cache
from typing import Final, NamedTuple

from holdfast._shared.device_values import SEAL, SEAL_TAG

LOW_BITS: Final = 2**32 - 1


class Home(NamedTuple):
    """Identifies where a document is stored: one namespace in one incarnation of a cluster.

    Attributes:
        number: A number that distinguishes this home from all others.
        is_old: Whether the namespace predates seals, so that documents without a seal may be its own.
        is_mirror: Whether it is a mirror rather than the primary, so that copies keep the versions of their
            source.
        is_stored: Whether a consumer stores its keys in a database.
        is_plain: Whether documents created now will never be deflated.
    """

    number: int
    is_old: bool = False
    is_mirror: bool = False
    is_stored: bool = False
    is_plain: bool = False

    def seal(self, device: str, key_revision: int) -> bytes:
        """Returns the seal, the trailer that ties a stored document to this home, device and revision.

        The seal covers the name, because a key in another shard can get the same revision.
        """
        return SEAL.pack(SEAL_TAG, self.number ^ zlib.crc32(device.encode()), key_revision & LOW_BITS)


def sealing_home(device: str, value: bytes) -> int | None:
    """Returns the number of the home that has sealed a device's value, or None if it has no seal."""
    if len(value) < SEAL.size:
        return None
    tag, mixed, _ = SEAL.unpack_from(value, len(value) - SEAL.size)
    if tag != SEAL_TAG:
        return None
    number: int = mixed ^ zlib.crc32(device.encode())
    return number


@lru_cache(maxsize=4096)
def home_of(
    namespace: str, namespace_home: int, incarnation: int, is_stored: bool = False, is_plain: bool = False
) -> Home:
    """Builds the `Home` that identifies a namespace in one incarnation of a cluster.

    `namespace_home` is the value of `Namespace.home`.
    """
    number = zlib.crc32(f"{incarnation} {namespace_home} {namespace}".encode())
    return Home(number, is_old=not namespace_home, is_stored=is_stored, is_plain=is_plain)
