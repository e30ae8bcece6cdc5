"""Remembers the keys that a load has written, so that it can tell whether the cluster still has them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO

from holdfast.client import Client
from msgspec import msgpack

from holdfast_cli.files.expiry import now_ms

Written = list[tuple[bytes, int]]
"""Keys, each with the earliest time at which it may expire, in ms since 1970, or 0 if it never does."""

_SIZE_BYTES = 4


class WrittenKeys:
    """A list of keys in a temporary file, because a load may have more of them than fit into memory."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    def add(self, keys: Written) -> None:
        """Appends the keys of one page."""
        data = msgpack.encode(keys)
        self._file.write(len(data).to_bytes(_SIZE_BYTES) + data)

    async def count_missing(self, client: Client) -> int:
        """Reads all keys, and returns how many are gone before their time. Raises HoldfastError."""
        missing: set[bytes] = set()
        for page in self._pages():
            readings = await client.get_many([key for key, _ in page])
            now = now_ms()
            for (key, expires_ms), reading in zip(page, readings, strict=True):
                if reading.found or 0 < expires_ms <= now:
                    missing.discard(key)  # a later row may have given the key a shorter life
                else:
                    missing.add(key)
        return len(missing)

    def _pages(self) -> Iterator[Written]:
        self._file.seek(0)
        while size := int.from_bytes(self._file.read(_SIZE_BYTES)):
            yield msgpack.decode(self._file.read(size), type=Written)
