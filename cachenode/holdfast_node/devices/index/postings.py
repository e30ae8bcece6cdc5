"""A sorted multiset of short byte strings that takes hardly more memory than the strings themselves.

A `SortedList` would take eight times as much for strings of 7 bytes. Here they are joined into chunks, in
which all are padded with zeros to one width. So strings that differ only in trailing zeros count as equal.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final

CHUNK_BYTES_MAX: Final = 2048
"""The size at which a chunk is split. Each change copies its chunk."""
_CHUNK_OVERHEAD_BYTES: Final = 128


class Postings:
    """The multiset. Each chunk has at least one string, and `_firsts` has its first one without padding."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._widths: list[int] = []
        self._firsts: list[bytes] = []
        self._data_bytes = 0

    @property
    def size_bytes(self) -> int:
        return self._data_bytes + _CHUNK_OVERHEAD_BYTES * len(self._chunks)

    def add(self, posting: bytes) -> None:
        if not self._chunks:
            self._replace(0, 0, [posting])
            return
        at = max(0, bisect_right(self._firsts, posting.rstrip(b"\0")) - 1)
        chunk = self._chunks[at]
        width = self._widths[at]
        if len(posting) > width or len(chunk) >= CHUNK_BYTES_MAX:
            self._replace(at, at + 1, sorted([*self._unpacked(at), posting.rstrip(b"\0")]))
            return
        posting = posting.ljust(width, b"\0")
        offset = _offset_in(chunk, width, posting)
        self._set(at, b"".join((chunk[:offset], posting, chunk[offset:])), offset)

    def remove(self, posting: bytes) -> None:
        """Removes one occurrence of a string. Raises LookupError if there is none."""
        posting = posting.rstrip(b"\0")
        at = bisect_right(self._firsts, posting) - 1
        chunk = self._chunks[at]
        width = self._widths[at]
        offset = _offset_in(chunk, width, posting)
        if chunk[offset : offset + width] != posting.ljust(width, b"\0"):
            raise LookupError(posting)
        chunk = chunk[:offset] + chunk[offset + width :]
        self._set(at, chunk, offset)
        if len(chunk) < CHUNK_BYTES_MAX // 8:
            joined = range(at, min(at + 2, len(self._chunks)))
            self._replace(joined.start, joined.stop, [it for each in joined for it in self._unpacked(each)])

    def starting_at(self, first: bytes) -> Iterator[bytes]:
        """Yields the strings from `first` on, without trailing zeros. Nothing may change meanwhile."""
        first = first.rstrip(b"\0")
        for at in range(max(0, bisect_left(self._firsts, first) - 1), len(self._chunks)):
            chunk = self._chunks[at]
            assert chunk, "each chunk has at least one string"
            width = self._widths[at]
            for offset in range(_offset_in(chunk, width, first), len(chunk), width):
                yield chunk[offset : offset + width].rstrip(b"\0")

    def chunks_between(self, start: bytes, end: bytes) -> int:
        """Returns a rough measure of how many strings lie in a range."""
        return bisect_left(self._firsts, end) - bisect_left(self._firsts, start)

    def _unpacked(self, at: int) -> list[bytes]:
        chunk = self._chunks[at]
        width = self._widths[at]
        return [chunk[offset : offset + width].rstrip(b"\0") for offset in range(0, len(chunk), width)]

    def _set(self, at: int, chunk: bytes, changed_offset: int) -> None:
        self._data_bytes += len(chunk) - len(self._chunks[at])
        self._chunks[at] = chunk
        if not changed_offset:
            self._firsts[at] = chunk[: self._widths[at]].rstrip(b"\0")

    def _replace(self, start: int, stop: int, postings: list[bytes]) -> None:
        """Replaces chunks by as many as these strings need."""
        parts = _divided(postings) if postings else []
        widths = [max(1, *map(len, part)) for part in parts]
        chunks = [
            b"".join([each.ljust(width, b"\0") for each in part])
            for part, width in zip(parts, widths, strict=True)
        ]
        self._data_bytes += sum(map(len, chunks)) - sum(map(len, self._chunks[start:stop]))
        self._chunks[start:stop] = chunks
        self._widths[start:stop] = widths
        self._firsts[start:stop] = [part[0].rstrip(b"\0") for part in parts]


def _divided(postings: list[bytes]) -> list[list[bytes]]:
    half = len(postings) // 2
    if half and len(postings) * max(map(len, postings)) >= CHUNK_BYTES_MAX:
        return _divided(postings[:half]) + _divided(postings[half:])
    return [postings]


def _offset_in(chunk: bytes, width: int, posting: bytes) -> int:
    """Returns the offset of the first padded string that is not below `posting`."""
    low = 0
    high = len(chunk) // width
    while low < high:
        middle = (low + high) >> 1
        if chunk[middle * width : middle * width + width] < posting:
            low = middle + 1
        else:
            high = middle
    return low * width
