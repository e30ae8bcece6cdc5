"""Computes the value that a shard stores for CompareAndSet.ends_with_revision."""

from __future__ import annotations

from typing import Final

REVISION_BYTES: Final = 4


def ending_with(value: bytes, revision: int) -> bytes:
    return value[:-REVISION_BYTES] + (revision & 0xFFFF_FFFF).to_bytes(REVISION_BYTES, "little")
