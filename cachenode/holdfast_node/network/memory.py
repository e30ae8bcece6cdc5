"""Bounds the memory that clients can fill, over all connections of a node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from holdfast_node import limits

STALE_S: Final = 3.0
"""A request that has been incomplete for this long gives way to newer ones."""


class Holder(Protocol):
    """A call or connection with buffered bytes."""

    held_bytes: int

    def evict(self) -> None:
        """Ends it, and so holds nothing any more."""


class Received:
    """Requests that are incomplete, unread or being served."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.bytes = 0
        self.share = 1.0  # of the limit; less while memory is short
        self._now = now
        self._since: dict[Holder, float] = {}  # those that may be evicted, oldest first

    def hold(self, holder: Holder, size_bytes: int) -> bool:
        """Sets how much the holder has. False: there is no room for that, and it must end."""
        grows = size_bytes > holder.held_bytes
        if not size_bytes:
            self._since.pop(holder, None)
        elif not holder.held_bytes:
            self._since[holder] = self._now()
        self.bytes += size_bytes - holder.held_bytes
        holder.held_bytes = size_bytes
        reserve = limits.NODE_RECEIVED_BYTES_RESERVE if size_bytes <= limits.SMALL_REQUEST_BYTES else 0
        while grows and self.bytes > limits.NODE_RECEIVED_BYTES_MAX * self.share + reserve:
            oldest, since = next(iter(self._since.items()), (holder, 0.0))
            if oldest is holder or self._now() - since < STALE_S:
                return False
            self.hold(oldest, 0)
            oldest.evict()
        return True

    def renew(self, holder: Holder) -> None:
        """A message of the holder was complete, so it is not stale."""
        if self._since.pop(holder, None) is not None:
            self._since[holder] = self._now()

    def protect(self, holder: Holder) -> None:
        """Its request is being served, so it is not evicted."""
        self._since.pop(holder, None)


class Untaken:
    """Responses that wait for their clients. Large ones have waited for room before (requests/unsent.py).

    Many small ones cannot be refused any more, so the connection with the most is closed.
    """

    def __init__(self) -> None:
        self.bytes = 0
        self.share = 1.0  # as in Received
        self._holders: dict[Holder, None] = {}

    def hold(self, holder: Holder, size_bytes: int) -> None:
        """Sets how much the holder has."""
        self.bytes += size_bytes - holder.held_bytes
        holder.held_bytes = size_bytes
        if not size_bytes:
            self._holders.pop(holder, None)
            return
        self._holders[holder] = None
        while self.bytes > limits.NODE_UNTAKEN_BYTES_MAX * self.share:
            largest = max(self._holders, key=lambda each: each.held_bytes)
            self.hold(largest, 0)
            largest.evict()
