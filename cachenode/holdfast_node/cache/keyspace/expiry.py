"""Finds the key that expires next.

A mark is a key's deadline followed by the key (record.py). Each page knows its earliest mark, and this module
keeps those marks in a heap. A mark that is no longer the earliest of its page is dropped when it reaches the
top.

Invariant: the heap has the earliest mark of every page.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from heapq import heapify, heappop, heappush

from holdfast_node.cache.keyspace.page import Page
from holdfast_node.cache.keyspace.record import deadline_of, key_of

# The heap is rebuilt when it exceeds two entries per page by more than this number.
_STALE_MAX = 1024


class Deadlines:
    """An index of keys by deadline, in milliseconds of the group's clock.

    Attributes:
        count: The number of keys that have a deadline.
    """

    __slots__ = ("_marks", "_pages", "_starts", "count")

    def __init__(self, starts: list[bytes], pages: list[Page]) -> None:
        """Keeps references to the lists that `Pages` maintains, which must not hold any key yet."""
        self._starts, self._pages = starts, pages
        self._marks: list[bytes] = []
        self.count = 0

    def add_mark(self, mark: bytes) -> None:
        """Records a page's new earliest mark, which is a deadline followed by its key."""
        heappush(self._marks, mark)
        if len(self._marks) > 2 * len(self._pages) + _STALE_MAX:
            self._marks = [page.due for page in self._pages if page.due]
            heapify(self._marks)

    def earliest(self) -> int | None:
        """Returns the next deadline, if any key has one."""
        marks = self._marks
        while marks:
            if self._pages[bisect_right(self._starts, key_of(marks[0])) - 1].due == marks[0]:
                return deadline_of(marks[0])
            heappop(marks)
        return None

    def first_key(self) -> bytes | None:
        """Returns the key that expires next, if any key has a deadline."""
        return None if self.earliest() is None else key_of(self._marks[0])

    def has_due(self, stamp_ms: int) -> bool:
        earliest = self.earliest()
        return earliest is not None and earliest <= stamp_ms

    def due_keys(self, stamp_ms: int, keys_max: int) -> Iterator[bytes]:
        """Yields the keys that are due, by deadline and then by key.

        The caller must remove each key before it asks for the next.
        """
        for _ in range(keys_max):
            if not self.has_due(stamp_ms):
                return
            yield key_of(self._marks[0])
