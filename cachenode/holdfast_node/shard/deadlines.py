"""Ends reads and writes that are still waiting at their deadline. One timer serves all of them.

Invariant: every added item is either discarded or gets one call of `late`. An item costs one dict entry. The
timer is set for the earliest deadline. When it fires it scans all items, which is rare.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol


class Due(Protocol):
    """An item with a deadline, in monotonic seconds."""

    @property
    def deadline(self) -> float: ...

    def late(self) -> None:
        """Handles a missed deadline. The item has already been removed."""
        ...


_NEVER = float("inf")


class Deadlines[D: Due]:
    """A set of waiting items that share one deadline timer."""

    __slots__ = ("_call_at", "_items", "_now", "_timer_at")

    def __init__(
        self, now: Callable[[], float], call_at: Callable[[float, Callable[[], None]], object]
    ) -> None:
        self._now = now
        self._call_at = call_at
        self._items: dict[D, None] = {}
        self._timer_at = _NEVER

    def __len__(self) -> int:
        return len(self._items)

    def add(self, item: D) -> None:
        self._items[item] = None
        if item.deadline < self._timer_at:
            self._arm(item.deadline)

    def discard(self, item: D) -> None:
        self._items.pop(item, None)

    def expire_now(self) -> None:
        """Handles the items that are overdue, without waiting for the timer."""
        if self._timer_at <= self._now():
            self._on_timer(self._timer_at)

    def pop_all(self) -> list[D]:
        """Removes and returns all items. The caller ends them."""
        items = list(self._items)
        self._items.clear()
        return items

    def _arm(self, when: float) -> None:
        self._timer_at = when
        self._call_at(when, lambda: self._on_timer(when))

    def _on_timer(self, when: float) -> None:
        if when != self._timer_at:
            return  # an earlier deadline was added later and has set its own timer
        self._timer_at = _NEVER
        now = self._now()
        late = [item for item in self._items if item.deadline <= now]
        for item in late:
            if item in self._items:  # the previous item's callback may have ended this one
                del self._items[item]
                item.late()
        earliest = min((item.deadline for item in self._items), default=_NEVER)
        if earliest < self._timer_at:  # `late` may have added an item, and so set the timer
            self._arm(earliest)
