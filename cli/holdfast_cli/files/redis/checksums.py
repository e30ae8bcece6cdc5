"""Verifies the checksum at the end of a Redis snapshot.

It is a CRC-64 with the Jones polynomial, reflected, over all bytes before it. The standard library has none.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

_POLYNOMIAL: Final = 0x95AC9329AC4BC9B5
_CHECKSUM_BYTES: Final = 8
_BLOCK_BYTES: Final = 1 << 20
_FORMATS_WITHOUT: Final = tuple(b"REDIS%04d" % version for version in range(1, 5))


def _remainder(byte: int) -> int:
    for _ in range(8):
        byte = (byte >> 1) ^ (_POLYNOMIAL if byte & 1 else 0)
    return byte


_TABLE: Final = [_remainder(byte) for byte in range(256)]


def crc64(data: bytes, crc: int = 0) -> int:
    """Returns the checksum of `data`, continuing from that of the bytes before it."""
    table = _TABLE
    for byte in data:
        crc = table[(crc & 0xFF) ^ byte] ^ (crc >> 8)
    return crc


def verify(path: Path, tail: bytes) -> None:
    """Raises ValueError unless the snapshot matches its checksum, with which its `tail` begins."""
    with path.open("rb") as file:
        if file.read(len(_FORMATS_WITHOUT[0])) in _FORMATS_WITHOUT:
            return
        if len(tail) < _CHECKSUM_BYTES:
            raise ValueError("its checksum is incomplete")
        stored = int.from_bytes(tail[:_CHECKSUM_BYTES], "little")
        if not stored:  # the server has `rdbchecksum no`
            return
        file.seek(0)
        crc, left = 0, path.stat().st_size - len(tail)
        while block := file.read(min(left, _BLOCK_BYTES)):
            crc = crc64(block, crc)
            left -= len(block)
    if crc != stored:
        raise ValueError(f"its checksum is {stored:016x}, but its content gives {crc:016x}")
