"""Finds keys that occur more than once in a file, with 12 bytes of memory per row."""

from __future__ import annotations

from array import array
from typing import Final

ROWS_MAX: Final = 2_000_000
_PARTS: Final = 64


class Repeats:
    """Detects duplicate keys in a file by storing a 64-bit hash and the line number of each key.

    Only the first ROWS_MAX rows are tracked. The hashes are partitioned, so that the search for duplicates
    needs little memory at a time.
    """

    def __init__(self) -> None:
        self._hashes = [array("q") for _ in range(_PARTS)]
        self._lines = [array("I") for _ in range(_PARTS)]
        self._rows = 0

    def __repr__(self) -> str:
        return f"<Repeats over {self._rows} rows>"

    def add(self, key: bytes, line: int) -> None:
        """Records the hash of a row's key and its line number, so that `find` can detect duplicates."""
        if self._rows < ROWS_MAX:
            self._rows += 1
            number = hash(key)
            part = number % _PARTS
            self._hashes[part].append(number)
            self._lines[part].append(line & 0xFFFFFFFF)

    def find(self) -> tuple[int, int, int]:
        """Returns how many rows a later duplicate replaced, and the line numbers of one such pair."""
        count, first, second = 0, 0, 0
        for hashes, lines in zip(self._hashes, self._lines, strict=True):
            replaced = len(hashes) - len(set(hashes))
            if replaced and not count:
                seen: dict[int, int] = {}
                for number, line in zip(hashes, lines, strict=True):
                    if number in seen:
                        first, second = seen[number], line
                        break
                    seen[number] = line
            count += replaced
        return count, first, second
