"""Finds the hashes in a snapshot whose fields have times to live, which rdb-py silently drops.

Such a record is the byte 24 or 25, the key, and a 48-bit time in 8 bytes (rdbSaveObject in Redis's rdb.c).
Every position that matches this form counts, so none is missed. A value that imitates the record of another
hash gets that hash reported; it never changes what is stored.
"""

from __future__ import annotations

import mmap
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from holdfast.keys import KEY_BYTES_MAX

FIRST_FORMAT: Final = 12  # Redis 7.4
_TYPE: Final = re.compile(rb"[\x18\x19](?=[\x00-\x7f\xc0-\xc3])")
_NUMBER_BYTES: Final = {0xC0: 1, 0xC1: 2, 0xC2: 4}
_COMPRESSED: Final = 0xC3


def names(path: Path) -> set[bytes]:
    """Returns the keys of all hashes with expiring fields, along with some false positives."""
    keys = set()
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        for match in _TYPE.finditer(data):
            with suppress(IndexError):
                keys.add(_key(data, match.end()))
    return keys - {b""}


def _length(data: mmap.mmap, at: int) -> tuple[int, int]:
    """Decodes a length of 6 or 14 bits, and returns it with the next position.

    A key never needs more bits.
    """
    return (data[at], at + 1) if data[at] < 0x40 else ((data[at] - 0x40) << 8 | data[at + 1], at + 2)


def _key(data: mmap.mmap, at: int) -> bytes:
    """Decodes the key at offset `at` of a Redis snapshot.

    Returns b"" unless the bytes there look like a key followed by an expiry time.
    """
    form = data[at]
    if form in _NUMBER_BYTES:
        size, at = _NUMBER_BYTES[form], at + 1
    elif form == _COMPRESSED:
        size, at = _length(data, at + 1)
        _, at = _length(data, at)
    else:
        size, at = _length(data, at)
    if size > KEY_BYTES_MAX or data[at + size + 6] > 1 or data[at + size + 7]:  # 2**48 means no time
        return b""
    stored = data[at : at + size]
    if form in _NUMBER_BYTES:
        return b"%d" % int.from_bytes(stored, "little", signed=True)
    return _from_lzf(stored) if form == _COMPRESSED else stored


def _from_lzf(packed: bytes) -> bytes:
    plain, at = bytearray(), 0
    while at < len(packed) and len(plain) <= KEY_BYTES_MAX:
        control, count = packed[at], packed[at] >> 5
        if not count:
            plain += packed[at + 1 : at + control + 2]
            at += control + 2
            continue
        if count == 7:
            at += 1
            count += packed[at]
        back = ((control & 0x1F) << 8 | packed[at + 1]) + 1
        at += 2
        for _ in range(count + 2):
            plain.append(plain[-back])
    return bytes(plain)
